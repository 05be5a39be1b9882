//! Tests policies for legacy clients of ferry's own store, both from `ferry init` and hand-written.

#[cfg(feature = "store")]
mod barriers;
#[cfg(feature = "store")]
mod pipelines;

use std::{path::Path, process::Output};

use futures_util::future::join_all;
use tokio::process::Command;
use tonic::Code;

use crate::support::{
    admin,
    client::{CREATE, Line, batch_form, grpc, old_form},
    process::Sidecar,
    root,
    upstream::Upstream,
};

const LIFT: &str =
    "    lift: {from: OldCreateSession, fields: {client_id: client_id, session: session}}\n";
const REQUIRE: &str = "    require: [client_id, session]\n";

fn policy(upstream: impl std::fmt::Display, keys: &str) -> String {
    format!(
        "version: 2\nupstream: {{endpoints: [http://{upstream}]}}\nmethods:\n  \
         - selector: {}\n    batched_field: sessions\n    apart_by: []\n{keys}",
        &CREATE[1..]
    )
}

async fn ferry(home: &Path, line: &str) -> Output {
    let mut command = Command::new(env!("CARGO_BIN_EXE_ferry"));
    command.args(line.split(' ')).current_dir(home);
    command.output().await.unwrap()
}

fn said(output: &Output) -> String {
    String::from_utf8([&output.stdout[..], &output.stderr[..]].concat()).unwrap()
}

#[tokio::test]
#[cfg_attr(not(feature = "store"), ignore = "needs the store")]
async fn the_printed_commands_enforce_the_seven_writes() {
    let (store, home) = (Sidecar::start().await, tempfile::tempdir().unwrap());
    let mut line = format!("init --upstream {} --write", store.address);
    while line.starts_with("init") {
        let said = said(&ferry(home.path(), &line).await);
        let (_, next) = said.split_once("Next: ferry ").expect(&said);
        line = next.lines().next().unwrap().to_owned();
    }
    let file = line.strip_prefix("proxy --policy ").expect(&line);
    let file = file.split(' ').next().unwrap();
    let written = std::fs::read_to_string(home.path().join(file)).unwrap();
    assert_eq!(written.matches("selector:").count(), 7, "{written}");
    assert_eq!(written.matches("mode: enforce").count(), 7, "{written}");
    assert!(!written.contains("127.0.0.1:1231"), "{written}");

    let forced = written.replace("max_entries: 500", "max_entries: 50, linger: 4s");
    let sidecar = Sidecar::with_policy(&forced).await;
    let line = Line::open(sidecar.address).await;
    let names = Vec::from_iter((0..50).map(|n| format!("client-{n}")));
    join_all(names.iter().map(|name| line.create(name, b"session"))).await;
    assert_eq!(line.list("").await.len(), 50);
    let batches = admin::metric(sidecar.admin, "ferry_batches_total", "").await;
    assert!((1.0..25.0).contains(&batches), "{batches}");
}

#[tokio::test]
async fn another_server_does_not_get_the_stores_retries() {
    let (other, home) = (Upstream::answering().await, tempfile::tempdir().unwrap());
    let init = format!("init --upstream {}", other.address);
    let named = ferry(home.path(), &format!("{init} --preset cluster")).await;
    assert!(!named.status.success() && said(&named).contains("--preset robustmq"));
    let described = ferry(root(), &format!("{init} --descriptors proto/meta")).await;
    assert!(described.status.success() && !said(&described).contains("retry:"));
}

#[tokio::test]
async fn check_warns_unless_an_empty_field_fails_only_its_call() {
    let home = tempfile::tempdir().unwrap();
    for (keys, passes) in [
        ("", false),
        ("    require: [client_id]\n", false),
        ("    on_error: {atomic: true, bisect: []}\n", false),
        ("    on_error: {atomic: true}\n", true),
        (
            "    on_error: {atomic: true, bisect: [INVALID_ARGUMENT]}\n",
            true,
        ),
        (REQUIRE, true),
    ] {
        let policy = policy("127.0.0.1:1", &[LIFT, keys].concat());
        std::fs::write(home.path().join("policy.yaml"), policy).unwrap();
        let checked = ferry(home.path(), "check --strict").await;
        assert_eq!(checked.status.success(), passes, "{keys}");
        assert_eq!(said(&checked).contains(REQUIRE.trim()), !passes, "{keys}");
    }
}

#[tokio::test]
#[cfg_attr(not(feature = "store"), ignore = "needs the store")]
async fn a_name_that_is_too_long_fails_only_its_call() {
    let store = Sidecar::start().await;
    let keys = [LIFT, REQUIRE, "    window: {max_entries: 2, linger: 10s}\n"].concat();
    let sidecar = Sidecar::with_policy(&policy(store.address, &keys)).await;
    let line = Line::open(sidecar.address).await;
    let long = "a".repeat(65_536);
    let requests = [
        old_form(&long, b"session"),
        old_form("large", long.as_bytes()),
        batch_form(&[(&long, b"session")]),
        old_form(&long[1..], b"session"),
    ];
    let answers = join_all(requests.map(|request| line.ask(grpc(CREATE), request))).await;
    let codes = Vec::from_iter(answers.iter().map(|answer| answer.status().code()));
    assert_eq!(codes, [Code::InvalidArgument, Code::Ok].repeat(2));
    let batches = admin::metric(sidecar.admin, "ferry_batches_total", "full").await;
    assert_eq!(batches, 1.0);
}

#[tokio::test]
async fn the_log_says_once_that_nearly_all_calls_go_unbatched() {
    const WARNING: &str = "CreateSession: nearly all calls go unbatched (unknown_field)";
    let upstream = Upstream::answering().await;
    let sidecar = Sidecar::with_policy(&policy(upstream.address, REQUIRE)).await;
    let line = Line::open(sidecar.address).await;
    let (old, new) = (old_form("a", b"b"), batch_form(&[("a", b"b")]));
    for request in [&old, &old, &old, &new].repeat(40) {
        line.ask(grpc(CREATE), request.clone()).await;
    }
    assert!(!sidecar.said().contains(WARNING));
    for _ in 0..200 {
        line.ask(grpc(CREATE), old.clone()).await;
    }
    sidecar.until_said("lift.from").await;
    assert_eq!(sidecar.said().matches(WARNING).count(), 1);
}

#[tokio::test]
#[ignore = "slow"]
async fn verify_trusts_the_preset_only_at_the_store() {
    let (store, other) = (Sidecar::start().await, Upstream::answering().await);
    for (server, enforced) in [(store.address, 1), (other.address, 0)] {
        let home = tempfile::tempdir().unwrap();
        ferry(home.path(), "init --preset cluster --write").await;
        let samples = home.path().join("samples.jsonl");
        let drafts = std::fs::read_to_string(&samples).unwrap();
        let sessions = drafts.lines().filter(|line| line.contains("CreateSession"));
        std::fs::write(samples, Vec::from_iter(sessions).join("\n")).unwrap();
        let flags = "--allow-writes --write --skip-timing";
        let ran = ferry(home.path(), &format!("verify --upstream {server} {flags}")).await;
        let written = std::fs::read_to_string(home.path().join("policy.yaml")).unwrap();
        assert_eq!(
            written.matches("mode: enforce").count(),
            enforced,
            "{}",
            said(&ran)
        );
    }
}
