//! Tests how `RemoteClient` handles calls when an upstream is full, shuts down or fails them.
//!
//! A *dialogue* in these tests is a call to `/s.S/Dialogue`, whose stream the stub leaves open.

use std::{
    convert::Infallible,
    sync::{
        Mutex,
        atomic::{AtomicBool, Ordering},
    },
    time::Duration,
};

use futures_util::{FutureExt, stream};
use http_body::Frame;
use http_body_util::{BodyExt, Empty, StreamBody};
use tokio::time::{sleep, timeout};

use super::{
    super::stub::{Came, Stub, fail},
    *,
};
use crate::upstream::pool::Ready;

/// The timeout of a call, which is longer than any of these tests needs.
const PATIENCE: Duration = Duration::from_secs(30);

/// The response header in which a stub gives its name.
const BY: &str = "answered-by";

/// Returns a handler that sends response headers, and ends the stream unless the call is a
/// dialogue.
fn answered() -> impl Fn(Came) + Clone {
    answered_by("the upstream")
}

/// Like `answered`, with the upstream's `name` in the header `BY`.
fn answered_by(name: &'static str) -> impl Fn(Came) + Clone {
    let open = Arc::<Mutex<Vec<_>>>::default();
    move |(request, mut respond)| {
        let dialogue = request.uri().path() == "/s.S/Dialogue";
        let head = Response::builder().header(BY, name).body(());
        let body = respond.send_response(head.expect("a head"), !dialogue);
        let mut open = open.lock().expect("no holder panics");
        open.push(body.expect("the caller is there"));
    }
}

/// Returns a client of `stubs`, with a connect timeout that no test reaches.
fn client_of(stubs: &[&Stub]) -> RemoteClient {
    let endpoint = |stub: &&Stub| {
        let uri = format!("http://{}", stub.address);
        Endpoint::Url(uri.parse().expect("a URI"))
    };
    let endpoints: Vec<_> = stubs.iter().map(endpoint).collect();
    let target = |endpoint| Target::of(endpoint, &ClientFiles::default(), None, None);
    let targets = endpoints.iter().map(target).collect();
    let connections = ferry_policy::Connections {
        max: 999,
        ..Default::default()
    };
    let settings = PoolSettings {
        connect_timeout: PATIENCE * 100,
        ..connections.into()
    };
    RemoteClient {
        settings: Arc::default(),
        successor: Arc::default(),
        picker: Arc::new(EndpointPicker::any(targets, settings)),
        endpoints: endpoints.into(),
        tls: ClientFiles::default(),
        secured: None,
        proxy: None,
        line: Arc::default(),
        connections,
    }
}

async fn call(client: &RemoteClient, path: &'static str) -> Option<Response<ReplyBody>> {
    let mut request = Request::new(Empty::new());
    *request.uri_mut() = Uri::from_static(path);
    let answer = timeout(PATIENCE, client.send(request, None)).await.ok()?;
    Some(answer.expect("the upstream answers"))
}

#[tokio::test]
async fn the_empty_frame_that_ends_a_call_without_messages_reaches_the_upstream() {
    let ended_by_head = Arc::<Mutex<Vec<bool>>>::default();
    let (noted, answer) = (Arc::clone(&ended_by_head), answered());
    let note = move |came: Came| {
        let ended = came.0.body().is_end_stream();
        noted.lock().expect("no holder panics").push(ended);
        answer(came);
    };
    let stub = Stub::start(9, 9, note).await;
    let client = client_of(&[&stub]);
    call(&client, "/s.S/Ask").await.expect("it is answered");
    let last = stream::iter([Ok::<_, Infallible>(Frame::data(Bytes::new()))]);
    let mut request = Request::new(StreamBody::new(last));
    *request.uri_mut() = Uri::from_static("/s.S/Ask");
    let answer = client.send(request, None).await;
    answer.expect("the upstream answers");
    let ended_by_head = ended_by_head.lock().expect("no holder panics");
    assert_eq!(*ended_by_head, [true, false], "each as it came");
}

