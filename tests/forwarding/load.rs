//! Tests many concurrent forwarded calls, and peers that do not read. In both directions, flow
//! control makes the reader set the pace, so ferry's buffers stay bounded.

use std::task::Poll;

use bytes::Bytes;
use ferry_wire::frame::framed;
use futures_util::future::poll_fn;
use tokio::net::TcpStream;

use crate::support::{
    client::{Call, Line, grpc, messages, more},
    served::Served,
    soon,
    upstream::Upstream,
};

/// The most bytes that may be buffered between an upstream and a caller that does not read. They
/// are the caller's own window of 1 MiB, ferry's window for one reply, and the HTTP/2 send buffers
/// on both sides. ferry's window starts at 256 KiB. On a busy machine the round trip looks long, so
/// that window may grow to twice the bytes that pass before the caller's window is full.
const HELD_MAX: usize = 8 << 20;

/// The number of consecutive polls that must see one value before it counts as settled.
const STILL: usize = 50;

/// Waits until `counted` is positive and has stopped changing, and returns its value.
async fn settled(what: &str, counted: impl Fn() -> usize) -> usize {
    let mut looks = 0;
    let mut last = 0;
    crate::support::until(what, async || {
        let now = counted();
        looks = if now == last && now > 0 { looks + 1 } else { 0 };
        last = now;
        looks >= STILL
    })
    .await;
    last
}

#[tokio::test]
#[ignore = "slow"]
async fn a_caller_that_does_not_read_holds_bounded_memory_and_holds_up_nobody() {
    let upstream = Upstream::answering().await;
    let served = Served::before(upstream.address).await;
    let slow = served.line().await;
    let mut call = slow.send(grpc("/test.Streams/Flood"), framed(b"")).await;
    let (_, mut stream) = call.head().await.expect("the head comes");
    let held = settled("the flood stands still", || upstream.flooded()).await;
    assert!(held <= HELD_MAX, "{held} bytes are held");
    // Other calls over the same upstream connection go on.
    served.line().await.create("x", b"s").await;
    // The flood flows again as soon as its caller reads.
    let mut read = 0;
    while read < 2 * HELD_MAX {
        let bytes = more(&mut stream).await.expect("no reset");
        read += bytes.expect("it never ends").len();
    }
    assert!(upstream.flooded() >= read);
    call.reset();
}

#[tokio::test]
#[ignore = "slow"]
async fn three_hundred_replies_that_nobody_reads_hold_up_nobody_else() {
    let upstream = Upstream::answering().await;
    let served = Served::before(upstream.address).await;
    let socket = TcpStream::connect(served.address()).await;
    // This client takes the heads of the replies, and no byte of their bodies.
    let mut client = h2::client::Builder::new();
    let client = client.initial_window_size(0);
    let client = client.handshake::<_, Bytes>(socket.expect("it listens"));
    let (calls, connection) = client.await.expect("it speaks HTTP/2");
    tokio::spawn(connection);
    let mut unread = Vec::new();
    for _ in 0..300 {
        let ready = soon("room for a stream", calls.clone().ready()).await;
        let mut calls = ready.expect("the connection takes calls");
        let sent = calls.send_request(grpc("/test.Streams/Flood"), false);
        let (answer, mut body) = sent.expect("a well-formed request");
        body.send_data(framed(b""), true).expect("it is open");
        let answer = soon("the answer's head", answer).await;
        unread.push(answer.expect("an answer, not a reset"));
    }
    settled("the floods stand still", || upstream.flooded()).await;
    served.line().await.create("x", b"s").await;
}

/// Starts an upload that the upstream never reads, and returns it once flow control has stalled it.
async fn stalled_upload(line: &Line) -> Call {
    let path = "/test.Streams/SilentUntilLeft";
    let mut call = line.begin(grpc(path)).await;
    let chunk = Bytes::from_static(&[0; 16 << 10]);
    let (mut sent, mut full) = (0, 0);
    while full < STILL {
        let body = call.body();
        body.reserve_capacity(chunk.len());
        let room = poll_fn(|cx| match body.poll_capacity(cx) {
            Poll::Ready(room) => Poll::Ready(room),
            Poll::Pending => Poll::Ready(None),
        });
        match soon("a look at the window", room).await {
            Some(room) => {
                let room = room.expect("the call is open").min(chunk.len());
                sent += room;
                call.write(chunk.slice(..room), false);
                full = 0;
            }
            None => {
                full += 1;
                tokio::time::sleep(std::time::Duration::from_millis(2)).await;
            }
        }
        assert!(
            sent <= 8 << 20,
            "{sent} bytes were taken for one that reads none"
        );
    }
    call
}

#[tokio::test]
async fn an_upstream_that_does_not_read_holds_its_caller_up() {
    let upstream = Upstream::answering().await;
    let served = Served::before(upstream.address).await;
    stalled_upload(&served.line().await).await.reset();
}

#[tokio::test]
#[ignore = "slow"]
async fn an_upload_that_its_handler_does_not_read_holds_up_nobody_elses_calls() {
    let upstream = Upstream::answering().await;
    let served = Served::before(upstream.address).await;
    let (uploader, other) = (served.line().await, served.line().await);
    let upload = stalled_upload(&uploader).await;
    other.create("x", b"s").await;
    let answer = other.ask(grpc("/test.Streams/Echo"), framed(b"hi")).await;
    assert_eq!(messages(answer.body), ["hi"]);
    upload.reset();
}

#[tokio::test]
#[ignore = "slow"]
async fn ten_thousand_dialogues_at_once_are_all_carried() {
    const LINES: usize = 10;
    const EACH: usize = 1_000;
    let upstream = Upstream::for_many_streams().await;
    let served = Served::before(upstream.address).await;
    let mut lines = Vec::new();
    let mut calls = Vec::new();
    for _ in 0..LINES {
        let line = served.line().await;
        for _ in 0..EACH {
            calls.push(line.begin(grpc("/test.Streams/Echo")).await);
        }
        lines.push(line);
    }
    let mut heard = Vec::new();
    for call in &mut calls {
        let (_, stream) = call.head().await.expect("each is answered");
        heard.push(stream);
    }
    // All are open now.
    for (place, call) in calls.iter_mut().enumerate() {
        call.write(framed(place.to_string().as_bytes()), true);
    }
    for (place, stream) in heard.iter_mut().enumerate() {
        let said = more(stream).await.expect("no reset");
        let Some(said) = said else {
            panic!("dialogue {place} ended: {:?}", stream.trailers().await);
        };
        assert_eq!(messages(said), [place.to_string()]);
    }
    drop::<Vec<Line>>(lines);
}
