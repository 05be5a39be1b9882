//! Tests one client connection in virtual time: draining, flow control, and the work done in one
//! turn. `inline.rs` defines turns.

use std::{
    io::Write as _,
    pin::pin,
    sync::{
        Mutex,
        atomic::{AtomicUsize, Ordering},
    },
};

use bytes::Bytes;
use ferry_policy::{Guards, Policy};
use flate2::{Compression, write::GzEncoder};
use futures_util::{future::join_all, poll};
use http::StatusCode;
use tokio::io::duplex;

use super::*;
use crate::{
    accept::request::{BodyReader, response},
    clients::Clients,
    route::{
        decide::Finding,
        inspect::{Scanning, inspect},
    },
};

/// The decompressed size of each message, in bytes. It exceeds the budget of one turn.
const LARGE: usize = 1 << 20;

/// Returns the body of a call whose small gzip message decompresses to `LARGE` bytes.
fn bomb() -> Bytes {
    let mut message = GzEncoder::new(Vec::new(), Compression::best());
    message.write_all(&[0; LARGE]).expect("a Vec takes all");
    let message = message.finish().expect("a Vec takes all");
    let length = u32::try_from(message.len()).expect("it is small");
    [&[1], &length.to_be_bytes()[..], &message].concat().into()
}

#[tokio::test(start_paused = true)]
async fn a_call_that_comes_with_the_first_bytes_is_answered_in_a_drain_too() {
    let (client, server) = duplex(1 << 20);
    let accepted = Clients::of_a_test().admit("a client".into(), Arc::default());
    let (drain, drains) = watch::channel(false);
    let answer = async |_| Response::new(ResponseBody::Nothing);
    let served = tokio::spawn(serve(server, None, accepted, drains, answer));
    tokio::task::yield_now().await;
    drain.send_replace(true);
    tokio::task::yield_now().await;
    let handshake = h2::client::handshake(client).await;
    let (mut calls, mut connection) = handshake.expect("nobody is waited for");
    let call = calls.send_request(Request::default(), true);
    let (answer, _) = call.expect("nobody has said that it goes");
    assert!(poll!(&mut connection).is_pending(), "the call is written");
    tokio::spawn(connection);
    answer.await.expect("it was taken");
    served.await.expect("the connection ends");
}

#[tokio::test(start_paused = true)]
async fn a_reply_that_is_read_slowly_comes_whole_in_a_drain_too() {
    const REPLY: usize = 64 << 10;
    let (client, server) = duplex(1 << 20);
    let accepted = ClientConnection::of_a_test(Guards::default());
    let (drain, drains) = watch::channel(false);
    // h2 gets the whole reply as one chunk, however little of it the client has read.
    let answer = async |_| response::http(StatusCode::OK, "7".repeat(REPLY));
    let served = tokio::spawn(serve(server, None, accepted, drains, answer));
    let client = h2::client::Builder::new()
        .initial_window_size(1 << 10)
        .handshake::<_, Bytes>(client);
    let (mut calls, connection) = client.await.expect("it speaks HTTP/2");
    tokio::spawn(connection);
    let call = calls.send_request(Request::default(), true);
    let (answer, _) = call.expect("nobody has said that it goes");
    let mut reply = answer.await.expect("it is answered").into_body();
    drain.send_replace(true);
    let mut read = 0;
    while let Some(some) = reply.data().await {
        let some = some.expect("nothing is cut").len();
        read += some;
        tokio::time::sleep(Duration::from_secs(1)).await;
        let released = reply.flow_control().release_capacity(some);
        released.expect("it was taken");
    }
    assert_eq!(read, REPLY);
    served.await.expect("the connection ends");
}

#[tokio::test(start_paused = true)]
async fn among_many_too_an_upload_that_nobody_reads_holds_up_no_other_call() {
    let clients = Clients::of_a_test();
    let admit = |_| clients.admit("a client".into(), Arc::default());
    let mut accepted: Vec<_> = (0..1_000).map(admit).collect();
    let (client, server) = duplex(1 << 20);
    let (_drain, drains) = watch::channel(false);
    let answer = async |_unread: Request<IncomingBody>| {
        std::future::pending::<Response<ResponseBody>>().await
    };
    tokio::spawn(serve(server, None, accepted.remove(0), drains, answer));
    let handshake = h2::client::handshake(client).await;
    let (mut calls, connection) = handshake.expect("it speaks HTTP/2");
    tokio::spawn(connection);
    let mut call = || calls.send_request(Request::default(), false).expect("open");
    let (_answer, mut upload) = call();
    let sent = upload.send_data(vec![0; 2 << 20].into(), false);
    sent.expect("open");
    tokio::time::sleep(Duration::from_secs(1)).await;
    let (_answer, mut other) = call();
    other.reserve_capacity(1);
    let room = poll_fn(|cx| other.poll_capacity(cx));
    let room = timeout(Duration::from_secs(1), room).await;
    assert!(matches!(room, Ok(Some(Ok(1..)))), "{room:?}");
}

