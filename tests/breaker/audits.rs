//! Tests audits, which repeat some batched reads unbatched and compare the answers.

use serde_json::json;

use crate::support::{
    process::Sidecar,
    scripted::{BY_POSITION, GET, Server, has_merged, keys, plan, why_not_merging},
    until,
};

/// Starts ferry in front of `server`, and returns the result of its first audit.
async fn audit(server: &Server, keys_of_method: &str) -> (String, Sidecar) {
    let ferry = server.behind(&[GET, BY_POSITION, keys_of_method]).await;
    server.ask(ferry.address, "Get", &keys("k", 4)).await;
    let mut result = None;
    until("an audit", async || {
        let audits = plan(&ferry).await["audits"].take();
        result = audits
            .as_object()
            .unwrap()
            .iter()
            .find(|it| *it.1 == 1)
            .map(|it| it.0.clone());
        result.is_some()
    })
    .await;
    (result.unwrap(), ferry)
}

#[tokio::test]
#[ignore = "slow"]
async fn a_lasting_difference_opens_the_breaker() {
    let labelled =
        |_: &str, is_batch| Ok(json!({"labels": {"secret": format!("secret {is_batch}")}}));
    let server = Server::of_each(labelled, |_| {}).await;
    for mode in ["enforce", "observe"] {
        let (result, ferry) = audit(&server, &format!("audit: true, mode: {mode}")).await;
        let why = why_not_merging(&ferry).await;
        assert!(why.contains("until ferry gets SIGHUP"), "{why}");
        ferry.until_said("until ferry gets SIGHUP").await;
        assert!(
            result == "different" && why.contains("differ in reply.labels;"),
            "{result}: {why}"
        );
        let seen = server.same(&ferry, "Get", &keys("k", 4)).await;
        // In observe mode, the next audit's own batch may arrive before the last answer.
        assert!(mode == "observe" || !has_merged(&seen));
        assert!(!ferry.said().contains("secret"));
        assert_eq!(
            audit(
                &server,
                &format!("audit: {{ignore: [labels]}}, mode: {mode}")
            )
            .await
            .0,
            "same"
        );
    }
}

#[tokio::test]
async fn concurrent_writes_do_not() {
    let mut version = 0;
    let server = Server::of_each(
        move |_, _| {
            version += 1;
            Ok(json!({"body": version.to_string()}))
        },
        |_| {},
    )
    .await;
    let (result, ferry) = audit(&server, "audit: true").await;
    assert_eq!(
        (&*result, &*why_not_merging(&ferry).await),
        ("inconclusive", "")
    );
}
