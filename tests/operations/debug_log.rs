//! Tests that the debug log has each decision about a call, and that one search finds them all.

use std::time::Duration;

use ferry_wire::frame::framed;
use tonic::{Code, Status};

use crate::support::{
    admin,
    client::{CREATE, Call, Line, acknowledged, old_form, with},
    process::Sidecar,
    served::{ANY, one_at_a_time, policy_file},
    until,
    upstream::Upstream,
};

struct Logged {
    sidecar: Sidecar,
    line: Line,
}

impl Logged {
    async fn start(upstream: &Upstream, change: fn(String) -> String) -> Self {
        let policy = change(policy_file(ANY, ANY, &one_at_a_time(upstream.address)));
        let sidecar = Sidecar::with_policy(&policy).await;
        let (code, _) = admin::post(sidecar.admin, "/log-level", "warn,ferry_proxy=debug").await;
        assert_eq!(code, 200);
        let line = Line::open(sidecar.address).await;
        Self { sidecar, line }
    }

    async fn create(&self, name: &'static str) -> Call {
        let request = with(CREATE, &[("x-request-id", name)]);
        self.line.send(request, old_form(name, b"s")).await
    }

    /// Returns the log lines of the call whose `x-request-id` is `name`. Waits until one of them
    /// contains `last`.
    async fn lines_of(&self, name: &str, last: &str) -> Vec<String> {
        let named = format!("call_id={name:?}");
        self.sidecar.until_said(&named).await;
        let log = self.sidecar.said();
        let first = log.lines().find(|line| line.contains(&named)).unwrap();
        let id = first.split(['=', '}']).nth(1).unwrap();
        let mut lines = Vec::new();
        until("the call's last line is logged", async || {
            let log = self.sidecar.said();
            lines = log
                .lines()
                .filter(|line| line.contains(id))
                .map(str::to_owned)
                .collect();
            lines.iter().any(|line| line.contains(last))
        })
        .await;
        lines
    }

    async fn expect(&self, name: &str, expected: &[&str]) {
        let mut lines = self.lines_of(name, expected.last().unwrap()).await;
        lines.retain(|line| line.contains("DEBUG"));
        assert_eq!(lines.len(), expected.len(), "{lines:#?}");
        for (line, words) in lines.iter().zip(expected) {
            assert!(line.contains(words), "{words}: {lines:#?}");
        }
    }

    async fn until_queued(&self, entries: f64) {
        let name = ferry_base::telemetry::names::QUEUED_ENTRIES;
        until("calls wait", async || {
            admin::metric(self.sidecar.admin, name, "").await == entries
        })
        .await;
    }
}

const BATCHED: &str = r#"route="batch""#;
const SENT: &str = r#"reason="only address""#;

#[tokio::test]
async fn each_call_of_a_batch_has_its_lines() {
    let upstream = Upstream::holding().await;
    let logged = Logged::start(&upstream, |policy| policy).await;
    let first = logged.create("first").await;
    upstream.until_batches(1).await;
    let calls = [first, logged.create("a").await, logged.create("b").await];
    logged.until_queued(2.0).await;
    upstream.answer_all();
    for call in calls {
        acknowledged(call).await;
    }
    for (name, sealed) in [
        ("first", "calls=1 closed_by="),
        ("a", "calls=2 closed_by="),
        ("b", "calls=2 closed_by="),
    ] {
        logged.expect(name, &[BATCHED, sealed, SENT]).await;
    }
}

