//! Tests header fields that gRPC libraries send but `h2` rejects, in both requests and replies.

use std::{collections::BTreeMap, net::SocketAddr};

use tokio::{
    io::{AsyncReadExt, AsyncWriteExt},
    net::TcpStream,
};
use tonic::Code;

use crate::support::{
    admin,
    echo::{CASE, Echo},
    echo_sidecar::{
        FORWARDED, Keys, LONE, PATIENT, SHARED, SHARERS, Sidecar, assert_error, item, send,
    },
    frames::{
        ACK, Act, DATA, END_HEADERS, END_STREAM, GOAWAY, HEADERS, Odd, RST_STREAM, SETTINGS, frame,
        literal, ok, reply_head,
    },
    soon, until,
};

const PROTOCOL_ERROR: u8 = 1;

/// Returns the frames of a call that has these `fields` in addition to the usual ones.
fn call(stream: u32, path: &str, authority: &str, fields: &[[&str; 2]]) -> Vec<u8> {
    let head = [
        [":method", "POST"],
        [":scheme", "http"],
        [":path", path],
        [":authority", authority],
        ["content-type", "application/grpc"],
    ];
    let block: Vec<_> = head
        .iter()
        .chain(fields)
        .flat_map(|it| literal(*it))
        .collect();
    let body = frame(DATA, END_STREAM, stream, &item("a", 8));
    [frame(HEADERS, END_HEADERS, stream, &block), body].concat()
}

/// Sends `calls` on one connection. For each call, returns whether its message was echoed, or the
/// error code if it was reset.
async fn outcomes(to: SocketAddr, calls: &[Vec<u8>]) -> Vec<Result<bool, u8>> {
    let mut socket = TcpStream::connect(to).await.unwrap();
    let opening = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n".to_vec();
    let sent = [opening, frame(SETTINGS, 0, 0, &[]), calls.concat()].concat();
    socket.write_all(&sent).await.unwrap();
    let (mut ended, mut echoed) = (BTreeMap::new(), Vec::new());
    while ended.len() < calls.len() {
        let mut head = [0; 9];
        soon("a frame", socket.read_exact(&mut head)).await.unwrap();
        let [a, b, c, kind, flags, stream @ ..] = head;
        let mut payload = vec![0; u32::from_be_bytes([0, a, b, c]) as usize];
        socket.read_exact(&mut payload).await.unwrap();
        assert_ne!(kind, GOAWAY, "{}", payload.escape_ascii());
        match kind {
            SETTINGS if flags == 0 => socket
                .write_all(&frame(SETTINGS, ACK, 0, &[]))
                .await
                .unwrap(),
            DATA if payload == item("a", 8) => echoed.push(stream),
            HEADERS if flags & END_STREAM != 0 => {
                ended.insert(stream, Ok(echoed.contains(&stream)));
            }
            RST_STREAM => drop(ended.entry(stream).or_insert(Err(payload[3]))),
            _ => {}
        }
    }
    ended.into_values().collect()
}

async fn http2_refusals(ferry: &Sidecar) -> f64 {
    admin::metric(
        ferry.admin(),
        "ferry_guard_refusals_total",
        "reason=\"http2\"",
    )
    .await
}

#[tokio::test]
async fn any_authority_is_taken_and_different_ones_never_share_a_batch() {
    let echo = Echo::start().await;
    let ferry = Sidecar::start(echo.address, PATIENT).await;
    let authorities = [
        "a:1,b:2",
        "a/b",
        "a_b",
        "a%2Fb",
        "a~2Fb",
        "/run/a b.sock",
        "u@h",
        "caf\u{e9}",
    ];
    let calls = authorities
        .repeat(SHARERS)
        .into_iter()
        .zip((1..).step_by(2));
    let calls = calls.map(|(authority, stream)| call(stream, SHARED, authority, &[[CASE, "odd"]]));
    let all = outcomes(ferry.address(), &calls.collect::<Vec<_>>()).await;
    assert_eq!(all, vec![Ok(true); authorities.len() * SHARERS]);
    let batches = echo
        .taken("odd")
        .into_iter()
        .map(|it| (it.authority, it.items.len()));
    let batches: BTreeMap<_, _> = batches.collect();
    assert_eq!(
        Vec::from_iter(batches.values()),
        [&SHARERS; 8],
        "{batches:?}"
    );
}