#[tokio::test]
async fn endpoints_whose_names_stand_for_nothing_are_down_however_many_there_are() {
    let stub = Stub::start(9, 9, answered()).await;
    let mut client = client_of(&[&stub]);
    let gone = ["http://a.example:1", "http://b.example:1"];
    let gone = gone.map(|uri| Endpoint::Url(Uri::from_static(uri)));
    client.endpoints = client.endpoints.iter().cloned().chain(gone).collect();
    let up: Vec<_> = client.endpoints_up().into_values().collect();
    assert_eq!(up, [true, false, false]);
}

async fn two_dialogues(client: &RemoteClient) -> [Option<Response<ReplyBody>>; 2] {
    let dialogue = || call(client, "/s.S/Dialogue");
    [dialogue().await, dialogue().await]
}

#[tokio::test]
async fn a_call_for_which_a_connection_has_no_stream_left_gets_another_connection() {
    let stub = Stub::start(2, 9, answered()).await;
    let client = client_of(&[&stub]);
    let open = two_dialogues(&client).await;
    assert_eq!(stub.connections(), 1);
    let answer = call(&client, "/s.S/Ask").await;
    answer.expect("it does not wait for a dialogue to end");
    assert_eq!(stub.connections(), 2);
    drop(open);
}

#[tokio::test]
async fn a_call_takes_the_first_stream_that_ends_where_no_other_connection_comes_about() {
    let stub = Stub::start(2, 1, answered()).await;
    let client = client_of(&[&stub]);
    let mut open = two_dialogues(&client).await;
    let ends = async {
        while stub.connections() < 2 {
            tokio::task::yield_now().await;
        }
        open[0] = None;
    };
    let both = async { tokio::join!(call(&client, "/s.S/Ask"), ends) };
    let (answer, ()) = timeout(PATIENCE, both).await.expect("one more is tried");
    answer.expect("a stream has become free");
}

#[tokio::test]
async fn however_many_connections_go_away_at_once_the_next_call_is_answered() {
    // For each attempt, more connections than a pool has by default (64).
    const CONNECTIONS: usize = 72 * ATTEMPTS;
    let stub = Stub::start(2, 999, answered()).await;
    let client = client_of(&[&stub]);
    let mut open = Vec::new();
    for _ in 0..2 * CONNECTIONS {
        open.push(call(&client, "/s.S/Dialogue").await);
    }
    assert_eq!(stub.connections(), CONNECTIONS);
    // Each connection keeps one dialogue, and has room for another.
    let mut place = 0;
    open.retain(|_| {
        place += 1;
        place % 2 == 0
    });
    stub.leave();
    for _ in 0..10_000 {
        tokio::task::yield_now().await;
    }
    let answer = call(&client, "/s.S/Ask").await;
    answer.expect("there is one that does not go away");
    assert!(stub.connections() > CONNECTIONS);
}

#[tokio::test]
async fn a_reply_that_outlives_its_client_keeps_no_connection_but_its_own() {
    let stub = Stub::start(1, 9, answered()).await;
    let client = client_of(&[&stub]);
    let [continuing, ends] = two_dialogues(&client).await;
    assert_eq!(stub.connections(), 2);
    drop((ends, client));
    let closed = async {
        while stub.closed() == 0 {
            sleep(Duration::from_millis(1)).await;
        }
    };
    timeout(PATIENCE, closed).await.expect("nobody needs it");
    let mut body = continuing.expect("it is answered").into_body();
    assert!(body.frame().now_or_never().is_none(), "it goes on");
    assert_eq!(stub.closed(), 1);
}

/// Opens dialogues until the stub named `leaver` has answered one, and returns them all.
async fn dialogues_with(leaver: &str, client: &RemoteClient) -> Vec<Response<ReplyBody>> {
    let mut open = Vec::new();
    while !open.iter().any(|answer| is_by(leaver, answer)) {
        open.extend(call(client, "/s.S/Dialogue").await);
    }
    open
}

fn is_by(name: &str, answer: &Response<ReplyBody>) -> bool {
    answer.headers()[BY] == name
}

#[tokio::test]
async fn an_upstream_that_has_more_silent_streams_than_another_still_gets_its_share_of_calls() {
    let watched = Stub::start(99, 9, answered_by("watched")).await;
    let restarted = Stub::start(99, 9, answered_by("restarted")).await;
    let client = client_of(&[&watched, &restarted]);
    // Wait until `restarted` is connected too, before opening the streams that stay.
    drop(dialogues_with("restarted", &client).await);
    let mut open = dialogues_with("watched", &client).await;
    open.retain(|answer| is_by("watched", answer));
    for _ in 0..100 {
        let answer = call(&client, "/s.S/Ask").await.expect("both answer");
        if is_by("watched", &answer) {
            return;
        }
    }
    panic!("the other got all 100 calls");
}

