//! Tests what callers get when the upstream resets a stream, refuses it, or loses the connection.
//! They get the status that gRPC prescribes. By default, ferry resends a call only if the upstream
//! certainly did not process it. A lost call gets UNAVAILABLE, with a mark that its outcome is
//! unknown unless the policy declares its method idempotent.

use std::{
    sync::{
        Arc, Mutex,
        atomic::{AtomicU32, Ordering},
    },
    time::Duration,
};

use ferry::internal::StackExt as _;
use ferry_wire::frame::framed;
use h2::Reason;
use http::Uri;
use tokio::{
    io::{AsyncReadExt, AsyncWriteExt},
    net::{TcpSocket, TcpStream},
    time::Instant,
};
use tonic::Code;

use crate::support::{
    WITHIN,
    client::{CREATE, Call, grpc, messages, more, old_form, with},
    frames::{
        ACK, Act, DATA, END_STREAM, GOAWAY, HEADERS, Odd, PING, RST_STREAM, SETTINGS, frame,
        going_away, ok, reply_end, reply_head, reset,
    },
    hostile::{call, opening},
    ports::Kept,
    served::Served,
    soon, until,
    upstream::Upstream,
};

const ANY: &str = "/test.Odd/Any";

#[tokio::test]
async fn a_reset_of_the_upstream_is_the_status_that_grpc_gives_it() {
    let code = Arc::new(AtomicU32::new(0));
    let told = Arc::clone(&code);
    let resets = move |_, stream| Act::Say(reset(stream, told.load(Ordering::SeqCst)));
    let upstream = Odd::start(resets).await;
    let served = Served::before(upstream.address).await;
    let line = served.line().await;
    for (reason, meant) in [
        (Reason::NO_ERROR, Code::Internal),
        (Reason::PROTOCOL_ERROR, Code::Internal),
        (Reason::INTERNAL_ERROR, Code::Internal),
        (Reason::CANCEL, Code::Cancelled),
        (Reason::ENHANCE_YOUR_CALM, Code::ResourceExhausted),
        (Reason::INADEQUATE_SECURITY, Code::PermissionDenied),
    ] {
        code.store(reason.into(), Ordering::SeqCst);
        let before = upstream.calls();
        let status = line.ask(grpc(ANY), framed(b"")).await.status();
        assert_eq!(status.code(), meant, "{reason}: {status}");
        assert_eq!(upstream.calls() - before, 1, "{reason}: it was sent again");
    }
}

/// Returns `messages` small messages, each in its own DATA frame.
fn small_frames(stream: u32, messages: u8) -> Vec<u8> {
    let each = (0..messages).map(|n| frame(DATA, 0, stream, &framed(&[n; 40])));
    each.collect::<Vec<_>>().concat()
}

#[tokio::test]
async fn small_frames_of_a_reply_that_came_together_go_on_together() {
    let says = |_, stream| {
        let reply = [reply_head(stream), small_frames(stream, 100)].concat();
        Act::Say([reply, reply_end(stream)].concat())
    };
    let upstream = Odd::start(says).await;
    let served = Served::before(upstream.address).await;
    let mut call = served.line().await.send(grpc(ANY), framed(b"")).await;
    let (_, mut body) = call.head().await.expect("it is answered");
    let (mut frames, mut bytes) = (0, Vec::new());
    while let Some(some) = more(&mut body).await.expect("it ends well") {
        frames += 1;
        bytes.extend_from_slice(&some);
    }
    let trailers = body.trailers().await.expect("it ends well");
    assert_eq!(trailers.expect("a status")["grpc-status"], "0");
    let came = messages(bytes.into());
    assert!(came.iter().map(|message| message[0]).eq(0..100), "{came:?}");
    assert!(frames < 50, "{frames} frames");
}

#[tokio::test]
#[ignore = "slow"]
async fn an_upstream_that_ends_each_reply_with_an_empty_frame_keeps_its_connection() {
    // As Tomcat does. A hundred empty frames in a row would be a flood.
    let says = |_, stream| {
        let reply = [reply_head(stream), small_frames(stream, 1)].concat();
        Act::Say([reply, frame(DATA, 0, stream, &[]), reply_end(stream)].concat())
    };
    let upstream = Odd::start(says).await;
    let served = Served::before(upstream.address).await;
    let line = served.line().await;
    for call in 1..=500 {
        let status = line.ask(grpc(ANY), framed(b"")).await.status();
        assert_eq!(status.code(), Code::Ok, "call {call}: {status}");
    }
}

