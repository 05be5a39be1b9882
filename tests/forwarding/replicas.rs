//! Tests which upstream connection a call takes, and therefore which replica it reaches behind a
//! load balancer.

use std::{collections::BTreeSet, convert::Infallible};

use bytes::Bytes;
use ferry_wire::frame::framed;
use futures_util::future::join_all;
use http::{HeaderValue, Request};
use http_body_util::BodyExt as _;
use hyper::{body::Incoming, server::conn::http2, service::service_fn};
use hyper_util::rt::{TokioExecutor, TokioIo};
use tokio::{net::TcpListener, sync::watch};
use tonic::{Code, Status};

use crate::support::{
    client::{Line, grpc},
    policies::newest,
    process::Sidecar,
    root, until,
    upstream::reply,
};

const BATCHED: &str = "/records.Records/Put";
const LIMITED: &str = "/records.Records/Create";
const FORWARDED: &str = "/records.Records/Get";
const HANGING: &str = "/records.Records/Wait";
const REPLICA: &str = "x-replica";
const RECORD: &[u8] = b"\x0a\x03\x0a\x01k";

/// Starts ferry in front of an upstream that treats each connection as a replica, names that
/// replica in its replies, and rejects shared batches. The receiver lists the replica of each
/// rejected batch, and of each call that hangs.
async fn before_replicas(upstream: &str, method: &str) -> (Sidecar, watch::Receiver<Vec<u32>>) {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap();
    let (shared, seen) = watch::channel(Vec::new());
    tokio::spawn(async move {
        for replica in 0..u32::MAX {
            let (socket, _) = listener.accept().await.unwrap();
            let shared = shared.clone();
            let service = service_fn(move |request: Request<Incoming>| {
                let shared = shared.clone();
                async move {
                    let mut response = reply(Some(b""), &Status::ok(""));
                    if request.uri().path().starts_with("/grpc.health") {
                        response = reply(None, &Status::unimplemented("no health service"));
                    } else if request.uri().path() == HANGING {
                        shared.send_modify(|all| all.push(replica));
                        std::future::pending::<()>().await;
                    } else if request.uri().path().ends_with("PutAll")
                        && request.collect().await.unwrap().to_bytes().len() > framed(RECORD).len()
                    {
                        shared.send_modify(|all| all.push(replica));
                        response = reply(None, &Status::invalid_argument("one at a time"));
                    }
                    response.headers_mut().insert(REPLICA, replica.into());
                    Ok::<_, Infallible>(response)
                }
            });
            let mut server = http2::Builder::new(TokioExecutor::new());
            server.max_concurrent_streams(None);
            tokio::spawn(server.serve_connection(TokioIo::new(socket), service));
        }
    });
    let policy = format!(
        "upstream: {{endpoints: [http://{address}], {upstream}}}\ndescriptors: [{}]\n\
         limited: [{{selector: records.Records/Create}}]\n\
         methods: [{{selector: records.Records/Put, call: records.Records/PutAll, \
         batched_field: records, lift: {{fields: {{record: records}}}}, apart_by: [], {method}}}]",
        root().join("tests/proto/records.proto").display()
    );
    (Sidecar::with_policy(&newest(&policy)).await, seen)
}

async fn replica(line: &Line, path: &str) -> HeaderValue {
    let answer = line.ask(grpc(path), framed(RECORD)).await;
    assert_eq!(answer.status().code(), Code::Ok, "{}", answer.status());
    answer.headers[REPLICA].clone()
}

/// Opens `count` clients, which make their first calls concurrently. Returns the clients, and the
/// replica that each reached.
async fn clients(ferry: &Sidecar, count: usize) -> (Vec<Line>, Vec<HeaderValue>) {
    let lines = join_all((0..count).map(|_| Line::open(ferry.address))).await;
    let replicas = join_all(lines.iter().map(|line| replica(line, FORWARDED))).await;
    (lines, replicas)
}

#[tokio::test]
async fn a_client_stays_with_its_replica() {
    let (ferry, _) = before_replicas("", "").await;
    let (lines, replicas) = clients(&ferry, 20).await;
    assert_eq!(BTreeSet::from_iter(&replicas).len(), 16);
    for (line, own) in lines.iter().zip(&replicas) {
        for path in [FORWARDED, BATCHED, LIMITED] {
            assert_eq!(replica(line, path).await, own, "{path}");
        }
        let mut stream = line.begin(grpc(FORWARDED)).await;
        stream.write(Bytes::from_static(b"\0"), false);
        let (head, _) = stream.head().await.unwrap();
        assert_eq!(head.headers[REPLICA], own, "a stream");
    }
}

#[tokio::test]
async fn shared_batches_spread_and_single_resends_do_not() {
    let method = "window: {linger: 10s, max_entries: 4}, \
                  on_error: {atomic: true, bisect: [INVALID_ARGUMENT]}";
    let (ferry, shared) = before_replicas("", method).await;
    let (lines, replicas) = clients(&ferry, 4).await;
    assert_eq!(BTreeSet::from_iter(&replicas).len(), 4);
    let resent = join_all(lines.iter().map(|line| replica(line, BATCHED))).await;
    assert_eq!(resent, replicas);
    assert!(BTreeSet::from_iter(shared.borrow().iter()).len() > 1);
}

#[tokio::test]
async fn a_written_minimum_spreads_one_clients_calls() {
    let (ferry, _) = before_replicas("connections: {min: 3}", "").await;
    let line = Line::open(ferry.address).await;
    let mut reached = BTreeSet::new();
    until("three replicas are reached", async || {
        reached.insert(replica(&line, FORWARDED).await);
        reached.len() >= 3
    })
    .await;
}

#[tokio::test]
async fn one_connection_keeps_batches_with_their_callers() {
    let method = "window: {linger: 10s, max_entries: 2}, \
                  on_error: {atomic: true, bisect: [INVALID_ARGUMENT]}";
    let (ferry, shared) = before_replicas("connections: {max: 1}", method).await;
    let (lines, replicas) = clients(&ferry, 2).await;
    join_all(lines.iter().map(|line| replica(line, BATCHED))).await;
    assert_eq!(replicas, ["0", "0"]);
    assert_eq!(*shared.borrow(), [0]);
}

#[tokio::test]
async fn a_busy_client_stays_with_its_replica() {
    let (ferry, hanging) = before_replicas("", "").await;
    let line = Line::open(ferry.address).await;
    replica(&line, FORWARDED).await;
    let mut calls = Vec::new();
    for _ in 0..600 {
        calls.push(line.send(grpc(HANGING), framed(RECORD)).await);
    }
    until("all have arrived", async || {
        hanging.borrow().len() == calls.len()
    })
    .await;
    assert_eq!(BTreeSet::from_iter(hanging.borrow().iter()).len(), 1);
}
