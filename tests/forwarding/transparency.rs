//! Tests that a call to a method which the policy does not list passes through unchanged in both
//! directions: bytes, metadata, trailers and status. If one side leaves, the other must notice.

use bytes::Bytes;
use ferry_wire::frame::framed;
use h2::Reason;
use http::HeaderMap;
use tonic::Code;

use crate::support::{
    admin,
    client::{Call, Line, acknowledged, batch_form, grpc, messages, more, old_form, with},
    ports::Kept,
    served::Served,
    until,
    upstream::{REMOVE, Upstream, refusal},
};

const ECHO: &str = "/test.Streams/Echo";
const COUNT: &str = "/test.Streams/Count";
const SUM: &str = "/test.Streams/Sum";

/// Metadata with a key that occurs twice, and one whose value is bytes.
const METADATA: [(&str, &str); 4] = [
    ("x-twice", "one"),
    ("x-raw-bin", "AAEC/w"),
    ("x-twice", "two"),
    ("x-once", "a, b"),
];

async fn served() -> (Upstream, Served, Line) {
    let upstream = Upstream::answering().await;
    let served = Served::before(upstream.address).await;
    let line = served.line().await;
    (upstream, served, line)
}

#[track_caller]
fn has_metadata(headers: &HeaderMap) {
    for (name, _) in METADATA {
        let sent = METADATA.iter().filter(|pair| pair.0 == name);
        let sent: Vec<_> = sent.map(|pair| pair.1).collect();
        let came: Vec<_> = headers.get_all(name).iter().collect();
        assert_eq!(came, sent, "{name}");
    }
}

#[tokio::test]
async fn a_forwarded_unary_call_keeps_bytes_metadata_and_trailers() {
    let (_upstream, served, line) = served().await;
    // The flag says that the message is compressed. Whether it is must not matter to ferry.
    let mut body = framed(&[0, 255, 1, 254]).to_vec();
    body[0] = 1;
    let body = Bytes::from(body);
    let answer = line.ask(with(ECHO, &METADATA), body.clone()).await;
    assert_eq!(answer.status().code(), Code::Ok);
    assert_eq!(answer.body, body);
    assert_eq!(answer.headers["content-type"], "application/grpc");
    has_metadata(&answer.headers);
    has_metadata(&answer.trailers);
    let forwarded = admin::metric(served.admin(), "ferry_forwarded_total", "").await;
    assert_eq!(forwarded, 1.0);
}

#[tokio::test]
async fn a_length_that_is_told_twice_is_not_passed_on() {
    let (upstream, _served, line) = served().await;
    let body = batch_form(&[("x", b"s")]);
    let length = body.len().to_string();
    let twice = [("content-length", &*length); 2];
    acknowledged(line.send(with(REMOVE, &twice), body).await).await;
    let headers = &upstream.batches()[0].headers;
    assert!(!headers.contains_key("content-length"), "{headers:?}");
}

#[tokio::test]
async fn a_forwarded_server_stream_arrives_message_by_message() {
    let (_upstream, _served, line) = served().await;
    let answer = line.ask(grpc(COUNT), framed(&[0; 300])).await;
    assert_eq!(answer.status().code(), Code::Ok);
    let meant: Vec<_> = (0..300).map(|place| place.to_string()).collect();
    assert_eq!(messages(answer.body), meant);
}

#[tokio::test]
async fn a_forwarded_client_stream_arrives_message_by_message() {
    let (_upstream, _served, line) = served().await;
    let mut call = line.begin(grpc(SUM)).await;
    for message in [b"one", b"two", b"six"] {
        let frame = framed(message);
        // A message may also arrive in pieces.
        call.write(frame.slice(..6), false);
        call.write(frame.slice(6..), false);
    }
    call.write(Bytes::new(), true);
    let answer = call.answer().await.expect("an answer, not a reset");
    assert_eq!(messages(answer.body), ["3:onetwosix"]);
}

/// gRPC's case `client_compressed_streaming` has both in one upload. Neither tonic's client nor
/// Python's can do that: they compress all messages of a call or none.
#[tokio::test]
async fn compressed_and_plain_messages_of_one_stream_keep_their_flags_both_ways() {
    let (_upstream, _served, line) = served().await;
    let said = [(1, 27_182), (0, 45_904), (1, 8)].map(|(flag, size)| {
        let mut message = framed(&vec![7; size]).to_vec();
        message[0] = flag;
        Bytes::from(message)
    });
    let mut call = line.begin(with(ECHO, &[("grpc-encoding", "gzip")])).await;
    for message in &said {
        call.write(message.clone(), false);
    }
    call.write(Bytes::new(), true);
    let answer = call.answer().await.expect("an answer, not a reset");
    assert_eq!(answer.status().code(), Code::Ok);
    let whole: Vec<u8> = said.concat();
    assert!(answer.body == whole, "it came back changed");
}

