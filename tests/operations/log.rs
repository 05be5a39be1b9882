//! Tests ferry's log and its notifications to systemd. An unread log must not block ferry, and
//! unauthenticated clients must not be able to flood it.

use std::sync::Arc;

use ferry_wire::frame::framed;
use futures_util::{StreamExt as _, stream};
use rustls::ClientConnection;
use tokio::{
    io::{AsyncReadExt, AsyncWriteExt},
    net::{TcpListener, TcpStream},
};
use tonic::{Code, Status};

use crate::support::{
    admin,
    authority::Authority,
    client::{CREATE, Line, grpc, old_form},
    ports::Kept,
    process::Sidecar,
    served::{ANY, policy_file},
    soon, until,
    upstream::Upstream,
};

/// Enough calls that their log lines are several times what a pipe holds.
const CALLS: usize = 2_000;
const AT_ONCE: usize = 50;

/// A policy in front of `upstream` that logs a line for each call.
fn logged(upstream: &Upstream) -> String {
    let endpoint = format!(
        "  endpoints: [http://{}]\n  batch_timeout: 100s",
        upstream.address
    );
    policy_file(ANY, ANY, &endpoint) + "telemetry: {access_log: 1}\n"
}

#[tokio::test]
#[ignore = "slow"]
async fn a_log_that_nobody_reads_holds_up_no_call_and_no_end() {
    let upstream = Upstream::answering().await;
    let (sidecar, _told) = Sidecar::unread(&logged(&upstream)).await;
    let line = Line::open(sidecar.address).await;
    let calls = stream::iter(0..CALLS).map(async |_| {
        let answer = line.ask(grpc("/test.Streams/Sum"), framed(b"1")).await;
        answer.status().code()
    });
    let codes: Vec<_> = calls.buffer_unordered(AT_ONCE).collect().await;
    assert_eq!(codes, [Code::Ok; CALLS]);
    let live = admin::fetch(sidecar.admin, "/live").await;
    assert_eq!(live.expect("it answers").0, 200);
    sidecar.terminate().await;
    let (status, _home) = sidecar.ended().await;
    assert_eq!(status.code(), Some(0), "it drains");
}

#[tokio::test]
async fn an_endpoint_that_is_gone_is_in_the_log_and_the_metrics_although_another_serves() {
    let upstream = Upstream::answering().await;
    // It takes connections and says nothing, until it is gone.
    let port = Kept::port();
    let other = TcpListener::bind(port.address).await;
    let other = other.expect("it is kept for this test");
    let address = port.address.to_string();
    let both = format!("[http://{address}, http:");
    let sidecar = Sidecar::with_policy(&logged(&upstream).replacen("[http:", &both, 1)).await;
    drop(other);
    sidecar.until_said(&address).await;
    let up = async |endpoint: &str| {
        let endpoint = format!("endpoint=\"http://{endpoint}\"");
        admin::metric(sidecar.admin, "ferry_upstream_up", &endpoint).await
    };
    until("it counts as down", async || up(&address).await == 0.0).await;
    assert_eq!(up(&upstream.address.to_string()).await, 1.0);
}

#[tokio::test]
async fn the_status_of_failed_calls_is_in_the_log() {
    let upstream = Upstream::answering().await;
    upstream.refuse(Status::resource_exhausted("the database is full"));
    let sidecar = Sidecar::with_policy(&logged(&upstream)).await;
    let line = Line::open(sidecar.address).await;
    let answer = line.ask(grpc(CREATE), old_form("one", b"session")).await;
    assert_eq!(answer.status().code(), Code::ResourceExhausted);
    sidecar.until_said("ResourceExhausted: ").await;
    assert!(!sidecar.said().contains("the database is full"));
}

#[test]
fn the_operators_guide_names_the_filter_that_goes_back_to_what_is_logged_by_default() {
    let read = |path| std::fs::read_to_string(crate::support::root().join(path));
    let source = read("src/cli/mod.rs").expect("it is there");
    let (_, filter) = source
        .split_once("const LOG: &str = \"")
        .expect("it has one");
    let filter = filter.split('"').next().expect("Rust");
    let asked = format!("`curl -d {filter} http://ADMIN/log-level`");
    let guide = read("docs/monitoring.md").expect("it is there");
    assert!(guide.contains(&asked), "{asked}");
}

#[tokio::test]
async fn ferry_drains_though_whoever_read_its_log_is_gone() {
    let upstream = Upstream::holding().await;
    let (sidecar, told) = Sidecar::unread(&logged(&upstream)).await;
    let line = Line::open(sidecar.address).await;
    let call = line.send(grpc(CREATE), old_form("one", b"session")).await;
    upstream.until_batches(1).await;
    drop(told);
    sidecar.terminate().await;
    until("it drains, or has died", async || {
        !matches!(admin::fetch(sidecar.admin, "/ready").await, Ok((200, _)))
    })
    .await;
    upstream.answer_all();
    let answer = call.answer().await.expect("what was accepted is answered");
    assert_eq!(answer.status().code(), Code::Ok);
    drop(line);
    let (status, _home) = sidecar.ended().await;
    assert_eq!(status.code(), Some(0), "nothing was cut");
}