#[tokio::test]
async fn a_call_outside_batches_has_its_reason() {
    let upstream = Upstream::answering().await;
    let logged = Logged::start(&upstream, |policy| policy).await;
    let other = with("/test.Streams/Sum", &[("x-request-id", "other")]);
    logged.line.ask(other, framed(b"1")).await;
    logged.expect("other", &[r#"route="forward""#, SENT]).await;
    let apart = with(CREATE, &[("x-request-id", "apart"), ("x-tenant", "a")]);
    logged.line.ask(apart, old_form("apart", b"s")).await;
    logged
        .expect(
            "apart",
            &[
                r#"route="unbatched" reason="metadata" key="x-tenant""#,
                SENT,
            ],
        )
        .await;
}

#[tokio::test]
#[ignore = "slow"]
async fn a_shed_call_has_its_reason() {
    let upstream = Upstream::holding().await;
    let logged = Logged::start(&upstream, |policy| {
        policy.replace("max_wait: 50s", "max_wait: 2s")
    })
    .await;
    let _first = logged.create("first").await;
    upstream.until_batches(1).await;
    let _late = logged.create("late").await;
    logged
        .expect("late", &[BATCHED, "shed a call reason="])
        .await;
}

#[tokio::test]
async fn a_suspension_and_its_calls_are_logged() {
    let upstream = Upstream::answering().await;
    for _ in 0..4 {
        upstream.refuse(Status::already_exists("one of them"));
    }
    let in_pairs = |policy: String| {
        policy.replace(
            "    queue: ",
            "    window: {max_entries: 2, linger: 10s}\n    queue: ",
        )
    };
    let logged = Logged::start(&upstream, in_pairs).await;
    for (one, other) in [("a", "b"), ("c", "d"), ("e", "f")] {
        for call in [logged.create(one).await, logged.create(other).await] {
            assert_eq!(call.answer().await.unwrap().status().code(), Code::Unknown);
        }
    }
    let suspended = r#"scope="partition" cause="conflict""#;
    let (failed, text) = ("recovery=Conflict", r#"ALREADY_EXISTS "one of them""#);
    let withheld = r#"a shared batch failed code=AlreadyExists text="one of them""#;
    let given = "the upstream failed a call code=Unknown";
    let lines = [
        BATCHED, "calls=2", SENT, failed, suspended, text, withheld, given,
    ];
    logged.expect("f", &lines).await;
    let again = with(CREATE, &[("x-request-id", "again")]);
    logged.line.ask(again, old_form("f", b"s")).await;
    let unbatched = r#"reason="suspended" cause="conflict""#;
    let (failed, text) = ("recovery=Answer", r#"text="one of them""#);
    logged
        .expect(
            "again",
            &[BATCHED, "calls=1", unbatched, SENT, failed, text],
        )
        .await;
}

/// Checks that ferry logs two dropped calls while the upstream holds its replies: one that is
/// cancelled, and one that expires. `waiting_for` is what the log must say they waited for.
/// `change` edits the policy.
async fn expect_drops(change: fn(String) -> String, waiting_for: &str) {
    let upstream = Upstream::holding().await;
    let logged = Logged::start(&upstream, change).await;
    let dropped =
        |reason: &str| format!("dropped a call reason={reason:?} waiting_for={waiting_for:?}");
    let _first = logged.create("first").await;
    upstream.until_batches(1).await;

    let leaver = logged.create("leaver").await;
    logged.lines_of("leaver", "routed a call").await;
    leaver.reset();
    logged.lines_of("leaver", &dropped("its caller left")).await;

    let hasty = with(
        CREATE,
        &[("x-request-id", "hasty"), ("grpc-timeout", "300m")],
    );
    let hasty = logged.line.send(hasty, old_form("hasty", b"s")).await;
    if waiting_for == "upstream" {
        // Once a call is forwarded, its client and its server enforce the deadline.
        logged.lines_of("hasty", SENT).await;
        tokio::time::sleep(Duration::from_millis(300)).await;
        hasty.reset();
    }
    logged
        .lines_of("hasty", &dropped("its deadline passed"))
        .await;
    assert_eq!(logged.sidecar.said().matches("dropped a call").count(), 2);
}

#[tokio::test]
async fn a_dropped_batched_call_is_logged() {
    expect_drops(|policy| policy, "batch").await;
}

#[tokio::test]
async fn a_dropped_forwarded_call_is_logged() {
    expect_drops(|policy| policy + "    mode: off\n", "upstream").await;
}

#[tokio::test]
async fn a_dropped_limited_call_is_logged() {
    let limited = |policy| format!("{policy}    mode: off\nlimited: [{}]\n", &CREATE[1..]);
    expect_drops(limited, "permit").await;
}

#[tokio::test]
async fn a_call_dropped_before_its_message_is_logged() {
    let upstream = Upstream::answering().await;
    let logged = Logged::start(&upstream, |policy| policy).await;
    let unfinished = logged.line.begin(with(CREATE, &[])).await;
    // It shares the connection, so its answer shows that the first call has arrived.
    acknowledged(logged.create("marker").await).await;
    unfinished.reset();
    let dropped = r#"reason="its caller left" waiting_for="request""#;
    logged.sidecar.until_said(dropped).await;
}
