//! Tests that calls which never merge skip the windows, unless a batch of one gives them something,
//! such as retries.

use crate::support::{
    admin,
    client::{CREATE, Line, acknowledged, batch_form, with},
    served::Served,
    until,
    upstream::Upstream,
};

/// Sends a burst in which each call has its own token, and then one more call. Returns how many
/// calls have skipped the windows so far.
async fn skipped_after_a_burst(served: &Served, line: &Line) -> f64 {
    for size in [64, 1] {
        let mut calls = Vec::new();
        for n in 0..size {
            let token = n.to_string();
            let metadata = [("authorization", &*token), ("x-request-id", "own")];
            let body = batch_form(&[(&token, b"session")]);
            calls.push(line.send(with(CREATE, &metadata), body).await);
        }
        for call in calls {
            acknowledged(call).await;
        }
    }
    admin::metric(served.admin(), "ferry_entries_alone_total", "unmerged").await
}

#[tokio::test]
async fn calls_with_a_token_each_are_forwarded_as_they_came() {
    let upstream = Upstream::answering().await;
    let served = Served::before(upstream.address).await;
    let line = served.line().await;
    let has_skipped = async || skipped_after_a_burst(&served, &line).await > 0.0;
    until("a call skips the windows", has_skipped).await;
    // The caller's id reaches the upstream. A batch of one would carry it too.
    let mut seen = upstream.batches().into_iter();
    assert!(seen.any(|call| call.headers.contains_key("x-request-id")));
}

#[tokio::test]
#[ignore = "slow"]
async fn calls_of_a_method_with_retries_stay_batches_of_one() {
    let upstream = Upstream::answering().await;
    let retries = "on_error: {retry: {on: [UNAVAILABLE], idempotent: true}}\n    queue:";
    let served = Served::before_with(upstream.address, "queue:", retries).await;
    let line = served.line().await;
    for _ in 0..5 {
        assert_eq!(skipped_after_a_burst(&served, &line).await, 0.0);
    }
}

#[tokio::test]
#[ignore = "slow"]
async fn the_plan_advises_a_linger_for_a_quota_but_not_for_metadata_that_differs() {
    use crate::support::{
        admin,
        client::{CREATE, old_form, with},
        served::Served,
        upstream::Upstream,
    };

    for (is_refused, cause) in [(true, "quota"), (false, "authorization")] {
        let upstream = Upstream::answering().await;
        let served = Served::before(upstream.address).await;
        let line = served.line().await;
        for n in 0..40 {
            let token = if is_refused {
                upstream.refuse(tonic::Status::resource_exhausted("too many requests"));
                "one".to_owned()
            } else {
                n.to_string()
            };
            line.ask(
                with(CREATE, &[("authorization", &token)]),
                old_form("client", b"s"),
            )
            .await;
        }
        let (_, plan) = admin::fetch(served.admin(), "/plan?format=text")
            .await
            .unwrap();
        let why = plan
            .lines()
            .find(|line| line.starts_with("  merging"))
            .unwrap();
        assert!(why.contains(cause), "{why}");
        assert_eq!(why.contains("linger"), is_refused, "{why}");
    }
}
