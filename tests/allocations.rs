//! Tests that a batched call makes few allocations, and in `growth` that memory and work follow the
//! input's size. Only the test's own thread is counted, so the proxy runs on it, and the client and
//! the upstream run on another.

#![allow(clippy::unwrap_used)]

#[path = "allocations/growth.rs"]
mod growth;

use std::path::Path;

use bytes::Bytes;
use ferry::{internal::StackExt as _, stack::Stack};
use ferry_policy::Policy;
use ferry_proxy::telemetry::Metrics;
use ferry_wire::frame::framed;
use futures_util::future::join_all;
use h2::client::SendRequest;
use http::{HeaderMap, Request, Response};
use tokio::{
    net::{TcpListener, TcpStream},
    runtime::{Builder, Runtime},
};

const METHOD: &str = "meta.service.mqtt.MqttService/CreateSession";
/// The calls of a batch. Its window waits for all of them.
const CALLS: u64 = 100;
const BATCHES: u64 = 10;
const MAX_ALLOCATIONS: u64 = 17;

async fn serve(socket: TcpStream) {
    socket.set_nodelay(true).unwrap();
    let mut connection = h2::server::handshake(socket).await.unwrap();
    while let Some(Ok((request, mut respond))) = connection.accept().await {
        tokio::spawn(async move {
            let mut body = request.into_body();
            while let Some(Ok(data)) = body.data().await {
                body.flow_control().release_capacity(data.len()).unwrap();
            }
            let head = Response::builder()
                .header("content-type", "application/grpc")
                .body(());
            let mut reply = respond.send_response(head.unwrap(), false).unwrap();
            reply.send_data(framed(&[]), false).unwrap();
            let mut trailers = HeaderMap::new();
            trailers.insert("grpc-status", 0.into());
            reply.send_trailers(trailers).unwrap();
        });
    }
}

async fn call(client: SendRequest<Bytes>) {
    let head = Request::post(format!("http://ferry/{METHOD}"))
        .header("content-type", "application/grpc")
        .header("te", "trailers")
        .header("user-agent", "test")
        .body(());
    let (reply, mut request) = client
        .ready()
        .await
        .unwrap()
        .send_request(head.unwrap(), false)
        .unwrap();
    request
        .send_data(framed(b"\x0a\x06\x0a\x01a\x12\x01b"), true)
        .unwrap();
    let mut body = reply.await.unwrap().into_body();
    while body.data().await.is_some() {}
    assert_eq!(body.trailers().await.unwrap().unwrap()["grpc-status"], "0");
}

#[test]
fn a_batched_call_allocates_little() {
    let own = Builder::new_current_thread().enable_all().build().unwrap();
    let others: Runtime = Builder::new_multi_thread()
        .worker_threads(1)
        .enable_all()
        .build()
        .unwrap();
    let listener = others.block_on(TcpListener::bind("127.0.0.1:0")).unwrap();
    let upstream = listener.local_addr().unwrap();
    others.spawn(async move {
        while let Ok((socket, _)) = listener.accept().await {
            tokio::spawn(serve(socket));
        }
    });
    let policy = format!(
        "version: 2
listen: 127.0.0.1:0
admin: off
upstream: http://{upstream}
methods:
  - selector: {METHOD}
    batched_field: sessions
    apart_by: []
    window: {{close: fixed, linger: 900ms, max_entries: {CALLS}}}"
    );
    let policy = Policy::load(&policy, Path::new("policy.yaml")).unwrap();
    let stack = own
        .block_on(Stack::of_source(&policy, None, None, Metrics::default()))
        .unwrap();
    let socket = others
        .block_on(TcpStream::connect(stack.local_addr()))
        .unwrap();
    socket.set_nodelay(true).unwrap();
    let (client, connection) = others.block_on(h2::client::handshake(socket)).unwrap();
    others.spawn(connection);

    let of_batch = |_| {
        let calls = join_all((0..CALLS).map(|_| call(client.clone())));
        allocation_counter::measure(|| drop(own.block_on(others.spawn(calls)).unwrap())).count_total
    };
    // The first batches grow buffers, and a message that arrives after its head needs more.
    let least = (0..BATCHES).map(of_batch).min().unwrap();
    assert!(
        (CALLS..=CALLS * MAX_ALLOCATIONS).contains(&least),
        "{least} allocations for {CALLS} calls"
    );
    own.block_on(async { drop(stack) });
}
