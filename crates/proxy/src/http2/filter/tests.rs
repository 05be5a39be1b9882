//! Passes header blocks in every form that HPACK allows through the filter, and into a real `h2`
//! server.

use std::collections::VecDeque;

use fastrand::Rng;
use ferry_base::hpack::{huffman, put_field, put_integer};
use futures_util::FutureExt as _;
use proptest::prelude::*;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _, duplex};

use super::{super::MALFORMED, *};

const BOUND: u32 = 16 << 10;
const OPENING: &[u8] = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n\0\0\0\x04\0\0\0\0\0";

type Field = (Vec<u8>, Vec<u8>);

/// An encoder that chooses among the representations of a field at random.
struct Encoder {
    chance: Rng,
    table: VecDeque<Field>,
    max_table_bytes: usize,
}

impl Encoder {
    fn text(&mut self, text: &[u8], to: &mut Vec<u8>) {
        let (flag, text) = match self.chance.bool() {
            true => (0x80, huffman::encode(text)),
            false => (0, text.to_vec()),
        };
        put_integer(flag, 0x7f, text.len(), to);
        to.extend(text);
    }

    fn evict(&mut self) {
        let bytes = |field: &Field| 32 + field.0.len() + field.1.len();
        while self.table.iter().map(bytes).sum::<usize>() > self.max_table_bytes {
            self.table.pop_back();
        }
    }

    fn block(&mut self, fields: &[Field]) -> Vec<u8> {
        let mut block = Vec::new();
        if self.chance.u8(..8) == 0 {
            self.max_table_bytes = self.chance.choice([0, 200, 4_096]).unwrap();
            put_integer(0x20, 0x1f, self.max_table_bytes, &mut block);
            self.evict();
        }
        for field in fields {
            if let Some(place) = self.table.iter().position(|known| known == field) {
                put_integer(0x80, 0x7f, 62 + place, &mut block);
                continue;
            }
            let kinds = [(0x40, 0x3f), (0x40, 0x3f), (0, 0x0f), (0x10, 0x0f)];
            let (kind, mask) = self.chance.choice(kinds).unwrap();
            let name = self.table.iter().position(|known| known.0 == field.0);
            put_integer(kind, mask, name.map_or(0, |at| 62 + at), &mut block);
            if name.is_none() {
                self.text(&field.0, &mut block);
            }
            self.text(&field.1, &mut block);
            if kind == 0x40 {
                self.table.push_front(field.clone());
                self.evict();
            }
        }
        block
    }

    /// Appends the frames of a request without a body. Padding, a priority and a CONTINUATION frame
    /// are each added at random.
    fn request(&mut self, stream: u32, fields: &[Field], to: &mut Vec<u8>) {
        let block = self.block(fields);
        let (first, rest) = block.split_at(self.chance.usize(..block.len() * 2).min(block.len()));
        // h2 rejects a table size update that is split across two frames.
        let (first, rest) = if first.len() < 4 {
            (&block[..], &[][..])
        } else {
            (first, rest)
        };
        let (flags, payload) = match self.chance.bool() {
            true => (
                PADDED | PRIORITY,
                [&[2, 0, 0, 0, 0, 7], first, &[0, 0]].concat(),
            ),
            false => (0, first.to_vec()),
        };
        let end = if rest.is_empty() { END_HEADERS } else { 0 };
        put_frame(HEADERS, flags | end | END_STREAM, stream, &payload, to);
        if !rest.is_empty() {
            put_frame(CONTINUATION, END_HEADERS, stream, rest, to);
        }
    }
}

/// Each authority as the client sends it, and as the server should see it.
const AUTHORITIES: [(&str, &str); 6] = [
    ("meta.example:1228", "meta.example:1228"),
    ("a:1,b:2", "a~3A1~2Cb~3A2"),
    ("services/orders", "services~2Forders"),
    ("services~2Forders", "services~7E2Forders"),
    ("run%2Fa.sock", "run~252Fa.sock"),
    ("@abstract", "~40abstract"),
];
const LEGAL: [(&str, &str); 4] = [
    ("x-a", "1"),
    ("x-a", "caf\u{e9} \t!"),
    ("x-b", ""),
    ("te", "trailers"),
];
const DROPPED: [(&str, &str); 3] = [
    ("connection", "keep-alive"),
    ("te", "gzip"),
    ("content-length", "7"),
];
const ILLEGAL: [(&str, &str); 6] = [
    ("authorization", "secret\n"),
    ("x-a", "secret\0"),
    ("X-Capital", "secret"),
    ("x y", "secret"),
    ("", "secret"),
    (":unknown", "secret"),
];

