//! Tests that unknown headers do not prevent batching, and that ferry names the headers which keep
//! calls apart.

use crate::support::{
    admin,
    client::{CREATE, Line, acknowledged, batch_form, with},
    process::Sidecar,
    root,
    served::{ANY, Served, one_at_a_time, policy_file},
    until,
    upstream::Upstream,
};

const RULES: &str = "metadata: {ignore: [], other: alone, call_ids: [x-request-id]}";

#[tokio::test]
async fn calls_with_equal_unknown_headers_share_a_batch_and_others_never_do() {
    let upstream = Upstream::holding().await;
    let served = Served::before_with(upstream.address, RULES, "").await;
    let line = served.line().await;
    let mut calls = Vec::new();
    for (client, version) in [("first", "1"), ("a", "1"), ("b", "2"), ("c", "1")] {
        let request = with(CREATE, &[("x-version", version)]);
        calls.push(line.send(request, batch_form(&[(client, b"s")])).await);
        upstream.until_batches(1).await;
    }
    served.until_queued(3).await;
    upstream.answer_all();
    for call in calls {
        acknowledged(call).await;
    }
    let batches = upstream.batches().into_iter().skip(1);
    let batches =
        batches.map(|it| format!("{:?} {}", it.headers["x-version"], it.clients.join(",")));
    let mut batches: Vec<_> = batches.collect();
    batches.sort();
    assert_eq!(batches, ["\"1\" a,c", "\"2\" b"]);
}

#[test]
fn no_shipped_policy_keeps_calls_with_equal_headers_apart() {
    for folder in ["policies", "policies/recipes"] {
        for file in std::fs::read_dir(root().join(folder)).unwrap() {
            let path = file.unwrap().path();
            if path.extension().is_some_and(|it| it == "yaml") {
                let text = std::fs::read_to_string(&path).unwrap();
                let policy: serde_json::Value = serde_yaml::from_str(&text).unwrap();
                assert_ne!(policy["metadata"]["other"], "alone", "{}", path.display());
            }
        }
    }
}

#[tokio::test]
#[ignore = "slow"]
async fn the_log_and_the_plan_name_every_key_that_keeps_calls_apart_and_no_value() {
    for rules in [RULES, ""] {
        let upstream = Upstream::answering().await;
        let policy = policy_file(ANY, ANY, &one_at_a_time(upstream.address));
        let sidecar = Sidecar::with_policy(&policy.replace(RULES, rules)).await;
        let line = Line::open(sidecar.address).await;
        for n in 0..40 {
            let value = format!("secret-{n}");
            let request = with(CREATE, &[("x-one", &value), ("x-two", &value)]);
            acknowledged(line.send(request, batch_form(&[("c", b"s")])).await).await;
        }
        let (_, plan) = admin::fetch(sidecar.admin, "/plan?format=text")
            .await
            .unwrap();
        until("both are logged", async || {
            sidecar.said().contains("apart: x-two")
        })
        .await;
        for key in ["x-one", "x-two"] {
            // Under `other: alone`, such a header may be an idempotency key.
            assert!(plan.contains(key), "{plan}");
            assert_eq!(
                plan.contains(&format!("metadata: {{ignore: [{key}]}}")),
                rules.is_empty(),
                "{plan}"
            );
            assert_eq!(sidecar.said().matches(&format!("apart: {key}")).count(), 1);
        }
        assert!(!(plan + &sidecar.said()).contains("secret"));
    }
}