#[tokio::test]
async fn a_reset_behind_small_frames_of_a_reply_is_not_lost() {
    let code: u32 = Reason::ENHANCE_YOUR_CALM.into();
    let says = move |_, stream| {
        let reply = [reply_head(stream), small_frames(stream, 3)].concat();
        Act::Say([reply, reset(stream, code)].concat())
    };
    let upstream = Odd::start(says).await;
    let served = Served::before(upstream.address).await;
    let call = served.line().await.send(grpc(ANY), framed(b"")).await;
    let error = call.answer().await.expect_err("it was broken off");
    assert_eq!(error.reason(), Some(Reason::ENHANCE_YOUR_CALM), "{error}");
}

#[tokio::test]
async fn a_reply_that_is_broken_off_without_an_error_is_never_mistaken_for_a_good_end() {
    // This is how Envoy passes on that the service behind it has gone.
    let code: u32 = Reason::NO_ERROR.into();
    let says = move |_, stream| {
        let reply = [reply_head(stream), small_frames(stream, 3)].concat();
        Act::Say([reply, reset(stream, code)].concat())
    };
    let upstream = Odd::start(says).await;
    let served = Served::before(upstream.address).await;
    let answer = served.line().await.ask(grpc(ANY), framed(b"")).await;
    let status = answer.status();
    assert_eq!(status.code(), Code::Internal, "{status}");
    assert_eq!(messages(answer.body).len(), 3);
}

/// Starts a sidecar whose policy declares the method `ANY` idempotent.
async fn with_idempotent_method(upstream: &Odd) -> Served {
    let keys = format!("  idempotent: [{}]\n  endpoints:", &ANY[1..]);
    Served::before_with(upstream.address, "  endpoints:", &keys).await
}

#[tokio::test]
async fn an_idempotent_call_that_the_upstream_refused_is_sent_again_and_answered() {
    let refuse: u32 = Reason::REFUSED_STREAM.into();
    let upstream = Odd::start(move |before, stream| match before {
        0 => Act::Say(reset(stream, refuse)),
        _ => Act::Say(ok(stream)),
    });
    let upstream = upstream.await;
    let served = with_idempotent_method(&upstream).await;
    let answer = served.line().await.ask(grpc(ANY), framed(b"x")).await;
    assert_eq!(answer.status().code(), Code::Ok);
    assert_eq!(upstream.calls(), 2);
}

#[tokio::test]
async fn a_head_for_which_envoy_closes_the_connection_goes_no_further_than_ferry() {
    let upstream = Odd::start(|_, stream| Act::Say(ok(stream))).await;
    let served = Served::before(upstream.address).await;
    let line = served.line().await;
    for (host, path) in [("ferry", "*"), ("ferry", "?x")] {
        let uri = Uri::builder().scheme("http").authority(host);
        let uri = uri.path_and_query(path).build();
        let mut request = grpc(ANY);
        *request.uri_mut() = uri.expect("the library lets it through");
        let status = line.ask(request, old_form("x", b"s")).await.status();
        assert_eq!(status.code(), Code::InvalidArgument, "{host} {path}");
    }
    assert_eq!(upstream.calls(), 0);
}

#[tokio::test]
async fn an_upstream_that_refuses_every_time_is_unavailable() {
    let refuse: u32 = Reason::REFUSED_STREAM.into();
    let upstream = Odd::start(move |_, stream| Act::Say(reset(stream, refuse))).await;
    let served = with_idempotent_method(&upstream).await;
    let status = served
        .line()
        .await
        .ask(grpc(ANY), framed(b"x"))
        .await
        .status();
    assert_eq!(status.code(), Code::Unavailable, "{status}");
    assert_eq!(upstream.calls(), 3);
}

#[tokio::test]
async fn an_upload_that_is_refused_under_way_is_sent_again() {
    let refuse: u32 = Reason::REFUSED_STREAM.into();
    let upstream = Odd::start(move |before, stream| match before {
        0 => Act::Say(reset(stream, refuse)),
        _ => Act::Say(ok(stream)),
    });
    let upstream = upstream.await;
    let served = Served::before(upstream.address).await;
    let line = served.line().await;
    let mut upload = line.begin(grpc(ANY)).await;
    upload.write(framed(b"the first part").slice(..10), false);
    let status = upload.answer().await.expect("an answer").status();
    assert_eq!(status.code(), Code::Ok, "{status}");
    assert_eq!(upstream.calls(), 2);
}