#[tokio::test]
async fn a_forwarded_dialogue_goes_back_and_forth() {
    let (_upstream, _served, line) = served().await;
    let mut call = line.begin(with(ECHO, &METADATA)).await;
    let (head, mut stream) = call.head().await.expect("the head comes first");
    has_metadata(&head.headers);
    for said in ["ping", "and", "pong"] {
        // Each answer is read before the next message is sent.
        call.write(framed(said.as_bytes()), false);
        let heard = more(&mut stream).await.expect("no reset").expect("no end");
        assert_eq!(messages(heard), [said]);
    }
    call.write(Bytes::new(), true);
    assert_eq!(more(&mut stream).await.expect("no reset"), None);
    let trailers = stream.trailers().await.expect("no reset");
    let trailers = trailers.expect("a stream ends with its status");
    assert_eq!(trailers["grpc-status"], "0");
    has_metadata(&trailers);
}

#[tokio::test]
#[ignore = "slow"]
async fn a_message_of_64_mebibytes_is_forwarded_whole_both_ways() {
    let (_upstream, _served, line) = served().await;
    // Without optimisation, a byte at a time would take seconds.
    let mut large = (0..251).collect::<Vec<u8>>().repeat((64 << 20) / 250);
    large.truncate(64 << 20);
    let body = framed(&large);
    let answer = line.ask(grpc(ECHO), body.clone()).await;
    assert_eq!(answer.status().code(), Code::Ok);
    assert!(answer.body == body, "{} bytes came back", answer.body.len());
}

#[tokio::test]
async fn an_upstreams_error_arrives_with_message_details_and_metadata() {
    let (_upstream, _served, line) = served().await;
    let meant = refusal();
    for (path, messages_before) in [("/test.Streams/Fail", 0), ("/test.Streams/FailLate", 1)] {
        let answer = line.ask(grpc(path), old_form("x", b"s")).await;
        let status = answer.status();
        assert_eq!(status.code(), meant.code(), "{path}");
        assert_eq!(status.message(), meant.message(), "{path}");
        assert_eq!(status.details(), meant.details(), "{path}");
        assert_eq!(
            status.metadata().get("x-why"),
            meant.metadata().get("x-why")
        );
        assert_eq!(messages(answer.body).len(), messages_before, "{path}");
    }
}

#[tokio::test]
async fn a_method_that_the_upstream_does_not_know_is_for_the_upstream_to_refuse() {
    let (_upstream, _served, line) = served().await;
    let answer = line.ask(grpc("/no.such/Method"), framed(b"")).await;
    assert_eq!(answer.status().code(), Code::Unimplemented);
    assert_eq!(answer.status().message(), "not /no.such/Method");
}

#[tokio::test]
async fn a_caller_that_leaves_a_forwarded_call_is_gone_for_the_upstream_too() {
    let (upstream, served, line) = served().await;
    let silent = line.send(grpc("/test.Streams/SilentUntilLeft"), framed(b""));
    let silent = silent.await;
    let (speaking, _) = spoken_to(&line).await;
    assert_eq!(upstream.left(), 0);
    speaking.reset();
    until("the upstream loses one call", async || upstream.left() == 1).await;
    silent.reset();
    until("and the other", async || upstream.left() == 2).await;
    // The same holds when the whole connection goes.
    let lost = served.line().await;
    let (_call, _stream) = spoken_to(&lost).await;
    lost.hang_up().await;
    until("and a third", async || upstream.left() == 3).await;
    let left = admin::metric(
        served.admin(),
        "ferry_forwarded_total",
        "code=\"cancelled\"",
    );
    assert_eq!(left.await, 3.0);
    // The caller's other calls go on.
    line.create("x", b"s").await;
}

/// Opens a stream on which the upstream sends one message and then stays silent, and reads that
/// message.
async fn spoken_to(line: &Line) -> (Call, h2::RecvStream) {
    let path = "/test.Streams/SpeakUntilLeft";
    let mut call = line.send(grpc(path), framed(b"")).await;
    let (_, mut stream) = call.head().await.expect("the head comes");
    let heard = more(&mut stream).await.expect("no reset").expect("no end");
    assert_eq!(messages(heard), ["still there?"]);
    (call, stream)
}

#[tokio::test]
async fn an_upstream_that_breaks_off_is_never_mistaken_for_a_good_end() {
    let (_upstream, _served, line) = served().await;
    let mut call = line.begin(grpc("/test.Streams/BreakOff")).await;
    let (_, mut stream) = call.head().await.expect("the head comes");
    let heard = more(&mut stream).await.expect("no reset yet");
    assert_eq!(messages(heard.expect("a message")), ["and then"]);
    call.write(framed(b"go on"), true);
    let broken = more(&mut stream).await.expect_err("the stream is reset");
    assert_ne!(broken.reason(), Some(Reason::NO_ERROR), "{broken}");
}

#[tokio::test]
async fn an_upstream_that_is_not_there_is_named_to_those_who_ask_for_it() {
    let nobody = Kept::port();
    let gone = nobody.address;
    let served = Served::before(gone).await;
    let line = served.line().await;
    for path in [ECHO, crate::support::client::CREATE] {
        let answer = line.ask(grpc(path), old_form("x", b"s")).await;
        let status = answer.status();
        assert_eq!(status.code(), Code::Unavailable, "{path}: {status}");
        assert!(status.message().contains(&gone.to_string()), "{status}");
        assert!(status.message().contains("cannot be reached"), "{status}");
    }
    let label = "code=\"unavailable\"";
    let failed = admin::metric(served.admin(), "ferry_forwarded_total", label).await;
    assert_eq!(failed, 1.0);
}
