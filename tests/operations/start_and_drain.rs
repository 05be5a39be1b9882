//! Tests the life cycle of the process. It must report when it is ready, answer all accepted calls
//! after SIGTERM, and still have every acknowledged write after a restart.

use std::{fs, process::Stdio, time::Duration};

use bytes::Bytes;
use ferry::internal::{DrainReport, StackExt as _};
use ferry_wire::frame::framed;
use tempfile::TempDir;
use tokio::{
    net::{TcpStream, unix::pipe},
    process::{Child, Command},
};
use tonic::Code;

use crate::support::{
    WITHIN, admin,
    client::{CREATE, Call, Line, grpc, more, old_form},
    load::Loading,
    policies,
    process::Sidecar,
    served::{self, Served},
    signal, soon, until,
    upstream::Upstream,
};

/// Waits until nothing listens at the sidecar's address any more.
async fn until_intake_ends(sidecar: &Sidecar) {
    until("new connections are refused", async || {
        TcpStream::connect(sidecar.address).await.is_err()
    })
    .await;
}

#[tokio::test]
async fn on_sigterm_all_that_was_accepted_is_answered_and_the_process_ends_well() {
    let upstream = Upstream::holding().await;
    let any = ([127, 0, 0, 1], 0).into();
    let policy = served::policy_file(any, any, &served::one_at_a_time(upstream.address));
    let sidecar = Sidecar::with_policy(&policy).await;
    let (line, idle) = (
        Line::open(sidecar.address).await,
        Line::open(sidecar.address).await,
    );

    // One call whose batch is out, some that wait behind it, and one that is half sent.
    let mut calls = vec![sent(&line, "out").await];
    upstream.until_batches(1).await;
    for n in 0..20 {
        calls.push(sent(&line, &format!("waits-{n}")).await);
    }
    let mut body = old_form("half", b"session");
    let mut half = line.begin(grpc(CREATE)).await;
    half.write(body.split_to(7), false);
    until("they wait", async || {
        admin::metric(sidecar.admin, "ferry_queued_entries", "").await == 20.0
    })
    .await;

    sidecar.terminate().await;
    until_intake_ends(&sidecar).await;
    idle.closed().await;
    let ready = admin::fetch(sidecar.admin, "/ready").await;
    let (code, why) = ready.expect("it can be asked until the end");
    assert_eq!((code, &*why), (503, "not ready: draining\n"));
    half.write(body, true);
    calls.push(half);
    upstream.answer_all();

    for call in calls {
        let answer = call.answer().await.expect("an answer, not a reset");
        assert_eq!(answer.status().code(), Code::Ok, "{}", answer.status());
    }
    let (status, _home) = sidecar.ended().await;
    assert_eq!(status.code(), Some(0));
    assert_eq!(upstream.left(), 0);
    let sent: usize = upstream.batches().iter().map(|b| b.clients.len()).sum();
    assert_eq!(sent, 22);
}

async fn sent(line: &Line, client_id: &str) -> Call {
    line.send(grpc(CREATE), old_form(client_id, b"session"))
        .await
}

/// The arguments for each way to start ferry with Raft groups. They need the folder that
/// [`home_of_groups`] creates.
const WITH_GROUPS: [&[&str]; 3] = [
    &["proxy", "--policy", "policy.yaml"],
    &[
        "node",
        "--data-dir=data",
        "--groups=16",
        "--listen=127.0.0.1:0",
    ],
    &["node", "--config", "node.yaml"],
];

/// A folder with the files that [`WITH_GROUPS`] names.
fn home_of_groups() -> TempDir {
    let home = tempfile::tempdir().expect("a temporary directory can be made");
    let node = "version: 1\ncluster: ferry\nnode: 1\ndata_dir: data\ngroups: 16\n\
                listen: {address: \"127.0.0.1:0\"}\npeer: {address: \"127.0.0.1:0\"}\n";
    let policy = policies::newest(
        "listen: [{address: \"127.0.0.1:0\"}]\nadmin: off\n\
                  upstream: {embedded: {data_dir: data, groups: 16}}\nmethods: []\n",
    );
    for (name, text) in [("node.yaml", node), ("policy.yaml", &policy)] {
        fs::write(home.path().join(name), text).expect("the temporary directory is writable");
    }
    home
}

fn started_in(home: &TempDir, arguments: &[&str]) -> Child {
    Command::new(env!("CARGO_BIN_EXE_ferry"))
        .args(arguments)
        .current_dir(home.path())
        .stderr(Stdio::piped())
        .kill_on_drop(true)
        .spawn()
        .expect("cargo built the binary")
}

async fn shell(command: &str) {
    let done = Command::new("sh").args(["-c", command]).status().await;
    assert!(done.expect("there is a shell").success(), "{command}");
}

/// Sends the `signals` and waits for the process to exit. Returns its exit code and its stderr.
async fn ended_by(process: Child, signals: &[&str]) -> (Option<i32>, String) {
    for name in signals {
        signal(&process, name).await;
    }
    let ended = soon("it ends", process.wait_with_output()).await;
    let ended = ended.expect("it is our child");
    let told = String::from_utf8_lossy(&ended.stderr).into_owned();
    (ended.status.code(), told)
}