#[tokio::test]
async fn a_refused_call_that_may_have_run_is_not_sent_again() {
    let refuse: u32 = Reason::REFUSED_STREAM.into();
    let upstream = Odd::start(move |_, stream| Act::Say(reset(stream, refuse))).await;
    let served = Served::before(upstream.address).await;
    let line = served.line().await;
    for is_whole in [true, false] {
        let mut call = line.begin(grpc(ANY)).await;
        call.write(framed(b"x"), is_whole);
        let error = call.answer().await.expect_err("a reset");
        assert_eq!(error.reason(), Some(Reason::REFUSED_STREAM));
    }
    let batched = line.ask(grpc(CREATE), old_form("x", b"s")).await.status();
    assert_eq!(batched.code(), Code::Unavailable, "{batched}");
    assert!(batched.metadata().contains_key("ferry-outcome-unknown"));
    assert_eq!(upstream.calls(), 3);
}

#[tokio::test]
async fn a_refused_batch_is_sent_again_if_its_rule_retries() {
    let refuse: u32 = Reason::REFUSED_STREAM.into();
    let upstream = Odd::start(move |_, stream| Act::Say(reset(stream, refuse))).await;
    let queue = "    queue:";
    let retry = "    on_error: {retry: {attempts: 2, on: [UNAVAILABLE], idempotent: true}}";
    let served = Served::before_with(upstream.address, queue, &format!("{retry}\n{queue}")).await;
    served
        .line()
        .await
        .ask(grpc(CREATE), old_form("x", b"s"))
        .await;
    assert!(upstream.calls() > 1);
}

#[tokio::test]
async fn a_refused_call_beyond_a_goaway_or_the_stream_limit_is_sent_again() {
    const ONE_STREAM: [u8; 6] = [0, 3, 0, 0, 0, 1];
    let refuse: u32 = Reason::REFUSED_STREAM.into();
    for is_going_away in [true, false] {
        let refusing = Odd::start(move |before, stream| match before {
            // This call stays open, and so takes the only stream.
            0 => Act::Say(reply_head(stream)),
            1 if is_going_away => {
                Act::Say([reset(stream, refuse), going_away(stream - 2)].concat())
            }
            1 => Act::Say([frame(SETTINGS, 0, 0, &ONE_STREAM), reset(stream, refuse)].concat()),
            _ => Act::Say(ok(stream)),
        });
        let refusing = refusing.await;
        let served = Served::before(refusing.address).await;
        let line = served.line().await;
        let mut open = line.send(grpc(ANY), framed(b"")).await;
        let _body = open.head().await.expect("it is answered");
        let answer = line.ask(grpc(ANY), framed(b"x")).await;
        assert_eq!(answer.status().code(), Code::Ok);
        assert_eq!(refusing.calls(), 3);
    }
}

#[tokio::test]
async fn a_call_that_came_too_late_for_an_upstream_going_away_is_sent_to_its_successor() {
    let upstream = Odd::start(|before, stream| match before {
        0 => Act::Say(going_away(0)),
        _ => Act::Say(ok(stream)),
    });
    let upstream = upstream.await;
    let served = Served::before(upstream.address).await;
    let line = served.line().await;
    for _ in 0..2 {
        let answer = line.ask(grpc(ANY), framed(b"x")).await;
        assert_eq!(answer.status().code(), Code::Ok);
    }
    assert_eq!(upstream.calls(), 3);
}

#[tokio::test]
async fn a_streaming_call_finds_the_successor_of_an_upstream_that_is_going_away() {
    let upstream = Odd::start(|before, stream| match before {
        // This call stays open for as long as its connection does.
        0 => Act::Say(reply_head(stream)),
        1 => Act::Say([going_away(stream), ok(stream)].concat()),
        _ => Act::Say(ok(stream)),
    });
    let upstream = upstream.await;
    let served = Served::before(upstream.address).await;
    let line = served.line().await;
    let mut open = line.send(grpc(ANY), framed(b"")).await;
    let (_, stream) = open.head().await.expect("it is answered");
    let answer = line.ask(grpc(ANY), framed(b"x")).await;
    assert_eq!(answer.status().code(), Code::Ok);
    let mut streaming = line.begin(grpc(ANY)).await;
    streaming.write(framed(b"one of many"), false);
    let status = streaming.answer().await.expect("an answer").status();
    assert_eq!(status.code(), Code::Ok, "{status}");
    drop((open, stream));
}