/// Returns a TLS `ClientHello` whose server name is an IP address.
fn hello(authority: &Authority) -> Vec<u8> {
    const NAMES: [&str; 2] = ["localhost", "127.0.0.1"];
    let name = NAMES[0].try_into().expect("a DNS name");
    let client = ClientConnection::new(Arc::new(authority.client(None)), name);
    let mut hello = Vec::new();
    let written = client.expect("it has all it needs").write_tls(&mut hello);
    written.expect("a Vec takes all");
    let [asked, address] = NAMES.map(str::as_bytes);
    let place = hello.windows(asked.len()).position(|at| at == asked);
    let place = place.expect("it says whom it asks for");
    hello[place..place + address.len()].copy_from_slice(address);
    hello
}

#[tokio::test]
async fn what_strangers_say_to_tls_fills_no_log() {
    const WARNING: [u8; 7] = [21, 3, 3, 0, 2, 1, 100];
    let authority = Authority::new();
    authority.sign("server");
    let [cert, key] = ["server.pem", "server.key"].map(|name| authority.path(name));
    let upstream = Upstream::answering().await;
    let any = format!("  - address: {ANY}\n");
    let over_tls = format!("{any}    tls: {{cert: {cert}, key: {key}}}\n");
    let policy = logged(&upstream).replacen(&any, &over_tls, 1);
    let (sidecar, mut told) = Sidecar::unread(&policy).await;
    for said in [&WARNING[..], &hello(&authority)] {
        let mut socket = TcpStream::connect(sidecar.address).await.expect("open");
        socket.write_all(said).await.expect("open");
        socket.shutdown().await.expect("open");
        // Once ferry has hung up, it has logged whatever it logs about this client.
        let _ = soon("it hangs up", socket.read_to_end(&mut Vec::new())).await;
    }
    let line = authority.line(sidecar.address, None).await;
    line.create("x", b"s").await;
    drop(line);
    sidecar.terminate().await;
    let mut lines = Vec::new();
    soon("it ends", async {
        while let Some(line) = told.next_line().await.expect("text") {
            lines.push(line);
        }
    })
    .await;
    assert!(lines.iter().any(|line| line.contains("/CreateSession")));
    let of_tls = lines.iter().filter(|line| line.contains("rustls"));
    assert_eq!(of_tls.count(), 0, "{lines:#?}");
}

#[tokio::test]
async fn what_observed_calls_would_have_saved_is_in_the_log() {
    let upstream = Upstream::answering().await;
    let (key, observe) = ("    batched_field: ", "    mode: observe\n");
    let policy = logged(&upstream).replacen(key, &format!("{observe}{key}"), 1);
    let (sidecar, mut told) = Sidecar::unread(&policy).await;
    let line = Line::open(sidecar.address).await;
    line.create("one", b"session").await;
    // It is said once a minute, and when the method is observed no longer.
    let off = format!("{} off", &CREATE[1..]);
    assert_eq!(admin::post(sidecar.admin, "/mode", &off).await.0, 200);
    let report = "observed: 1 calls: 1 would have left as 1 batches";
    soon("the report is in the log", async {
        while let Some(line) = told.next_line().await.expect("text") {
            if line.contains(report) {
                return;
            }
        }
        panic!("it has ended");
    })
    .await;
}

#[tokio::test]
async fn a_filter_that_names_a_crate_selects_its_lines() {
    let upstream = Upstream::answering().await;
    let filter = [("FERRY_LOG", "off,ferry_policy=info")];
    let sidecar = Sidecar::with_variables(&logged(&upstream), &filter).await;
    sidecar.hang_up().await;
    sidecar.until_said("ferry_policy::reload").await;
}

#[tokio::test]
async fn systemd_is_notified_of_the_start_and_of_the_drain() {
    let (upstream, home) = (Upstream::answering().await, tempfile::tempdir().unwrap());
    let path = home.path().join("notify");
    let systemd = tokio::net::UnixDatagram::bind(&path).unwrap();
    let socket = [("NOTIFY_SOCKET", path.to_str().unwrap())];
    let sidecar = Sidecar::with_variables(&logged(&upstream), &socket).await;
    sidecar.terminate().await;
    for wanted in ["READY=1\n", "STOPPING=1\n"] {
        let mut state = Vec::with_capacity(64);
        let received = systemd.recv_buf(&mut state);
        crate::support::soon(wanted, received).await.unwrap();
        assert_eq!(state, wanted.as_bytes());
    }
}