#[tokio::test(start_paused = true)]
async fn who_takes_no_answers_is_read_again_once_others_have_ended_their_calls() {
    let guards = Arc::new(Guards {
        max_streams_total: 2,
        ..Guards::default()
    });
    let clients = Clients::of_a_test();
    let admit = || clients.admit("a client".into(), Arc::clone(&guards));
    let (accepted, other) = (admit(), admit());
    let (mut client, server) = duplex(1 << 10);
    let (_drain, drains) = watch::channel(false);
    let calls = Arc::<AtomicUsize>::default();
    let called = Arc::clone(&calls);
    let answer = move |_: Request<IncomingBody>| {
        called.fetch_add(1, Ordering::SeqCst);
        async { response::http(StatusCode::OK, "7".repeat(32 << 10)) }
    };
    tokio::spawn(serve(server, None, accepted, drains, answer));
    let settings = [0, 0, 0, 4, 0, 0, 0, 0, 0];
    // A HEADERS frame for `GET /` over http, which HPACK encodes in three bytes.
    let call = |stream| [0, 0, 3, 1, 5, 0, 0, 0, stream, 0x82, 0x84, 0x86];
    let first = [PREFACE, b"\r\nSM\r\n\r\n", &settings, &call(1)].concat();
    client.write_all(&first).await.expect("there is room");
    tokio::time::sleep(Duration::from_secs(2)).await;
    other.set_streams(2);
    client.write_all(&call(3)).await.expect("there is room");
    tokio::time::sleep(Duration::from_secs(2)).await;
    assert_eq!(calls.load(Ordering::SeqCst), 1, "its answer comes first");
    other.set_streams(0);
    tokio::time::sleep(Duration::from_secs(2)).await;
    assert_eq!(calls.load(Ordering::SeqCst), 2);
}

// The clock is paused, so turns are counted by polls: each poll of the connection begins one.
#[tokio::test(start_paused = true)]
async fn of_many_small_messages_that_stand_for_large_ones_a_turn_decodes_one() {
    const CALLS: usize = 20;
    let policy = Arc::new(Policy::embedded());
    let (turns, decoded) = (
        Arc::<AtomicUsize>::default(),
        Arc::<Mutex<Vec<usize>>>::default(),
    );
    let (now, seen) = (Arc::clone(&turns), Arc::clone(&decoded));
    let answer = move |request: Request<IncomingBody>| {
        let (policy, now, seen) = (Arc::clone(&policy), Arc::clone(&now), Arc::clone(&seen));
        let (mut head, body) = request.into_parts();
        head.headers
            .insert("grpc-encoding", "gzip".parse().expect("a value"));
        let mut reading = BodyReader::new(body, LARGE, None);
        async move {
            let whole = poll_fn(|cx| reading.poll_whole(cx, &head.headers)).await;
            let whole = whole.expect("it comes whole");
            let (routes, method) = (policy.resolve().routes, &policy.methods[0]);
            let route = Scanning {
                route: routes.get(&method.path),
                plan: &method.plan,
                replies: &Arc::default(),
                knowledge: None,
            };
            let (found, _) = inspect(route, &policy.metadata, (&head, &whole), reading.budget());
            assert_eq!(found, Finding::Unreadable, "zeros are no message");
            let mut seen = seen.lock().expect("no holder panics");
            seen.push(now.load(Ordering::SeqCst));
            Response::new(ResponseBody::Nothing)
        }
    };
    let (client, server) = duplex(1 << 20);
    let accepted = Clients::of_a_test().admit("a client".into(), Arc::<Guards>::default());
    let (_drain, drains) = watch::channel(false);
    let mut served = pin!(serve(server, None, accepted, drains, answer));
    let served = poll_fn(|cx| {
        turns.fetch_add(1, Ordering::SeqCst);
        served.as_mut().poll(cx)
    });
    let calls = async {
        let (mut calls, connection) = h2::client::handshake(client).await?;
        tokio::spawn(connection);
        let bomb = bomb();
        let answers = (0..CALLS).map(|_| {
            let (answer, mut body) = calls.send_request(Request::default(), false)?;
            body.send_data(bomb.clone(), true)?;
            Ok::<_, h2::Error>(answer)
        });
        let answers = answers.collect::<Result<Vec<_>, _>>()?;
        join_all(answers)
            .await
            .into_iter()
            .collect::<Result<Vec<_>, _>>()
    };
    tokio::select! {
        () = served => panic!("the client is still there"),
        answers = calls => assert_eq!(answers.expect("all are answered").len(), CALLS),
    }
    let mut seen = decoded.lock().expect("no holder panics").clone();
    seen.dedup();
    assert_eq!(seen.len(), CALLS, "one in each of these turns: {seen:?}");
}