#[tokio::test]
async fn illegal_metadata_costs_only_its_call_and_is_counted_and_never_passed_on() {
    let echo = Echo::start().await;
    let ferry = Sidecar::start(echo.address, PATIENT).await;
    let illegal = [
        ["authorization", "token\n"],
        ["X-Capital", "1"],
        ["x-nul", "\0"],
        ["x y", "1"],
    ];
    let harmless = [
        ["connection", "keep-alive"],
        ["content-length", "1"],
        ["upgrade", "h2c"],
        ["te", "gzip"],
    ];
    let (mut calls, mut expected) = (Vec::new(), Vec::new());
    for path in [FORWARDED, LONE] {
        for (illegal, harmless) in illegal.into_iter().zip(harmless) {
            for (case, field, outcome) in [
                ("bad", illegal, Err(PROTOCOL_ERROR)),
                ("good", harmless, Ok(true)),
            ] {
                let stream = 2 * calls.len() as u32 + 1;
                calls.push(call(stream, path, "ferry", &[[CASE, case], field]));
                expected.push(outcome);
            }
        }
    }
    assert_eq!(outcomes(ferry.address(), &calls).await, expected);
    assert_eq!((echo.taken("bad").len(), echo.taken("good").len()), (0, 8));
    assert_eq!(http2_refusals(&ferry).await, 8.0);
    // More of them than `h2` bears on a connection, and one that `h2` itself refuses.
    let many = (0..1_500).map(|n| call(2 * n + 1, FORWARDED, "ferry", &illegal[..1]));
    let mut many: Vec<_> = many.collect();
    many.push(call(3_001, FORWARDED, "ferry", &[[":path", "/again"]]));
    many.push(call(3_003, FORWARDED, "ferry", &[]));
    let all = outcomes(ferry.address(), &many).await;
    assert_eq!(
        all[1_499..],
        [Err(PROTOCOL_ERROR), Err(PROTOCOL_ERROR), Ok(true)]
    );
    until("all are counted", async || {
        http2_refusals(&ferry).await == 1_509.0
    })
    .await;
}

#[tokio::test]
async fn illegal_metadata_in_a_reply_fails_that_call_and_no_other_on_the_connection() {
    for field in [["x-cause", "line\nline"], ["X-Capital", "1"]] {
        let odd = Odd::start(move |before, stream| {
            let status = [literal(["grpc-status", "0"]), literal(field)].concat();
            let end = |block: &[u8]| frame(HEADERS, END_STREAM | END_HEADERS, stream, block);
            Act::Say(match before {
                0 => Vec::new(),
                1 => end(&[&[0x88], &status[..]].concat()),
                2 => [reply_head(stream), end(&status)].concat(),
                _ => [ok(1), ok(stream)].concat(),
            })
        })
        .await;
        let keys = Keys {
            upstream: "connections: {max: 1}",
            ..PATIENT
        };
        let ferry = Sidecar::start(odd.address, keys).await;
        let (line, other) = (ferry.line().await, ferry.line().await);
        let waiting = send(&other, FORWARDED, "a", None).await;
        until("it is sent", async || odd.calls() == 1).await;
        for _ in 0..2 {
            let answer = send(&line, FORWARDED, "b", None)
                .await
                .answer()
                .await
                .unwrap();
            assert_error(&answer, Code::Internal, field[0]);
        }
        for call in [send(&line, FORWARDED, "c", None).await, waiting] {
            assert_eq!(call.answer().await.unwrap().status().code(), Code::Ok);
        }
    }
}