#[tokio::test]
async fn a_call_that_meets_an_upstream_on_its_way_out_is_answered_by_another() {
    let leaver = Stub::start(99, 9, answered_by("leaver")).await;
    let stayer = Stub::start(99, 9, answered_by("stayer")).await;
    let client = client_of(&[&leaver, &stayer]);
    // `leaver` continues its open calls, but answers no new connection.
    let mut open = dialogues_with("leaver", &client).await;
    leaver.speak(false);
    leaver.leave();
    for _ in 0..20 {
        let answer = call(&client, "/s.S/Dialogue").await;
        open.push(answer.expect("it does not wait for the one that leaves"));
    }
    assert!(is_by("stayer", &open[open.len() - 1]));
}

#[tokio::test]
async fn a_call_that_waits_for_one_more_connection_to_an_upstream_that_leaves_goes_to_another() {
    let leaver = Stub::start(2, 1, answered_by("leaver")).await;
    let stayer = Stub::start(99, 9, answered_by("stayer")).await;
    let client = client_of(&[&leaver, &stayer]);
    let mut open = dialogues_with("leaver", &client).await;
    let waits = loop {
        let client = client.clone();
        let next = tokio::spawn(async move { call(&client, "/s.S/Dialogue").await });
        while !next.is_finished() && leaver.connections() < 2 {
            tokio::task::yield_now().await;
        }
        if leaver.connections() == 2 {
            break next;
        }
        open.extend(next.await.expect("no panic"));
    };
    leaver.leave();
    for _ in 0..10_000 {
        tokio::task::yield_now().await;
    }
    open.retain(|answer| is_by("stayer", answer));
    // `leaver` may answer the call, if a dialogue freed a stream there before the GOAWAY arrived.
    let answer = waits.await.expect("no panic");
    answer.expect("it does not wait for the one that has left");
}

#[tokio::test]
async fn an_upstream_that_has_never_answered_does_not_count_as_reachable() {
    let stub = Stub::start(9, 9, answered()).await;
    stub.speak(false);
    let client = client_of(&[&stub]);
    while stub.connections() == 0 {
        tokio::task::yield_now().await;
    }
    assert!(client.unreachable().is_some());
    stub.speak(true);
    call(&client, "/s.S/Ask").await.expect("it answers");
    assert_eq!(client.unreachable(), None);
    let next = client_of(&[&stub]).after(Some(&client));
    assert_eq!(next.unreachable(), None, "a reload is no outage");
}

#[tokio::test]
async fn a_client_goes_on_under_the_next_policy_only_if_that_trusts_the_same_authority() {
    let stub = Stub::start(9, 9, answered()).await;
    let client = client_of(&[&stub]);
    let bounds = client.connections;
    let serves = |tls: &ClientFiles, bounds| client.serves(&client.endpoints, tls, bounds);
    let other = ClientFiles {
        ca: Some("other.pem".into()),
        ..ClientFiles::default()
    };
    assert!(serves(&client.tls, bounds));
    assert!(!serves(&other, bounds));
    assert!(!serves(&client.tls, Connections { max: 1, ..bounds }));
}

/// Returns a handler that fails every call with UNAVAILABLE, in the headers or in the trailers.
fn failing(in_head: bool) -> impl Fn(Came) + Clone {
    move |(_, mut respond)| {
        if in_head {
            return fail(respond, &Status::unavailable("no"));
        }
        let body = respond.send_response(Response::new(()), false);
        let mut trailers = HeaderMap::new();
        trailers.insert(Status::GRPC_STATUS, 14.into());
        let sent = body.expect("ferry is there").send_trailers(trailers);
        sent.expect("ferry is there");
    }
}

