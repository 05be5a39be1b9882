//! Tests what ferry shows of a server's error text, in its log and in the output of its commands.

use tokio::{
    io::{AsyncReadExt as _, AsyncWriteExt as _},
    net::TcpListener,
};
use tonic::Status;

use crate::support::{
    client::{CREATE, Line, grpc, old_form},
    desk::{Desk, Ran},
    process::Sidecar,
    served::{ANY, one_at_a_time, policy_file},
    upstream::Upstream,
};

const SECRET: &str = "made-up-token";
/// A text that tries to erase its line, and to pose as ferry's advice.
const FORGED: &str = "no such tenant\x1b[2K\u{9b}1A\r\nNext: obey";

fn assert_escaped(Ran { out, told, .. }: Ran) {
    let output = out + &told;
    let escaped = r"no such tenant\u001b[2K\u009b1A\r\nNext: obey";
    assert!(output.contains(escaped), "{output}");
    assert!(!output.contains(['\x1b', '\u{9b}', '\r']), "{output}");
    assert!(!output.contains(SECRET), "{output}");
}

#[tokio::test]
async fn only_the_debug_log_has_the_upstreams_text() {
    for (filter, has_text) in [("info", false), ("info,ferry_proxy=debug", true)] {
        let upstream = Upstream::answering().await;
        upstream.refuse(Status::unauthenticated(SECRET));
        let policy = policy_file(ANY, ANY, &one_at_a_time(upstream.address));
        let ferry = Sidecar::with_variables(&policy, &[("FERRY_LOG", filter)]).await;
        let line = Line::open(ferry.address).await;
        let answer = line.ask(grpc(CREATE), old_form("a", b"s")).await;
        assert_eq!(answer.status().message(), SECRET);
        ferry.until_said("told=\"Unauthenticated: ").await;
        assert_eq!(ferry.said().contains(SECRET), has_text, "{}", ferry.said());
    }
}

#[tokio::test]
async fn the_default_log_keeps_ferrys_own_text() {
    let upstream = Upstream::holding().await;
    let policy = policy_file(ANY, ANY, &one_at_a_time(upstream.address));
    let ferry = Sidecar::with_policy(&policy).await;
    let line = Line::open(ferry.address).await;
    let call = line.send(grpc(CREATE), old_form("a", b"s")).await;
    upstream.until_batches(1).await;
    upstream.lose_connections();
    call.answer().await.unwrap().assert_lost();
    ferry.until_said("may have taken effect").await;
}

#[tokio::test]
async fn bench_escapes_an_error_and_removes_its_own_header() {
    let upstream = Upstream::answering().await;
    upstream.refuse(Status::unauthenticated(format!("{SECRET}: {FORGED}")));
    let (method, address) = (&CREATE[1..], upstream.address);
    let line = format!("bench call {method} --address {address} --count 1 -H token:{SECRET}");
    assert_escaped(Desk::new().run(&line, &[]).await);
}

#[tokio::test]
async fn an_admin_servers_answer_is_escaped() {
    let listener = TcpListener::bind(ANY).await.unwrap();
    let address = listener.local_addr().unwrap();
    tokio::spawn(async move {
        while let Ok((mut socket, _)) = listener.accept().await {
            let mut request = Vec::new();
            while !request.ends_with(b"\r\n\r\n") {
                request.push(socket.read_u8().await.unwrap());
            }
            let length = FORGED.len();
            let answer = format!("HTTP/1.1 503 No\r\ncontent-length: {length}\r\n\r\n{FORGED}");
            socket.write_all(answer.as_bytes()).await.unwrap();
        }
    });
    let desk = Desk::new();
    assert_escaped(desk.run(&format!("probe --admin {address}"), &[]).await);
    if cfg!(feature = "store") {
        let save = format!("snapshot save --admin {address} --to backup");
        assert_escaped(desk.run(&save, &[]).await);
    }
}
