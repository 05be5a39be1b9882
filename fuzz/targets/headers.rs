//! Fuzzes `FrameFilter`, which repairs HTTP/2 header blocks, with arbitrary frames.
//!
//! The filter must not panic, and its output must not depend on the size of the reads. Its output
//! must also pass a second filter unchanged, unless it contains the escape character `~`, which
//! could be escaped again.

#![no_main]

/// The filter's modules are private to ferry's proxy, which the fuzzer need not build.
#[allow(dead_code)]
#[path = "../../crates/proxy/src/http2"]
mod http2 {
    mod announcement;
    mod fields;
    pub mod filter;
    pub mod frames;
}

/// The HPACK decoder, included by path so that the fuzzer need not build its crate. The filter
/// knows it as `ferry_base::hpack`.
#[allow(dead_code)]
#[path = "../../crates/base/src/hpack/mod.rs"]
mod hpack;
extern crate self as ferry_base;

use futures_util::FutureExt as _;
use http2::{
    filter::FrameFilter,
    frames::{CONTINUATION, DATA, END_HEADERS, GOAWAY, HEADERS, put_frame},
};
use libfuzzer_sys::fuzz_target;
use tokio::io::AsyncReadExt as _;

const MAX_HEADER_BYTES: u32 = 4 << 10;

/// Returns the filter's whole output for `sent`, when it is read in pieces of `piece` bytes.
/// Returns `None` if the filter fails.
fn filtered(sent: &[u8], piece: usize) -> Option<Vec<u8>> {
    let mut filter = FrameFilter::of_server(sent, MAX_HEADER_BYTES);
    let (mut all, mut buffer) = (Vec::new(), vec![0; piece]);
    loop {
        match filter.read(&mut buffer).now_or_never() {
            Some(Ok(0)) => return Some(all),
            Some(Ok(read)) => all.extend(&buffer[..read]),
            Some(Err(_)) => return None,
            None => {}
        }
    }
}

fuzz_target!(|input: &[u8]| {
    let Some((&piece, mut input)) = input.split_first() else {
        return;
    };
    // Well-formed frames, mostly whole header blocks; then the rest as it is.
    let mut sent = Vec::new();
    while let [choice, length, rest @ ..] = input
        && let Some((payload, rest)) = rest.split_at_checked(usize::from(*length))
    {
        let (kind, flags) = match choice % 8 {
            0 => (HEADERS, *choice),
            1 => (CONTINUATION, choice >> 3),
            2 => (DATA, 0),
            3 => (GOAWAY, 0),
            _ => (HEADERS, END_HEADERS),
        };
        put_frame(kind, flags, 1, payload, &mut sent);
        input = rest;
    }
    sent.extend(input);
    let passed = filtered(&sent, 1 << 14);
    assert_eq!(filtered(&sent, 1 + usize::from(piece)), passed);
    if let Some(passed) = passed.filter(|passed| !passed.contains(&b'~'))
        && let Some(again) = filtered(&passed, 1 << 14)
    {
        assert_eq!(again, passed);
    }
});