fn field((name, value): (&str, &str)) -> Field {
    (name.into(), value.into())
}

/// Reads `sent` through the filter, at most `piece` bytes at a time. Returns the filter's output,
/// and what it recorded.
fn filtered(sent: &[u8], piece: usize) -> (io::Result<Vec<u8>>, Received) {
    let mut filter = FrameFilter::of_client(sent, BOUND);
    let (mut all, mut buffer) = (Vec::new(), vec![0; piece]);
    let all = loop {
        match filter.read(&mut buffer).now_or_never() {
            Some(Ok(0)) => break Ok(all),
            Some(Ok(read)) => all.extend(&buffer[..read]),
            Some(Err(error)) => break Err(error),
            None => {}
        }
    };
    let received = std::mem::take(&mut *lock(&filter.received));
    (all, received)
}

/// Returns the heads of the requests that a default `h2` server decodes from `bytes`. Asserts that
/// there are `count` of them.
fn heads(bytes: &[u8], count: usize) -> Vec<http::request::Parts> {
    let runtime = tokio::runtime::Builder::new_current_thread()
        .build()
        .unwrap();
    runtime.block_on(async {
        let (mut near, far) = duplex(1 << 20);
        near.write_all(bytes).await.unwrap();
        let mut server = h2::server::handshake(far).await.unwrap();
        let mut requests = Vec::new();
        while let Some(Some(request)) = tokio::task::unconstrained(server.accept()).now_or_never() {
            requests.push(request.unwrap());
        }
        assert_eq!(requests.len(), count);
        requests.into_iter().map(|it| it.0.into_parts().0).collect()
    })
}

proptest! {
    #[test]
    #[ignore = "slow"]
    fn each_call_arrives_with_its_own_fields_whatever_the_others_have(seed: u64, piece in 1..3_000_usize, oddness in 0..4_u8) {
        let mut chance = Rng::with_seed(seed);
        let mut encoder = Encoder { chance: chance.fork(), table: VecDeque::new(), max_table_bytes: 4_096 };
        let (mut sent, mut expected) = (OPENING.to_vec(), Vec::new());
        for call in 0..30 {
            let mut is_odd = || chance.u8(..12) < oddness;
            let [has_odd_authority, has_dropped, has_illegal] = [is_odd(), is_odd(), is_odd()];
            let authority = AUTHORITIES[if has_odd_authority { chance.usize(1..6) } else { 0 }];
            let mut legal = vec![field(("content-type", "application/grpc")), field(chance.choice(LEGAL).unwrap())];
            legal.push((b"x-long".to_vec(), vec![chance.alphanumeric() as u8; chance.usize(..900)]));
            let head = [(":method", "POST"), (":scheme", "http"), (":path", "/s.S/M"), (":authority", authority.0)];
            let mut fields = [&head.map(field)[..], &legal].concat();
            let odd = [(has_dropped, &DROPPED[..]), (has_illegal, &ILLEGAL[..])];
            for (_, choices) in odd.into_iter().filter(|it| it.0) {
                fields.insert(chance.usize(4..=fields.len()), field(*chance.choice(choices).unwrap()));
            }
            encoder.request(2 * call + 1, &fields, &mut sent);
            expected.push((authority.1, legal, has_illegal));
        }
        let (passed, received) = filtered(&sent, piece);
        let passed = passed.unwrap();
        prop_assert!(oddness > 0 || passed == sent, "plain blocks pass unchanged");
        prop_assert_eq!(received.faults.len(), expected.iter().filter(|it| it.2).count());
        for (mut head, (authority, legal, is_malformed)) in heads(&passed, 30).into_iter().zip(expected) {
            prop_assert_eq!(head.uri.authority().unwrap().as_str(), authority);
            let why = head.headers.remove(MALFORMED);
            prop_assert_eq!(why.is_some(), is_malformed);
            prop_assert!(why.is_none_or(|why| !why.to_str().unwrap().contains("secret")));
            let fields = head.headers.iter().map(|(name, value)| (name.as_str().into(), value.as_bytes().into()));
            prop_assert_eq!(fields.collect::<Vec<Field>>(), legal);
        }
    }

    #[test]
    #[ignore = "slow"]
    fn any_bytes_give_the_same_however_they_arrive(frames: Vec<(u8, u8, Vec<u8>)>, piece in 1..50_usize) {
        let mut sent = OPENING.to_vec();
        for (kind, flags, payload) in &frames {
            put_frame([HEADERS, HEADERS, CONTINUATION, DATA, GOAWAY][usize::from(kind % 5)], *flags, 1, payload, &mut sent);
        }
        prop_assert_eq!(filtered(&sent, piece).0.ok(), filtered(&sent, 1 << 20).0.ok());
    }
}

