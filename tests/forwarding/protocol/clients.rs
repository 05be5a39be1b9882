//! Clients that make the same call and report what they observe: grpcio, grpc-js, tonic, and a bare
//! HTTP/2 client, which also sees whether a field arrived as a header or a trailer.

use std::{collections::BTreeMap, env, ffi::OsStr, process::Stdio};

use bytes::{Buf, BufMut, Bytes};
use futures_util::future::join_all;
use http::{HeaderMap, uri::PathAndQuery};
use serde_json::json;
use tokio::{
    io::{AsyncBufReadExt, AsyncWriteExt, BufReader, Lines},
    process::{Child, ChildStdout, Command},
};
use tonic::{
    Code, Status,
    client::Grpc,
    codec::{Codec, CompressionEncoding, DecodeBuf, Decoder, EncodeBuf, Encoder},
    metadata::MetadataMap,
    transport::Endpoint,
};

use super::cases::{Call, DETAILS, base64};
use crate::support::{
    client::{Line, grpc},
    echo::{Echo, header_map, in_frame, unframed},
    echo_sidecar::{FORWARDED, Keys, LONE, PATIENT, SHARED, SHARERS, Sidecar},
    root, soon,
};

/// The observations of one call: for each field, its values in order.
#[derive(Clone, Debug, Default, PartialEq)]
pub(super) struct Seen(pub(super) BTreeMap<String, Vec<String>>);

impl Seen {
    pub(super) fn add(&mut self, field: &str, value: impl ToString) {
        let values = self.0.entry(field.to_owned()).or_default();
        values.push(value.to_string());
    }

    pub(super) fn first(&self, field: &str) -> Option<&str> {
        self.0.get(field).map(|values| &*values[0])
    }

    fn add_all(&mut self, place: &str, fields: &HeaderMap) {
        for (name, value) in fields {
            self.add(&format!("{place} {name}"), value.to_str().unwrap());
        }
    }

    fn of(status: &Status) -> Self {
        let mut seen = Self::default();
        seen.add("code", status.code() as i32);
        seen.add("message", status.message());
        seen
    }

    fn add_reply(&mut self, reply: &[u8], request: &[u8]) {
        self.add("reply", if reply == request { "own" } else { "other" });
    }
}

/// A client in another process. It reads each call as a line of JSON on its stdin, and reports on
/// its stdout.
type Script = Box<(Child, Lines<BufReader<ChildStdout>>)>;

fn script(interpreter: &OsStr, path: &str) -> Script {
    let mut process = Command::new(interpreter)
        .arg(root().join(path))
        .env("GRPC_VERBOSITY", "NONE")
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .kill_on_drop(true)
        .spawn()
        .expect("the interpreter is installed");
    let lines = BufReader::new(process.stdout.take().unwrap()).lines();
    Box::new((process, lines))
}

pub(super) enum Client {
    Grpcio(Script),
    Node(Script),
    Tonic,
    Bare,
}

impl Client {
    pub(super) fn grpcio() -> Self {
        let python =
            env::var_os("FERRY_PYTHON").expect("FERRY_PYTHON is not set: run `make test-all`");
        Self::Grpcio(script(&python, "tests/python/protocol_client.py"))
    }

    pub(super) fn node() -> Self {
        env::var_os("NODE_PATH").expect("NODE_PATH is not set: run `make test-all`");
        Self::Node(script(
            "node".as_ref(),
            "tests/forwarding/protocol/client.js",
        ))
    }

    /// Makes `call` concurrently for each of the `callers`, on new connections to `target`, and
    /// returns what each observed.
    pub(super) async fn call(
        &mut self,
        target: &str,
        path: &'static str,
        call: &Call,
        callers: usize,
    ) -> Vec<Seen> {
        let callers = 0..callers;
        let (process, lines) = match self {
            Self::Tonic => return join_all(callers.map(|n| tonic(target, path, call, n))).await,
            Self::Bare => return join_all(callers.map(|n| bare(target, path, call, n))).await,
            Self::Grpcio(script) | Self::Node(script) => &mut **script,
        };
        let order = json!({
            "target": target,
            "path": path,
            "messages": callers.map(|n| call.parts(n)).collect::<Vec<_>>(),
            "encoding": call.encoding,
            "timeout": call.timeout.map(|timeout| timeout.as_secs_f64()),
            "metadata": call.metadata,
            "retries": call.retries,
        });
        let (stdin, order) = (process.stdin.as_mut().unwrap(), format!("{order}\n"));
        stdin.write_all(order.as_bytes()).await.unwrap();
        let line = soon("the client reports", lines.next_line()).await.unwrap();
        let calls: Vec<Vec<(String, String)>> = serde_json::from_str(&line.unwrap()).unwrap();
        let seen = |fields: Vec<(String, String)>| {
            let mut seen = Seen::default();
            for (field, value) in fields {
                seen.add(&field, value);
            }
            seen
        };
        calls.into_iter().map(seen).collect()
    }
}

