//! Tests a single node that clients call directly, without a sidecar.

use std::{fs, process::Stdio};

use tokio::{
    io::{AsyncBufReadExt as _, BufReader},
    process::Command,
};
use tonic::Code;

use crate::support::{
    admin,
    client::{CREATE, grpc, old_form, with},
    load::Loading,
    nodes::Nodes,
    process::announced,
    slow_disk::SlowDisk,
    soon, until,
};

/// Starts a cluster of one node.
async fn one() -> Nodes {
    let mut nodes = Nodes::new();
    nodes.found(&[1]).await;
    nodes
}

#[tokio::test]
#[ignore = "slow"]
async fn what_a_node_commits_is_counted_beside_what_it_refuses() {
    let nodes = one().await;
    let line = nodes.line(1).await;
    for call in 0..20 {
        line.create(&format!("client-{call}"), b"session").await;
    }
    let counted = async |name: &str, label: &str| admin::metric(nodes.admin(1), name, label).await;
    let committed = "outcome=\"committed\"";
    assert_eq!(counted("ferry_entries_total", committed).await, 20.0);
    assert_eq!(counted("ferry_entries_total", "").await, 20.0);
    assert_eq!(counted("ferry_entry_seconds_count", "").await, 20.0);
}

#[tokio::test]
async fn a_call_whose_caller_leaves_a_node_is_counted() {
    let mut nodes = Nodes::new();
    let disk = SlowDisk::new(nodes.home());
    nodes.variables = disk.variables();
    nodes.found(&[1]).await;
    let line = nodes.line(1).await;
    let counted = async |name| admin::metric(nodes.admin(1), name, "").await;
    disk.hang();
    let call = line.send(grpc(CREATE), old_form("leaves", b"session"));
    let call = call.await;
    until("it is proposed", async || {
        counted("ferry_raft_write_requests_total").await == 1.0
    })
    .await;
    drop(call);
    until("the caller is missed", async || {
        counted("ferry_entries_abandoned_total").await == 1.0
    })
    .await;
    disk.quick();
}

#[tokio::test]
#[ignore = "slow"]
async fn a_write_whose_grpc_timeout_has_passed_on_arrival_is_never_made() {
    let nodes = one().await;
    let line = nodes.line(1).await;
    let request = with(CREATE, &[("grpc-timeout", "0n")]);
    let answer = line.ask(request, old_form("late", b"session")).await;
    assert_eq!(answer.status().code(), Code::DeadlineExceeded);
    line.create("last", b"session").await;
    assert!(line.list("late").await.is_empty());
}

#[tokio::test]
#[ignore = "slow"]
async fn what_is_acknowledged_has_been_synced() {
    let mut nodes = Nodes::new();
    let disk = SlowDisk::new(nodes.home());
    nodes.variables = disk.variables();
    nodes.found(&[1]).await;
    let line = nodes.line(1).await;
    disk.slow();
    line.create("client", b"session").await;
    assert!(disk.synced() > 0, "no sync had ended");
}

#[tokio::test]
#[ignore = "slow"]
async fn a_node_that_is_told_to_reload_says_that_it_has_nothing_to_and_goes_on() {
    let nodes = one().await;
    let line = nodes.line(1).await;
    nodes.signal(1, "HUP").await;
    nodes.until_said(1, "SIGHUP").await;
    line.create("client", b"session").await;
}

#[tokio::test]
#[ignore = "slow"]
async fn a_node_that_ends_in_order_logs_no_error() {
    let mut nodes = Nodes::new();
    // The more groups, and the shorter their elections, the more often one is asked after its end.
    nodes.settings = "groups: 16\n".into();
    nodes.place(1).await;
    nodes.configure(1, &[1], "ferry");
    let file = fs::read_to_string(nodes.file(1)).expect("it was written");
    let quick = file
        .lines()
        .map(|line| match line.starts_with("election:") {
            true => "election: {heartbeat: 50ms, min: 200ms, max: 400ms}\n".to_owned(),
            false => format!("{line}\n"),
        });
    fs::write(nodes.file(1), quick.collect::<String>()).expect("it is writable");
    nodes.start(1);
    nodes.until_ready(1).await;
    nodes.signal(1, "TERM").await;
    assert!(nodes.ended(1).await.success());
    let said = nodes.said(1);
    assert!(!said.contains(" ERROR "), "{said}");
}

#[tokio::test]
#[ignore = "slow"]
async fn a_node_is_saved_from_elsewhere_by_whoever_brings_its_token_and_by_nobody_else() {
    let mut nodes = Nodes::new();
    nodes.place(1).await;
    nodes.configure(1, &[1], "ferry");
    let (file, admin) = (nodes.file(1), nodes.admin(1));
    let token = "0123456789abcdef";
    fs::write(nodes.home().join("token"), format!("{token}\n")).expect("it is writable");
    let without = fs::read_to_string(&file).expect("it was written");
    let address = format!("admin: {{address: {admin}");
    let with = without.replace(&address, &format!("{address}, token_file: token"));
    assert_ne!(with, without);
    fs::write(&file, with).expect("it is writable");
    nodes.start(1);
    nodes.until_ready(1).await;
    nodes.line(1).await.create("client", b"session").await;
    // The test can only call from this machine. But a caller that names a web page as its
    // origin is trusted no more than one from elsewhere.
    let save = async |authorization: &str| {
        let headers = format!("origin: http://elsewhere\r\n{authorization}");
        admin::post_with(admin, "/snapshot", &headers).await
    };
    for stranger in ["", "authorization: Bearer 0123456789abcdeg\r\n"] {
        assert_eq!(save(stranger).await.0, 403, "{stranger}");
    }
    let (code, saved) = save(&format!("authorization: Bearer {token}\r\n")).await;
    assert_eq!(code, 200, "{saved}");
    assert!(saved.contains("session"), "it is a backup");
}

#[tokio::test]
#[ignore = "slow"]
async fn a_node_without_a_file_whose_group_has_stopped_ends() {
    let home = tempfile::tempdir().expect("a temporary directory can be made");
    // No file may grow past 256 KiB, which to ferry looks like a full disk.
    let full = "trap '' XFSZ; ulimit -f 512; exec \"$0\" \"$@\"";
    let mut node = Command::new("sh")
        .args(["-c", full, env!("CARGO_BIN_EXE_ferry"), "node"])
        .args(["--listen", "127.0.0.1:0", "--admin", "127.0.0.1:0"])
        .current_dir(home.path())
        .stderr(Stdio::piped())
        .kill_on_drop(true)
        .spawn()
        .expect("there is a shell");
    let stderr = node.stderr.take().expect("it is piped");
    let mut told = BufReader::new(stderr).lines();
    let places = soon("it says where it listens", announced(&mut told)).await;
    let (address, _) = places.expect("it runs");
    let loading = Loading::start(address, "full-");
    let status = soon("the node ends", node.wait()).await;
    assert_eq!(status.expect("it is our child").code(), Some(1));
    loading.stop();
}
