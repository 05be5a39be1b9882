//! Tests `upstream.compression`, in front of a server that records the encoding of each request.

use std::{
    convert::Infallible,
    io::Read as _,
    sync::{Arc, Mutex},
};

use ferry_proxy::call::inflate::Encoding;
use ferry_wire::frame::{HEADER, framed};
use flate2::{
    Compression,
    read::{GzEncoder, ZlibEncoder},
};
use futures_util::future::join_all;
use http::Request;
use http_body_util::BodyExt as _;
use hyper::{body::Incoming, server::conn::http2, service::service_fn};
use hyper_util::rt::{TokioExecutor, TokioIo};
use tonic::{Code, Status};

use crate::support::{
    client::{CREATE, Line, batch_form, is_cut_short, with},
    policies,
    process::Sidecar,
    upstream::{Upstream, reply},
};

const PLAIN: &str = "identity";
/// Large enough to be compressed on another thread.
static SESSION: [u8; 20_000] = [7; 20_000];

#[derive(Clone, Copy, PartialEq)]
enum Server {
    Decodes,
    RejectsBatches,
    /// The server supports neither encoding, and lists its own in `grpc-accept-encoding`.
    Lists,
    /// The server supports neither encoding, and says so only in its error message, as grpc-go
    /// does.
    Words,
    /// The server applies a request, and then fails with the error for an unsupported encoding.
    FailsAfterWork,
    /// Like `FailsAfterWork`, but also sends the header of `Lists`, as a proxy in front of such a
    /// server may.
    ListsAfterWork,
}

/// The encoding and the number of calls of each request that reached a handler.
type Handled = Vec<(String, usize)>;

async fn answer(server: Server, request: Request<Incoming>, handled: &Mutex<Handled>) -> Status {
    let (head, body) = request.into_parts();
    let body = body.collect().await.unwrap().to_bytes();
    let name = head
        .headers
        .get("grpc-encoding")
        .map_or(PLAIN, |name| name.to_str().unwrap());
    let lacking = Status::unimplemented(format!("no decompressor for {name}"));
    if name != PLAIN && matches!(server, Server::Lists | Server::Words) {
        return lacking;
    }
    if is_cut_short(&body) {
        return Status::internal("no message");
    }
    let bytes = match body[0] {
        0 => body.len(),
        _ => Encoding::of(&head.headers)
            .inflate(&body[HEADER..], 1 << 20)
            .unwrap()
            .unwrap()
            .len(),
    };
    assert_eq!(name != PLAIN, body.len() < bytes / 10);
    let calls = bytes / SESSION.len();
    handled.lock().unwrap().push((name.into(), calls));
    match server {
        Server::FailsAfterWork | Server::ListsAfterWork => lacking,
        Server::RejectsBatches if calls > 1 => Status::aborted(""),
        _ => Status::ok(""),
    }
}