#[tokio::test]
#[ignore = "slow"]
async fn what_comes_late_of_calls_that_were_left_costs_nobody_the_connection() {
    const LEFT: usize = 1_200;
    let left = Arc::<Mutex<Vec<u32>>>::default();
    let upstream = Odd::start(move |before, stream| {
        let mut left = left.lock().expect("no holder panics");
        if before < LEFT {
            left.push(stream);
            return Act::Say(reply_head(stream));
        }
        // As if these frames had been on their way when the resets came.
        let late = left.drain(..).map(|stream| frame(DATA, 0, stream, b"late"));
        Act::Say([late.collect::<Vec<_>>().concat(), ok(stream)].concat())
    });
    let upstream = upstream.await;
    let served = Served::before(upstream.address).await;
    let leaving = served.line().await;
    let mut calls = Vec::new();
    for _ in 0..LEFT {
        let mut call = leaving.send(grpc(ANY), framed(b"")).await;
        let (_, stream) = call.head().await.expect("it is answered");
        calls.push((call, stream));
    }
    leaving.hang_up().await;
    let status = served.line().await.ask(grpc(ANY), framed(b"x")).await;
    let status = status.status();
    assert_eq!(status.code(), Code::Ok, "{status}");
    assert_eq!(upstream.calls(), LEFT + 1);
}