#[tokio::test]
#[ignore = "slow"]
async fn a_sigterm_that_comes_while_groups_are_opened_is_kept_and_ends_it_in_order() {
    for arguments in WITH_GROUPS {
        let home = home_of_groups();
        let process = started_in(&home, arguments);
        let data = home.path().join("data");
        until("it opens its groups", async || data.exists()).await;
        let (code, told) = ended_by(process, &["TERM"]).await;
        assert_eq!(code, Some(0), "{arguments:?}: {told}");
        assert!(told.contains("draining"), "{arguments:?}: {told}");
    }
}

#[tokio::test]
#[ignore = "slow"]
async fn a_second_signal_ends_it_while_groups_are_opened() {
    for arguments in WITH_GROUPS {
        let home = home_of_groups();
        // A pipe that nobody writes to stands in for a disk that does not answer.
        let header = home.path().join("data/HEADER");
        shell(&format!(
            "mkdir {0}/data && mkfifo {0}/data/HEADER",
            home.path().display()
        ))
        .await;
        let process = started_in(&home, arguments);
        let mut silent = None;
        until("it reads its data directory", async || {
            silent = pipe::OpenOptions::new().open_sender(&header).ok();
            silent.is_some()
        })
        .await;
        // Two different signals, since two of the same kind may arrive as one.
        let (code, told) = ended_by(process, &["TERM", "INT"]).await;
        assert_eq!(code, Some(130), "{arguments:?}: {told}");
        assert!(
            told.contains("stopped by a second signal"),
            "{arguments:?}: {told}"
        );
    }
}

#[tokio::test]
async fn another_signal_ends_a_drain_that_waits_for_an_answer() {
    let upstream = Upstream::holding().await;
    let any = ([127, 0, 0, 1], 0).into();
    let policy = served::policy_file(any, any, &served::one_at_a_time(upstream.address));
    let sidecar = Sidecar::with_policy(&policy).await;
    let line = Line::open(sidecar.address).await;
    let _call = sent(&line, "out").await;
    upstream.until_batches(1).await;
    sidecar.terminate().await;
    sidecar.until_said("draining").await;
    sidecar.terminate().await;
    sidecar.until_said("second signal").await;
    let (status, _home) = sidecar.ended().await;
    assert_eq!(status.code(), Some(1), "a call was not answered");
}

#[tokio::test]
#[cfg_attr(not(feature = "store"), ignore = "needs the store")]
async fn drained_under_load_and_started_again_it_has_every_acknowledged_session() {
    let mut home = tempfile::tempdir().expect("a temporary directory can be made");
    let mut loads = Vec::new();
    for round in 0..2 {
        let sidecar = Sidecar::start_again(home).await;
        let loading = Loading::start(sidecar.address, &format!("round-{round}-"));
        loading.until_acknowledged(1_000).await;
        sidecar.terminate().await;
        let (status, kept) = sidecar.ended().await;
        assert_eq!(status.code(), Some(0));
        loads.push(loading.stop());
        home = kept;
    }
    let sidecar = Sidecar::start_again(home).await;
    let line = Line::open(sidecar.address).await;
    for loaded in &loads {
        assert!(loaded.acknowledged.total() >= 1_000);
        assert_eq!(loaded.missing(&line).await, Vec::<String>::new());
    }
}

#[tokio::test]
#[cfg_attr(not(feature = "store"), ignore = "needs the store")]
async fn the_admin_address_tells_of_life_readiness_and_what_was_counted() {
    let sidecar = Sidecar::start().await;
    let line = Line::open(sidecar.address).await;
    for n in 0..7 {
        line.create(&format!("x-{n}"), b"session").await;
    }
    let refused = line.ask(grpc(CREATE), old_form("", b"session")).await;
    assert_eq!(refused.status().code(), Code::InvalidArgument);
    line.list("x-1").await;

    let page = async |path| admin::fetch(sidecar.admin, path).await.expect("it answers");
    assert_eq!(page("/live").await, (200, "live\n".to_owned()));
    assert_eq!(page("/ready").await, (200, "ready\n".to_owned()));
    assert_eq!(page("/nowhere").await.0, 404);
    let metric = async |name, label| admin::metric(sidecar.admin, name, label).await;
    for (name, label, value) in [
        ("ferry_entries_total", "outcome=\"committed\"", 7.0),
        ("ferry_entries_total", "outcome=\"invalid\"", 1.0),
        ("ferry_batch_entries_sum", "CreateSession", 7.0),
        ("ferry_forwarded_total", "code=\"ok\"", 1.0),
        ("ferry_ghosts_total", "", 0.0),
        ("ferry_queued_entries", "", 0.0),
        ("ferry_in_flight", "", 0.0),
        ("ferry_raft_write_failures_total", "group=\"0\"", 0.0),
    ] {
        until(name, async || metric(name, label).await == value).await;
    }
    assert!(metric("ferry_raft_write_success_total", "group=\"0\"").await >= 1.0);
    assert!(metric("ferry_limit", "").await >= 1.0);
}

