//! Constants and helpers for reading and writing HTTP/2 frames (RFC 9113, section 4). `http2.rs`
//! and `upload.rs` use them.

use bytes::{BufMut, BytesMut};

/// The length of a frame header: 3 bytes of length, 1 of type, 1 of flags, and 4 of stream id.
pub(super) const FRAME_HEADER: usize = 9;

pub(super) const DATA: u8 = 0;
pub(super) const HEADERS: u8 = 1;
pub(super) const RST_STREAM: u8 = 3;
pub(super) const SETTINGS: u8 = 4;
pub(super) const PUSH_PROMISE: u8 = 5;
pub(super) const PING: u8 = 6;
pub(super) const GOAWAY: u8 = 7;
pub(super) const WINDOW_UPDATE: u8 = 8;
pub(super) const CONTINUATION: u8 = 9;

/// A flag of DATA and HEADERS frames.
pub(super) const END_STREAM: u8 = 0x1;
/// A flag of SETTINGS and PING frames.
pub(super) const ACK: u8 = 0x1;
pub(super) const END_HEADERS: u8 = 0x4;
pub(super) const PADDED: u8 = 0x8;
pub(super) const PRIORITY: u8 = 0x20;

/// The error code with which a client resets a stream that it no longer needs.
pub(super) const CANCEL: u32 = 8;

/// A fatal error of the connection, with its description.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct Broken(pub(super) String);

pub(super) fn put_header(to: &mut BytesMut, length: usize, kind: u8, flags: u8, stream: u32) {
    to.put_uint(length as u64, 3);
    to.put_u8(kind);
    to.put_u8(flags);
    to.put_u32(stream);
}

/// Appends a frame whose payload is one 32-bit integer, such as RST_STREAM or WINDOW_UPDATE.
pub(super) fn put_word(to: &mut BytesMut, kind: u8, stream: u32, word: u32) {
    put_header(to, 4, kind, 0, stream);
    to.put_u32(word);
}

pub(super) fn word(payload: &[u8]) -> Result<u32, Broken> {
    let bytes = payload
        .first_chunk()
        .ok_or_else(|| malformed("truncated frame"))?;
    Ok(u32::from_be_bytes(*bytes))
}

pub(super) fn unpadded(flags: u8, payload: &[u8]) -> Result<&[u8], Broken> {
    if flags & PADDED == 0 {
        return Ok(payload);
    }
    let (&padding, rest) = payload
        .split_first()
        .ok_or_else(|| malformed("padding was cut"))?;
    let length = rest.len().checked_sub(padding.into());
    length
        .map(|length| &rest[..length])
        .ok_or_else(|| malformed("padding exceeds its frame"))
}

pub(super) fn malformed(what: &str) -> Broken {
    Broken(format!(
        "connection lost: HTTP/2 protocol error from the server ({what})"
    ))
}

/// Returns the name of an HTTP/2 error code.
pub(super) fn named(code: u32) -> String {
    match code {
        0..=13 => format!("{:?}", h2::Reason::from(code)),
        unknown => format!("error {unknown}"),
    }
}
