//! Tests that the log reports how a reload has changed the rules, and that `POST /mode` takes a
//! short name.

use crate::support::{admin, policies, process::Sidecar, until, upstream::Upstream};

/// Returns a policy that has a rule for equal reads for each of `rules`, which are selectors with
/// their modes, followed by `more`.
fn policy(upstream: &Upstream, rules: &[(&str, &str)], more: &str) -> String {
    let rule = |(selector, mode): &(&str, &str)| {
        format!("{{selector: {selector}, mode: {mode}, read: true}}")
    };
    policies::newest(&format!(
        "upstream: {{endpoints: [http://{}]}}\nmethods: [{}]\n{more}",
        upstream.address,
        Vec::from_iter(rules.iter().map(rule)).join(", ")
    ))
}

#[tokio::test]
async fn a_reload_logs_each_changed_rule_and_no_other() {
    let upstream = Upstream::answering().await;
    let kept = ("s.S/Kept", "observe");
    let before = [kept, ("s.S/Gone", "off"), ("s.S/Get", "observe")];
    let before = policy(&upstream, &before, "limited: [s.S/Old]");
    let sidecar = Sidecar::with_variables(&before, &[("FERRY_LOG", "info")]).await;
    let after = [kept, ("s.S/New", "observe"), ("s.S/Get", "enforce")];
    let after = policy(&upstream, &after, "limited: [s.S/Move]");
    std::fs::write(sidecar.policy(), after).unwrap();
    for _ in 0..2 {
        assert_eq!(admin::post(sidecar.admin, "/reload", "").await.0, 200);
    }
    until("both reloads are logged", async || {
        sidecar.said().matches("was reloaded").count() >= 2
    })
    .await;
    let said = sidecar.said();
    for change in [
        "s.S/New: rule added, in mode observe",
        "s.S/Gone: rule removed",
        "s.S/Get: mode changed from observe to enforce",
        "s.S/Move: now limited",
        "s.S/Old: no longer limited",
    ] {
        assert_eq!(said.matches(change).count(), 1, "{change}: {said}");
    }
    assert!(!said.contains("Kept: rule") && !said.contains("Kept: mode"));
}

#[tokio::test]
async fn a_mode_is_set_by_a_short_name_unless_that_is_ambiguous() {
    let upstream = Upstream::answering().await;
    let rules = ["s.S/Get", "s.T/Get", "s.S/GetAll"].map(|selector| (selector, "enforce"));
    let sidecar = Sidecar::with_policy(&policy(&upstream, &rules, "limited: [s.S/GetAll]")).await;
    for (body, status, words) in [
        ("GetAll off", 200, "s.S/GetAll: mode off"),
        ("GetAll observe", 200, "still wait for the limit"),
        ("Get off", 422, "must name its service: s.S/Get or s.T/Get"),
        ("All off", 422, "must be one of the policy's"),
        ("s.T/Get off", 200, "s.T/Get: mode off"),
    ] {
        let answer = admin::post(sidecar.admin, "/mode", body).await;
        assert!(answer.0 == status && answer.1.contains(words), "{answer:?}");
    }
    let (_, plan) = admin::fetch(sidecar.admin, "/plan").await.unwrap();
    assert!(plan.contains("s.S/Get: merging equal calls"), "{plan}");
}