#[tokio::test]
#[cfg_attr(not(feature = "store"), ignore = "needs the store")]
async fn what_waits_for_no_answer_does_not_hold_up_the_end() {
    // No guard cuts a connection that stays; only the patience of the drain would.
    let sidecar = Served::embedded_guarded("frame_timeout: 100s").await;
    let lines = [sidecar.line().await, sidecar.line().await];
    lines[0].create("x", b"session").await;
    let nothing = DrainReport {
        connections: 0,
        unanswered: 0,
    };
    assert_eq!(sidecar.stack.finish(WITHIN).await, nothing);
    for line in lines {
        line.closed().await;
    }
}

#[tokio::test]
async fn a_pipe_in_the_place_of_the_policy_is_refused_and_holds_up_no_end() {
    let upstream = Upstream::answering().await;
    let any = ([127, 0, 0, 1], 0).into();
    let policy = served::policy_file(any, any, &served::one_at_a_time(upstream.address));
    let sidecar = Sidecar::with_policy(&policy).await;
    let path = sidecar.policy();
    std::fs::remove_file(&path).expect("it is there");
    let made = tokio::process::Command::new("mkfifo").arg(&path).status();
    assert!(made.await.expect("there is a mkfifo").success());
    sidecar.hang_up().await;
    until("it is refused", async || {
        let label = "result=\"refused\"";
        admin::metric(sidecar.admin, "ferry_policy_reloads_total", label).await >= 1.0
    })
    .await;
    sidecar.terminate().await;
    let (status, _home) = sidecar.ended().await;
    assert_eq!(status.code(), Some(0));
}

#[tokio::test]
async fn a_drain_tells_streams_that_are_passed_on_from_calls_that_were_not_answered() {
    let patience = Duration::from_millis(50);
    let upstream = Upstream::holding().await;
    let sidecar = Served::before(upstream.address).await;
    let line = sidecar.line().await;
    let mut dialogue = line.begin(grpc("/test.Streams/Echo")).await;
    let _heard = dialogue.head().await.expect("it is answered");
    let streams = DrainReport {
        connections: 1,
        unanswered: 0,
    };
    assert_eq!(sidecar.stack.finish(patience).await, streams);

    let sidecar = Served::before(upstream.address).await;
    let line = sidecar.line().await;
    let _call = sent(&line, "out").await;
    upstream.until_batches(1).await;
    let cut = sidecar.stack.finish(patience).await;
    assert_eq!(cut.connections, 1);
    assert!(cut.unanswered > 0, "{cut:?}");
}

#[tokio::test]
#[ignore = "slow"]
async fn a_drain_ends_no_dialogue_in_which_the_client_has_said_more_than_it_was_answered() {
    let upstream = Upstream::answering().await;
    let sidecar = Served::before(upstream.address).await;
    let line = sidecar.line().await;
    let begun = async |path, says: Bytes| {
        let mut call = line.begin(grpc(path)).await;
        call.write(says, false);
        let (_, mut stream) = call.head().await.expect("it is answered");
        let heard = more(&mut stream).await.expect("no reset");
        assert!(heard.is_some(), "{path}");
        (call, stream)
    };
    let (one, two) = (framed(b"1"), framed(b"2"));
    let (_listens, mut silent) = begun("/test.Streams/SpeakUntilLeft", one.clone()).await;
    // In one upload the client speaks last; in the other it has said everything before its
    // first answer.
    let mut uploads = [
        begun("/test.Streams/Upload", one.clone()).await,
        begun("/test.Streams/Upload", [one, two.clone()].concat().into()).await,
    ];
    uploads[0].0.write(two, false);
    let drain = tokio::spawn(sidecar.stack.finish(WITHIN));
    let end = more(&mut silent).await.expect("it is ended, and not cut");
    assert_eq!(end, None);
    for (call, answer) in &mut uploads {
        call.write(framed(b"3"), true);
        let heard = more(answer).await.expect("no reset");
        assert!(heard.is_some(), "it is answered to its end");
    }
    drop((line, silent, uploads));
    drain.await.expect("no panic");
}

#[tokio::test]
#[ignore = "slow"]
async fn a_sidecar_whose_embedded_group_has_stopped_ends_and_loses_nothing() {
    let policy = served::policy_file(
        served::ANY,
        served::ANY,
        "  embedded: {data_dir: ferry-data}",
    );
    // No file may grow past 256 KiB, which to ferry looks like a full disk.
    let sidecar = Sidecar::within("-f 512", &policy).await;
    let loading = Loading::start(sidecar.address, "full-");
    sidecar.until_said("a Raft group has stopped").await;
    let (status, home) = sidecar.ended().await;
    assert_eq!(status.code(), Some(1));
    let loaded = loading.stop();
    let again = Sidecar::with_policy_again(home, &policy).await;
    let line = Line::open(again.address).await;
    assert_eq!(loaded.missing(&line).await, Vec::<String>::new());
}