#[tokio::test]
#[ignore = "slow"]
async fn callers_that_leave_long_listings_cost_nobody_the_connection() {
    const LISTINGS: usize = 6;
    // One listing's rows fit into ferry's window for a reply. The rows of all listings just exceed
    // the number of frames that its HTTP/2 library tolerates after resets.
    const ROWS: usize = 45_000;
    let left = Arc::<Mutex<Option<u32>>>::default();
    let upstream = Odd::start(move |before, stream| {
        let mut left = left.lock().expect("no holder panics");
        let row = |stream| frame(DATA, 0, stream, &framed(b""));
        // As if these rows had been on their way when their caller left.
        let late = left.take().map(|listing| row(listing).repeat(ROWS));
        let late = late.unwrap_or_default();
        if before == LISTINGS {
            return Act::Say([late, ok(stream)].concat());
        }
        *left = Some(stream);
        Act::Say([late, reply_head(stream), row(stream)].concat())
    });
    let upstream = upstream.await;
    let served = Served::before(upstream.address).await;
    let line = served.line().await;
    for _ in 0..LISTINGS {
        let mut listing = line.send(grpc(ANY), framed(b"")).await;
        let (_, mut rows) = listing.head().await.expect("it is answered");
        let row = more(&mut rows).await.expect("no reset");
        row.expect("the first row");
        listing.reset();
    }
    let status = line.ask(grpc(ANY), framed(b"x")).await.status();
    assert_eq!(status.code(), Code::Ok, "{status}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow"]
async fn an_upload_that_its_caller_gave_up_is_never_whole_for_the_upstream() {
    const UPLOADS: usize = 500;
    // An upstream that listens and never answers.
    let upstream = Odd::start(|_, _| Act::Say(Vec::new())).await;
    let served = Served::before(upstream.address).await;
    let line = served.line().await;
    let mut uploads = Vec::new();
    for _ in 0..UPLOADS {
        let mut upload = line.begin(grpc(ANY)).await;
        upload.write(framed(b"the first part"), false);
        uploads.push(upload);
    }
    until("all have begun", async || upstream.calls() == UPLOADS).await;
    // This is how Envoy passes on that a caller has left.
    let leave = |upload: Call| upload.reset_with(Reason::NO_ERROR);
    uploads.into_iter().for_each(leave);
    let over = async || upstream.ends() + upstream.resets() >= UPLOADS;
    until("all are over", over).await;
    assert_eq!(upstream.ends(), 0);
}

#[tokio::test]
async fn a_call_whose_connection_is_lost_is_marked_and_never_sent_again() {
    let upstream = Odd::start(|before, stream| match before {
        0 => Act::HangUp,
        _ => Act::Say(ok(stream)),
    });
    let upstream = upstream.await;
    let served = Served::before(upstream.address).await;
    let line = served.line().await;
    line.ask(grpc(ANY), framed(b"x")).await.assert_lost();
    assert_eq!(upstream.calls(), 1);
    // The next call gets a connection that works.
    let answer = line.ask(grpc(ANY), framed(b"x")).await;
    assert_eq!(answer.status().code(), Code::Ok);
}

#[tokio::test]
#[ignore = "slow"]
async fn an_upstream_that_hangs_up_on_each_call_gets_one_now_and_then_while_another_answers() {
    let hangs_up = Odd::start(|_, _| Act::HangUp).await;
    let answers = Odd::start(|_, stream| Act::Say(ok(stream))).await;
    let one = format!("http://{}", hangs_up.address);
    let both = format!("{one}, http://{}", answers.address);
    let began = Instant::now();
    let served = Served::before_with(hangs_up.address, &one, &both).await;
    let line = served.line().await;
    // Make enough calls that ferry reconnects to `hangs_up` many times.
    while answers.calls() < 2_000 {
        line.ask(grpc(ANY), framed(b"x")).await;
    }
    let (tries, seconds) = (hangs_up.calls(), began.elapsed().as_secs());
    // ferry's own health check is a call too. It is repeated 0.5 s after it has lost its
    // connection, and then after pauses that more than double.
    let checks = 2 + u64::from((1 + seconds).ilog2());
    assert!(
        tries as u64 <= 1 + seconds + checks,
        "{tries} in {seconds} s"
    );
}

#[tokio::test]
async fn a_read_or_watch_whose_connection_is_lost_is_unavailable_so_that_its_client_calls_again() {
    let upstream = Odd::start(|before, stream| match before {
        0 => Act::Say(
            [
                reply_head(stream),
                frame(DATA, 0, stream, &framed(b"event")),
            ]
            .concat(),
        ),
        _ => Act::HangUp,
    });
    let upstream = upstream.await;
    let (from, to) = ("  limit:", "  idempotent: [test.Odd/*]\n  limit:");
    let served = Served::before_with(upstream.address, from, to).await;
    let line = served.line().await;
    let watches = async { line.ask(grpc(ANY), framed(b"")).await.status() };
    let reads = async {
        until("the watch has begun", async || upstream.calls() == 1).await;
        line.ask(grpc(ANY), framed(b"")).await.status()
    };
    let (watch, read) = tokio::join!(watches, reads);
    assert_eq!(
        [watch.code(), read.code()],
        [Code::Unavailable; 2],
        "{watch}; {read}"
    );
    assert_eq!(upstream.calls(), 2, "ferry calls none again by itself");
}

#[tokio::test]
async fn a_call_that_goes_alone_tells_the_upstream_what_remains_of_its_time() {
    let upstream = Upstream::answering().await;
    let served = Served::before(upstream.address).await;
    let metadata = [("x-unknown", "1"), ("grpc-timeout", "50S")];
    let answer = served.line().await;
    let answer = answer
        .ask(with(CREATE, &metadata), old_form("x", b"s"))
        .await;
    assert_eq!(answer.status().code(), Code::Ok);
    let said = &upstream.batches()[0].headers["grpc-timeout"];
    let said = said.to_str().expect("digits and a letter");
    let micros: u64 = said
        .strip_suffix('u')
        .expect("microseconds")
        .parse()
        .expect("digits");
    assert!(micros < 50_000_000, "{said}: time has passed");
}

/// Reads the next frame from a client's `socket`, and returns its type, flags and payload.
async fn next_frame(socket: &mut TcpStream) -> (u8, u8, Vec<u8>) {
    let mut head = [0; 9];
    let read = soon("a frame", socket.read_exact(&mut head)).await;
    read.expect("the connection goes on");
    let mut payload = vec![0; u32::from_be_bytes([0, head[0], head[1], head[2]]) as usize];
    let read = soon("its payload", socket.read_exact(&mut payload)).await;
    read.expect("the connection goes on");
    (head[3], head[4], payload)
}

#[tokio::test]
async fn a_client_that_talks_while_it_reads_loses_nothing_of_its_answer_to_a_drain() {
    let upstream = Upstream::answering().await;
    let served = Served::before(upstream.address).await;
    let socket = TcpSocket::new_v4().expect("descriptors are left");
    socket
        .set_recv_buffer_size(1 << 10)
        .expect("it may be small");
    let socket = socket.connect(served.address()).await;
    let mut socket = socket.expect("it listens");
    let begins = [opening(), call(1, "/test.Streams/Echo")].concat();
    socket.write_all(&begins).await.expect("it is open");
    while next_frame(&mut socket).await.0 != HEADERS {}
    let drain = tokio::spawn(served.stack.finish(WITHIN));
    let asked = async {
        loop {
            if let (PING, 0, asked) = next_frame(&mut socket).await {
                break asked;
            }
        }
    };
    let asked = asked.await;
    // The answer is less than a client's window, and more than this socket takes at once.
    let message = framed(&[0; 45_000]);
    let mut says = frame(PING, ACK, 0, &asked);
    for part in message.chunks(16_000) {
        says.extend(frame(DATA, 0, 1, part));
    }
    says.extend(frame(DATA, END_STREAM, 1, b""));
    socket.write_all(&says).await.expect("it is open");
    // Time for ferry to write all of the answer.
    tokio::time::sleep(Duration::from_millis(200)).await;
    loop {
        let (kind, flags, _) = next_frame(&mut socket).await;
        if kind == HEADERS && flags & END_STREAM != 0 {
            break;
        }
        let said = socket.write_all(&frame(PING, 0, 0, &[0; 8])).await;
        said.expect("the connection goes on");
    }
    drop(socket);
    assert_eq!(drain.await.expect("no panic").connections, 0);
}

#[tokio::test]
#[ignore = "slow"]
async fn clients_that_end_their_calls_after_the_answers_keep_their_connection() {
    // Like servers in Go, it does not wait for the end of a call.
    let upstream = Odd::start(|_, stream| Act::Say(ok(stream))).await;
    end_their_calls_late(&Served::before(upstream.address).await).await;
    let nobody = Kept::port();
    end_their_calls_late(&Served::before(nobody.address).await).await;
    // Each call has two headers, so a guard refuses it at once.
    let strict = Served::before_adding(upstream.address, "guards: {max_headers: 1}").await;
    end_their_calls_late(&strict).await;
}

async fn end_their_calls_late(served: &Served) {
    let is_answer = |kind, flags, _: &[u8]| kind == HEADERS && flags & END_STREAM != 0;
    let end = |stream| frame(DATA, END_STREAM, stream, &[]);
    // Few at a time: ferry waits for the end of each only a moment.
    send_late(served, 20, is_answer, end).await;
}

#[tokio::test]
#[ignore = "slow"]
async fn a_client_whose_uploads_are_refused_halfway_keeps_its_connection() {
    let upstream = Odd::start(|_, stream| Act::Say(ok(stream))).await;
    let served = Served::before(upstream.address).await;
    // With NO_ERROR, ferry asks for no more of an upload that has its answer.
    let is_stop = |kind, _, code: &[u8]| kind == RST_STREAM && code == [0; 4];
    let more = |stream| frame(DATA, 0, stream, &framed(&[7; 300]));
    send_late(&served, 200, is_stop, more).await;
}

/// Begins calls in rounds of `at_once`. Once each call of a round has received its `awaited` frame,
/// sends a `late` frame for it, as if that frame had already been in transit. Panics if the
/// connection ends.
async fn send_late(
    served: &Served,
    at_once: u32,
    awaited: fn(u8, u8, &[u8]) -> bool,
    late: fn(u32) -> Vec<u8>,
) {
    // More than the thousand faults that a connection may have.
    const CALLS: u32 = 2_000;
    let socket = TcpStream::connect(served.address()).await;
    let mut socket = socket.expect("it listens");
    socket.write_all(&opening()).await.expect("it is open");
    for round in 0..CALLS / at_once {
        let streams = || (round * at_once..(round + 1) * at_once).map(|number| 2 * number + 1);
        let begun: Vec<_> = streams().map(|stream| call(stream, ANY)).collect();
        let said = socket.write_all(&begun.concat()).await;
        said.expect("the connection goes on");
        let mut come = 0;
        while come < at_once {
            let (kind, flags, payload) = next_frame(&mut socket).await;
            assert_ne!(kind, GOAWAY, "in round {round}");
            come += u32::from(awaited(kind, flags, &payload));
        }
        let frames: Vec<_> = streams().map(late).collect();
        let said = socket.write_all(&frames.concat()).await;
        said.expect("the connection goes on");
    }
}