/// Makes one concurrent call for each of `encodings`, and asserts that all get `code`. The item
/// "then" makes the later calls wait for the earlier ones' answers. Returns the number of calls and
/// the encoding of each handled request, sorted, as in "1 deflate, 2 gzip".
async fn run(server: Server, setting: &str, encodings: &[&str], code: Code) -> String {
    let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
    let (address, handled) = (
        listener.local_addr().unwrap(),
        Arc::<Mutex<Handled>>::default(),
    );
    let noted = Arc::clone(&handled);
    let service = service_fn(move |request| {
        let noted = Arc::clone(&noted);
        async move {
            let status = answer(server, request, &noted).await;
            let mut response = reply((status.code() == Code::Ok).then_some(&[]), &status);
            if matches!(server, Server::Lists | Server::ListsAfterWork) {
                response
                    .headers_mut()
                    .insert("grpc-accept-encoding", "identity, zstd".parse().unwrap());
            }
            Ok::<_, Infallible>(response)
        }
    });
    tokio::spawn(async move {
        while let Ok((socket, _)) = listener.accept().await {
            tokio::spawn(
                http2::Builder::new(TokioExecutor::new())
                    .serve_connection(TokioIo::new(socket), service.clone()),
            );
        }
    });
    let policy = format!(
        "upstream: {{endpoints: [http://{address}], limit: {{algorithm: fixed, max: 4}}, {setting}}}\n\
         methods: [{{selector: {}, batched_field: sessions, apart_by: [], on_error: {{atomic: true, bisect: [ABORTED]}}, \
         window: {{close: fixed, linger: 1s}}, queue: {{max_wait: 1m}}}}]",
        &CREATE[1..]
    );
    let ferry = Sidecar::with_policy(&policies::newest(&policy)).await;
    let (line, plain) = (
        Line::open(ferry.address).await,
        batch_form(&[("a", &SESSION)]),
    );
    for round in encodings.split(|name| *name == "then") {
        join_all(round.iter().map(async |&name| {
            let (mut from, mut message) = (&plain[HEADER..], Vec::new());
            match name {
                PLAIN => from.read_to_end(&mut message),
                "gzip" => GzEncoder::new(from, Compression::fast()).read_to_end(&mut message),
                _ => ZlibEncoder::new(from, Compression::fast()).read_to_end(&mut message),
            }
            .unwrap();
            let body = [&[u8::from(name != PLAIN)], &framed(&message)[1..]].concat();
            let answer = line
                .ask(with(CREATE, &[("grpc-encoding", name)]), body.into())
                .await;
            assert_eq!(answer.status().code(), code);
        }))
        .await;
    }
    let mut all: Vec<_> = handled
        .lock()
        .unwrap()
        .iter()
        .map(|(name, calls)| format!("{calls} {name}"))
        .collect();
    all.sort();
    all.join(", ")
}

#[tokio::test]
#[ignore = "slow"]
async fn batches_are_compressed_as_the_policy_says() {
    let mixed = ["gzip", PLAIN, "deflate", "gzip", PLAIN];
    for (setting, handled) in [
        ("", "1 deflate, 2 gzip, 2 identity"),
        ("compression: none", "5 identity"),
        ("compression: gzip", "5 gzip"),
    ] {
        assert_eq!(
            run(Server::Decodes, setting, &mixed, Code::Ok).await,
            handled
        );
    }
}

#[tokio::test]
async fn a_resend_keeps_its_encoding() {
    assert_eq!(
        run(Server::RejectsBatches, "", &["gzip"; 2], Code::Ok).await,
        "1 gzip, 1 gzip, 2 gzip"
    );
}

#[tokio::test]
#[ignore = "slow"]
async fn a_server_without_the_encoding_gets_plain_batches() {
    for server in [Server::Lists, Server::Words] {
        assert_eq!(run(server, "", &["gzip"; 3], Code::Ok).await, "3 identity");
    }
}

#[tokio::test]
#[ignore = "slow"]
async fn a_handler_that_speaks_of_an_encoding_is_not_called_twice() {
    for server in [Server::FailsAfterWork, Server::ListsAfterWork] {
        assert_eq!(
            run(server, "", &["gzip"; 3], Code::Unimplemented).await,
            "3 gzip"
        );
    }
}

#[tokio::test]
#[ignore = "slow"]
async fn plain_calls_join_gzip_once_that_has_succeeded() {
    let calls = [
        "gzip", "then", PLAIN, "gzip", PLAIN, "deflate", "then", PLAIN,
    ];
    assert_eq!(
        run(Server::Decodes, "", &calls, Code::Ok).await,
        "1 deflate, 1 gzip, 1 identity, 3 gzip"
    );
}

#[tokio::test]
async fn a_reply_may_be_compressed_as_its_callers_accept() {
    let upstream = Upstream::answering().await;
    let policy = format!(
        "upstream: {}\nmethods: [{{selector: {}, batched_field: sessions, apart_by: []}}]",
        upstream.address,
        &CREATE[1..]
    );
    let ferry = Sidecar::with_policy(&policies::newest(&policy)).await;
    let line = Line::open(ferry.address).await;
    for (accepted, told) in [("identity, deflate, gzip", Some("gzip")), ("zstd", None)] {
        let head = with(CREATE, &[("grpc-accept-encoding", accepted)]);
        line.ask(head, batch_form(&[("a", b"s")])).await;
        let batch = upstream.batches().pop().unwrap();
        let header = batch.headers.get("grpc-accept-encoding");
        assert_eq!(header.map(|value| value.to_str().unwrap()), told);
    }
}
