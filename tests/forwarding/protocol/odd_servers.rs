//! Tests servers behind a port multiplexer, servers that pause or die, and the reason in a server's
//! GOAWAY.
//!
//! Each test needs its own process, because it depends on the number of upstream connections, which
//! grows with the number of clients in the whole process.

use std::time::Duration;

use futures_util::future::join_all;
use tokio::{
    io::{AsyncReadExt, AsyncWriteExt},
    net::{TcpListener, TcpStream},
};
use tonic::Code;

use super::hop::Hop;
use crate::support::{
    admin,
    client::{Line, with},
    echo::{CASE, Echo},
    echo_sidecar::{
        FORWARDED, LONE, PATIENT, Sidecar, assert_echo, assert_error, item, send, skip_seconds,
    },
    frames::{Act, GOAWAY, HEADERS, Odd, SETTINGS, frame, reply_head},
    served::ANY,
    until,
};

/// As cmux does: sends SETTINGS, and passes nothing to the server before a request has come.
async fn multiplex(mut near: TcpStream, server: std::net::SocketAddr) -> std::io::Result<()> {
    let mut read = vec![0; 24];
    near.read_exact(&mut read).await?;
    near.write_all(&frame(SETTINGS, 0, 0, &[])).await?;
    let (mut head, mut has_ack) = ([0; 9], false);
    while head[3] != HEADERS {
        near.read_exact(&mut head).await?;
        let mut payload = vec![0; u32::from_be_bytes([0, head[0], head[1], head[2]]) as usize];
        near.read_exact(&mut payload).await?;
        // The server has not sent the SETTINGS that the first acknowledgement is for.
        if head[3..5] != [SETTINGS, 1] || std::mem::replace(&mut has_ack, true) {
            read.extend([&head, &payload[..]].concat());
        }
    }
    let mut far = TcpStream::connect(server).await?;
    far.write_all(&read).await?;
    tokio::io::copy_bidirectional(&mut near, &mut far)
        .await
        .map(drop)
}

#[tokio::test]
#[ignore = "needs its own process"]
async fn a_server_that_answers_nothing_before_a_request_is_ready_and_stays_connected() {
    let (echo, listener) = (Echo::start().await, TcpListener::bind(ANY).await.unwrap());
    let ferry = Sidecar::start(listener.local_addr().unwrap(), PATIENT).await;
    // One connection only.
    tokio::spawn(multiplex(listener.accept().await.unwrap().0, echo.address));
    drop(listener);
    until("ferry is ready", async || {
        admin::fetch(ferry.admin(), "/ready").await.unwrap().0 == 200
    })
    .await;
    skip_seconds(70).await;
    let line = ferry.line().await;
    for path in [FORWARDED, LONE] {
        let answer = send(&line, path, "a", None).await.answer().await.unwrap();
        assert_echo(&answer, &item("a", 8));
    }
}

async fn behind_a_hop() -> (Echo, Hop, Sidecar, Line) {
    let echo = Echo::start().await;
    let hop = Hop::before(echo.address, Duration::ZERO).await;
    let ferry = Sidecar::start(hop.address, PATIENT).await;
    let line = ferry.line().await;
    let warm = send(&line, FORWARDED, "a", None).await;
    assert_echo(&warm.answer().await.unwrap(), &item("a", 8));
    (echo, hop, ferry, line)
}

#[tokio::test]
#[ignore = "needs its own process"]
async fn a_pause_fails_no_call_however_many_others_give_up_meanwhile() {
    let (_echo, hop, _ferry, line) = behind_a_hop().await;
    hop.pause(true);
    let small = || line.send(with(FORWARDED, &[(CASE, "left")]), item("left", 8));
    let leavers = join_all((0..100).map(|_| small())).await;
    let sent = item("patient", 200 << 10);
    let patient = [FORWARDED, LONE].map(|path| line.send(with(path, &[]), sent.clone()));
    let patient = join_all(patient).await;
    skip_seconds(1).await;
    leavers.into_iter().for_each(|call| call.reset());
    skip_seconds(14).await;
    hop.pause(false);
    for call in patient {
        assert_echo(&call.answer().await.unwrap(), &sent);
    }
    assert!(hop.connections() <= 2, "at most one more, for uploads");
}

#[tokio::test]
#[ignore = "needs its own process"]
async fn a_connection_that_dies_in_use_is_replaced() {
    let (_echo, hop, _ferry, line) = behind_a_hop().await;
    hop.forget();
    let waiting = send(&line, FORWARDED, "a", None).await;
    skip_seconds(35).await;
    until("ferry connects again", async || hop.connections() == 2).await;
    let lost = waiting.answer().await.unwrap();
    lost.assert_lost();
    assert_error(&lost, Code::Unavailable, "no longer answers PINGs");
    let next = send(&line, LONE, "b", None).await;
    assert_echo(&next.answer().await.unwrap(), &item("b", 8));
}

#[tokio::test]
#[ignore = "needs its own process"]
async fn a_call_that_was_taken_before_a_goaway_is_told_its_reason_and_is_not_sent_again() {
    for has_head in [false, true] {
        let odd = Odd::start(move |_, stream| {
            let payload = [
                &stream.to_be_bytes(),
                &11_u32.to_be_bytes(),
                &b"too_many_resets"[..],
            ];
            let head = if has_head {
                reply_head(stream)
            } else {
                Vec::new()
            };
            Act::Say([head, frame(GOAWAY, 0, 0, &payload.concat())].concat())
        })
        .await;
        let listener = TcpListener::bind(ANY).await.unwrap();
        let ferry = Sidecar::start(listener.local_addr().unwrap(), PATIENT).await;
        let mut near = listener.accept().await.unwrap().0;
        let mut far = TcpStream::connect(odd.address).await.unwrap();
        let line = ferry.line().await;
        let call = send(&line, FORWARDED, "a", None).await;
        // ferry's next connection shows that it has read the GOAWAY.
        tokio::select! {
            _ = tokio::io::copy_bidirectional(&mut near, &mut far) => {}
            _ = listener.accept() => {}
        }
        drop(near);
        let reason = "GOAWAY ENHANCE_YOUR_CALM (too_many_resets)";
        let lost = call.answer().await.unwrap();
        lost.assert_lost();
        assert_error(&lost, Code::Unavailable, reason);
        assert_eq!(odd.calls(), 1);
    }
}