async fn tonic(target: &str, path: &'static str, call: &Call, caller: usize) -> Seen {
    let endpoint = Endpoint::from_shared(format!("http://{target}")).unwrap();
    let channel = endpoint.http2_max_header_list_size(1 << 20).connect().await;
    let client = Grpc::new(channel.unwrap())
        .accept_compressed(CompressionEncoding::Gzip)
        .accept_compressed(CompressionEncoding::Deflate);
    let mut client = match call.encoding {
        None => client,
        Some("gzip") => client.send_compressed(CompressionEncoding::Gzip),
        Some(_) => client.send_compressed(CompressionEncoding::Deflate),
    };
    let message = Bytes::from(call.message(caller));
    let mut request = tonic::Request::new(message.clone());
    *request.metadata_mut() = MetadataMap::from_headers(header_map(&call.metadata));
    if let Some(timeout) = call.timeout {
        request.set_timeout(timeout);
    }
    client.ready().await.unwrap();
    let answer = client.unary(request, PathAndQuery::from_static(path), Verbatim);
    // tonic merges headers and trailers.
    match soon("tonic is answered", answer).await {
        Ok(reply) => {
            let mut seen = Seen::of(&Status::ok(""));
            seen.add_reply(reply.get_ref(), &message);
            seen.add_all("metadata", reply.metadata().as_ref());
            seen
        }
        // Its own timer, which races with ferry's.
        Err(status)
            if status.code() == Code::Cancelled && status.message() == "Timeout expired" =>
        {
            Seen::of(&Status::deadline_exceeded(""))
        }
        Err(status) => {
            let mut seen = Seen::of(&status);
            seen.add_all("metadata", status.metadata().as_ref());
            if !status.details().is_empty() {
                seen.add(&format!("trailer {DETAILS}"), base64(status.details()));
            }
            seen
        }
    }
}

async fn bare(target: &str, path: &str, call: &Call, caller: usize) -> Seen {
    let mut fields = call.metadata.clone();
    fields.extend(call.encoding.map(|name| ("grpc-encoding", name.into())));
    let timeout = call.timeout.map(|time| format!("{}m", time.as_millis()));
    fields.extend(timeout.map(|timeout| ("grpc-timeout", timeout)));
    let mut request = grpc(path);
    request.headers_mut().extend(header_map(&fields));
    let message = call.message(caller);
    let line = Line::open(target.parse().unwrap()).await;
    let mut sent = line.begin(request).await;
    // The upstream may have refused the stream by now, which the answer shows.
    let _ = (sent.body()).send_data(in_frame(&message, call.encoding), true);
    let timeout = call.timeout.unwrap_or(std::time::Duration::MAX);
    let answer = match tokio::time::timeout(timeout, sent.answer()).await {
        Ok(Ok(answer)) => answer,
        Ok(Err(error)) => return Seen::of(&error.into()),
        Err(_) => return Seen::of(&Status::deadline_exceeded("")),
    };
    let mut seen = Seen::of(&answer.status());
    if !answer.body.is_empty() {
        seen.add_reply(&unframed(&answer.body, &answer.headers), &message);
    }
    seen.add_all("header", &answer.headers);
    seen.add_all("trailer", &answer.trailers);
    seen
}

/// A tonic codec that passes messages through unchanged.
struct Verbatim;

impl Codec for Verbatim {
    type Encode = Bytes;
    type Decode = Bytes;
    type Encoder = Self;
    type Decoder = Self;

    fn encoder(&mut self) -> Self {
        Self
    }

    fn decoder(&mut self) -> Self {
        Self
    }
}

impl Encoder for Verbatim {
    type Item = Bytes;
    type Error = Status;

    fn encode(&mut self, message: Bytes, to: &mut EncodeBuf<'_>) -> Result<(), Status> {
        to.put_slice(&message);
        Ok(())
    }
}

impl Decoder for Verbatim {
    type Item = Bytes;
    type Error = Status;

    fn decode(&mut self, from: &mut DecodeBuf<'_>) -> Result<Option<Bytes>, Status> {
        Ok(Some(from.copy_to_bytes(from.remaining())))
    }
}

#[tokio::test]
#[ignore = "needs Python"]
async fn stock_grpcio_can_call_a_unix_socket() {
    let (echo, home) = (Echo::start().await, tempfile::tempdir().unwrap());
    let socket = home.path().join("ferry.sock").display().to_string();
    let listen = &format!("{}, {{unix: '{socket}'}}", PATIENT.listen);
    let _ferry = Sidecar::start(echo.address, Keys { listen, ..PATIENT }).await;
    let mut grpcio = Client::grpcio();
    for target in [format!("unix:{socket}"), format!("unix://{socket}")] {
        for path in [FORWARDED, LONE, SHARED] {
            // The later calls of a connection take `:authority` from HPACK's table.
            for seen in grpcio.call(&target, path, &Call::default(), SHARERS).await {
                assert_eq!(seen.first("reply"), Some("own"), "{path}: {seen:?}");
            }
        }
    }
}