#[test]
fn a_block_that_expands_or_never_ends_is_not_kept() {
    let mut odd = OPENING.to_vec();
    let entry = [&b"\x40\x01X\x7f\xa1\x1e"[..], &[b'a'; 4_000]].concat();
    put_frame(HEADERS, END_HEADERS, 1, &entry, &mut odd);
    let (mut bomb, mut endless) = (odd.clone(), odd);
    put_frame(HEADERS, END_HEADERS, 3, &[0xbe; 16_000], &mut bomb);
    put_frame(HEADERS, 0, 3, &[], &mut endless);
    (0..100).for_each(|_| put_frame(CONTINUATION, 0, 3, &[], &mut endless));
    for sent in [bomb, endless] {
        let error = filtered(&sent, 1_000).0.unwrap_err();
        assert_eq!(error.kind(), io::ErrorKind::InvalidData);
    }
}

#[test]
fn a_content_length_outside_grpc_is_kept() {
    let (mut sent, mut block) = (OPENING.to_vec(), vec![0x82, 0x84, 0x86]);
    put_field(b"content-length", b"0", &mut block);
    put_frame(HEADERS, END_HEADERS | END_STREAM, 1, &block, &mut sent);
    let passed = filtered(&sent, 100).0.unwrap();
    assert_eq!(heads(&passed, 1)[0].headers["content-length"], "0");
}

#[test]
fn a_repeated_block_follows_the_table() {
    // `:method: GET`, `:path: /`, `:scheme: http`, the dynamic table's newest field, and a field
    // that the filter drops.
    let mut repeated = vec![0x82, 0x84, 0x86, 0xbe];
    put_field(b"connection", b"close", &mut repeated);
    let adding = |value: u8| [0x82, 0x84, 0x86, 0x40, 1, b'x', 1, value];
    let (first, second) = (adding(b'1'), adding(b'2'));
    // This block adds a dropped field to the dynamic table, so the filter must re-encode all later
    // blocks.
    let odd = b"\x82\x84\x86\x40\x02te\x01?\x40\x01x\x013";
    let mut sent = OPENING.to_vec();
    let blocks = [&first[..], &second, odd, &first].map(|new| [new, &repeated, &repeated]);
    for (stream, block) in (1..).step_by(2).zip(blocks.concat()) {
        put_frame(HEADERS, END_HEADERS | END_STREAM, stream, block, &mut sent);
    }
    let heads = heads(&filtered(&sent, 100).0.unwrap(), 12);
    let values = heads.iter().flat_map(|head| head.headers.values());
    let values: String = values.map(|it| it.to_str().unwrap()).collect();
    assert_eq!(values, "111222333111");
}

#[tokio::test(start_paused = true)]
async fn a_ping_is_a_keepalive_unless_it_follows_data() {
    let frame = |kind, flags| {
        let mut frame = Vec::new();
        put_frame(kind, flags, 0, &[0; 8], &mut frame);
        frame
    };
    for (written, pause, flags, is_keepalive) in [
        (DATA, Duration::ZERO, 0, false),
        (DATA, KEEPALIVE_AFTER, 0, true),
        (DATA, KEEPALIVE_AFTER, ACK, false),
        (PING, Duration::ZERO, 0, true),
    ] {
        let (mut peer, socket) = duplex(1 << 10);
        let mut filter = FrameFilter::of_server(socket, BOUND);
        tokio::time::sleep(KEEPALIVE_AFTER).await;
        filter.write_all(&frame(written, 0)).await.unwrap();
        tokio::time::sleep(pause).await;
        peer.write_all(&frame(PING, flags)).await.unwrap();
        filter.read_exact(&mut [0; PING_BYTES]).await.unwrap();
        assert_eq!(
            lock(&filter.received).has_keepalive,
            is_keepalive,
            "{written} {pause:?}"
        );
    }
}