#[tokio::test]
async fn an_upstream_that_fails_all_calls_at_once_is_tried_now_and_then_and_no_more() {
    for in_head in [true, false] {
        let failing = Stub::start(99, 9, failing(in_head)).await;
        let healthy = Stub::start(99, 9, answered()).await;
        let client = client_of(&[&failing, &healthy]);
        let fails = async || {
            let answer = call(&client, "/s.S/Ask").await.expect("both answer");
            let in_head = answer.headers().contains_key(Status::GRPC_STATUS);
            let whole = answer.into_body().collect().await.expect("it is whole");
            in_head || whole.trailers().is_some()
        };
        while !fails().await {}
        let began = Instant::now();
        let mut failed = 0;
        for _ in 0..200 {
            failed += u64::from(fails().await);
        }
        let tries = began.elapsed().as_secs();
        assert!(failed <= 1 + tries, "{failed} of 200 failed in {tries} s");
    }
}

/// Runs a faulty upstream, which fails calls through `serve`, beside a healthy one. Returns how
/// many of the 200 calls after the first failure also fail, and how many seconds those 200 take.
async fn drawn(serve: impl Fn(Came) + Clone + Send + 'static) -> (u64, u64) {
    let faulty = Stub::start(99, 9, serve).await;
    let healthy = Stub::start(99, 9, answered()).await;
    let client = client_of(&[&faulty, &healthy]);
    let succeeds = async || {
        let mut request = Request::new(Empty::new());
        *request.uri_mut() = Uri::from_static("/s.S/Ask");
        let Ok(answer) = client.send(request, None).await else {
            return false;
        };
        let is_refused = answer.headers().contains_key(Status::GRPC_STATUS);
        let is_answer = answer.status().is_success() && !is_refused;
        // Read the body whatever the status, as a caller would.
        answer.into_body().collect().await.is_ok() && is_answer
    };
    while succeeds().await {}
    let (began, mut failed) = (Instant::now(), 0);
    for _ in 0..200 {
        failed += u64::from(!succeeds().await);
    }
    (failed, began.elapsed().as_secs())
}

#[tokio::test]
async fn an_upstream_with_a_fault_of_its_own_does_not_draw_the_calls() {
    let answers = |(_, respond): Came| fail(respond, &Status::internal("the disk is full"));
    let resets = |(_, mut respond): Came| respond.send_reset(h2::Reason::INTERNAL_ERROR);
    // Answers like a proxy that has no server behind it.
    let pages = |(_, mut respond): Came| {
        let head = Response::builder().status(503).body(());
        let body = respond.send_response(head.expect("a head"), false);
        let mut body = body.expect("ferry is there");
        let page = body.send_data(Bytes::from_static(b"<h1>no server</h1>"), true);
        page.expect("ferry is there");
    };
    let all = [
        drawn(answers).await,
        drawn(resets).await,
        drawn(pages).await,
    ];
    for (failed, seconds) in all {
        assert!(
            failed <= 5 + seconds,
            "{failed} of 200 failed in {seconds} s"
        );
    }
}

#[tokio::test]
async fn uploads_that_their_callers_break_off_are_no_fault_of_the_upstream() {
    let open = Arc::<Mutex<Vec<Came>>>::default();
    let answers_nobody = move |came| open.lock().expect("no holder panics").push(came);
    let stub = Stub::start(99, 9, answers_nobody).await;
    let client = client_of(&[&stub]);
    for _ in 0..9 {
        let leaves = async {
            sleep(Duration::from_millis(1)).await;
            Err::<Frame<Bytes>, _>("its caller has left")
        };
        let mut upload = Request::new(StreamBody::new(Box::pin(stream::once(leaves))));
        *upload.uri_mut() = Uri::from_static("/s.S/Upload");
        let answer = client.send(upload, None).await;
        answer.expect_err("it is reset");
    }
    let (picked, _) = client.picker.ready("/s.S/Ask").expect("it is connected");
    assert_eq!(picked.pool.load("").ready, Ready::Yes);
}

#[tokio::test]
async fn a_frozen_leader_does_not_draw_the_calls_while_its_followers_fail_them() {
    let is_frozen = Arc::<AtomicBool>::default();
    let (hold, mut held) = tokio::sync::mpsc::unbounded_channel();
    let node = |name| {
        let (is_frozen, hold, answer) = (Arc::clone(&is_frozen), hold.clone(), answered_by(name));
        Stub::start(99, 9, move |came: Came| {
            match (is_frozen.load(Ordering::Relaxed), name) {
                (false, _) => answer(came),
                (true, "leader") => _ = hold.send(came),
                (true, _) => fail(came.1, &Status::unavailable("no leader")),
            }
        })
    };
    let nodes = [node("leader").await, node("a").await, node("b").await];
    let client = client_of(&nodes.each_ref());
    for name in ["a", "b"].into_iter().chain(["leader"; 50]) {
        while call(&client, "/s.S/Ask").await.unwrap().headers()[BY] != name {}
    }
    is_frozen.store(true, Ordering::Relaxed);
    let (mut hanging, mut answered) = (Vec::new(), 0);
    while answered < 50 {
        let mut sent = Box::pin(call(&client, "/s.S/Ask"));
        tokio::select! {
            _ = &mut sent => answered += 1,
            came = held.recv() => {
                hanging.push((sent, came));
                sleep(Duration::from_millis(200)).await;
            }
        }
        assert!(hanging.len() < 20, "the followers got {answered} calls");
    }
}

/// Returns a handler that fails its first call with UNAVAILABLE. It sends each later call a little
/// data, and leaves the stream open.
fn restarting() -> impl Fn(Came) + Clone {
    let open = Arc::<Mutex<Vec<_>>>::default();
    let has_failed = Arc::<AtomicBool>::default();
    move |(_, mut respond)| {
        if !has_failed.swap(true, Ordering::Relaxed) {
            return fail(respond, &Status::unavailable("it has just begun"));
        }
        let head = Response::builder().header(BY, "restarted").body(());
        let body = respond.send_response(head.expect("a head"), false);
        let mut body = body.expect("the caller is there");
        let word = body.send_data(Bytes::from_static(b"word"), false);
        word.expect("the caller is there");
        open.lock().expect("no holder panics").push(body);
    }
}

#[tokio::test]
async fn an_upstream_that_speaks_gets_its_share_of_streams_again_before_one_of_them_ends() {
    let restarted = Stub::start(99, 9, restarting()).await;
    let other = Stub::start(99, 9, answered_by("other")).await;
    let client = client_of(&[&restarted, &other]);
    let is_restarted = |answer: &Response<ReplyBody>| {
        let by = answer.headers().get(BY);
        by.is_some_and(|by| by == "restarted")
    };
    // `restarted` is ejected for a second, and then gets one trial call.
    let first = loop {
        let answer = call(&client, "/s.S/Ask").await.expect("both answer");
        if is_restarted(&answer) {
            break answer;
        }
        sleep(Duration::from_millis(1)).await;
    };
    let mut stream = first.into_body();
    let word = stream.frame().await.expect("it speaks");
    word.expect("no error");
    for _ in 0..100 {
        let answer = call(&client, "/s.S/Ask").await.expect("both answer");
        if is_restarted(&answer) {
            return;
        }
    }
    panic!("the other got all 100 calls");
}

fn timeout_header(remains: Duration) -> Option<String> {
    let mut headers = HeaderMap::new();
    headers.insert(GRPC_TIMEOUT, HeaderValue::from_static("1H"));
    update_timeout(&mut headers, Instant::now() + remains).ok()?;
    let timeout_header = &headers[GRPC_TIMEOUT];
    assert!(timeout_header.is_sensitive(), "it fills no table");
    Some(
        timeout_header
            .to_str()
            .expect("digits and a letter")
            .to_owned(),
    )
}

#[tokio::test(start_paused = true)]
async fn a_call_says_what_remains_of_its_time_in_eight_digits() {
    for (remains, said) in [
        (Duration::from_micros(1), "1u"),
        (Duration::from_millis(1_500), "1500000u"),
        (Duration::from_secs(100), "100000m"),
        (Duration::from_secs(3_600 * 24 * 365), "31536000S"),
        (Duration::from_secs(99_999_999 * 3_600), "99999999S"),
    ] {
        assert_eq!(timeout_header(remains).as_deref(), Some(said));
    }
    assert_eq!(timeout_header(Duration::ZERO), None, "its time is up");
}

#[tokio::test]
async fn a_call_without_a_timeout_gets_none() {
    let mut headers = HeaderMap::new();
    let deadline = Instant::now() + Duration::from_secs(1);
    assert!(update_timeout(&mut headers, deadline).is_ok());
    assert!(headers.is_empty());
}
