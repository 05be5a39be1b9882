//! Tests when ferry attributes UNIMPLEMENTED, PERMISSION_DENIED or UNAUTHENTICATED to the batch
//! method, and when to a single call.

use serde_json::json;
use tonic::Code;

use crate::support::scripted::{
    BY_POSITION, CREATE, GET, Server, echo, has_merged, ids, keys, why_not_merging,
};

#[tokio::test]
async fn a_method_that_has_worked_is_neither_probed_nor_replaced() {
    let server = Server::of_each(
        |id, is_batch| {
            if id == "odd0" {
                Err(Code::Unimplemented)
            } else {
                echo(id, is_batch)
            }
        },
        |_| {},
    )
    .await;
    let ferry = server.behind(&[CREATE, BY_POSITION]).await;
    server.same(&ferry, "Create", &keys("k", 1)).await;
    assert_eq!(
        server.same(&ferry, "Create", &keys("odd", 1)).await,
        keys("odd", 1)
    );
}

#[tokio::test]
async fn a_callers_own_list_method_is_not_probed() {
    let server = Server::of_records(|_, _| Err(Code::Unimplemented)).await;
    let ferry = server
        .behind(&[
            "selector: records.Records/CreateAll, batched_field: ids, apart_by: []",
            BY_POSITION,
        ])
        .await;
    let seen = server
        .same(
            &ferry,
            "CreateAll",
            &[json!({"ids": ["a"]}), json!({"ids": ["b"]})],
        )
        .await;
    assert!(has_merged(&seen) && seen.len() == 1, "{seen:?}");
}

#[tokio::test]
#[ignore = "slow"]
async fn a_role_without_the_batch_method_gets_its_own() {
    for (code, shared) in [
        (Code::PermissionDenied, Code::Unknown),
        (Code::Unauthenticated, Code::Unauthenticated),
    ] {
        let server = Server::of_each(
            move |id, is_batch| if is_batch { Err(code) } else { echo(id, false) },
            |_| {},
        )
        .await;
        let reads = server.behind(&[GET, BY_POSITION]).await;
        assert!(has_merged(&server.same(&reads, "Get", &keys("k", 4)).await));
        let writes = server.behind(&[CREATE, BY_POSITION]).await;
        // A retry of a failed write would go unbatched, so each round has new keys.
        for prefix in ["a", "b"] {
            let answers = server.ask(writes.address, "Create", &keys(prefix, 4)).await;
            assert_eq!(
                (answers, server.take_seen().len()),
                (vec![Err(shared); 4], 1)
            );
        }
        assert!(!has_merged(
            &server.same(&writes, "Create", &keys("k", 4)).await
        ));
    }
}

#[tokio::test]
#[ignore = "slow"]
async fn a_spent_quota_risks_no_write_of_a_denied_role() {
    let answer = |id: &str, is_batch| match is_batch {
        true => Err(Code::PermissionDenied),
        false if id.starts_with("spent") => Err(Code::ResourceExhausted),
        false => echo(id, false),
    };
    let server = Server::of_each(answer, |_| {}).await;
    let ferry = server.behind(&[CREATE, BY_POSITION]).await;
    for prefix in ["a", "b"] {
        server.ask(ferry.address, "Create", &keys(prefix, 4)).await;
    }
    // If ferry mistook the spent quota for overload, it would retry the batch method one second
    // after the denial. Wait until that trial would be due.
    tokio::time::sleep(std::time::Duration::from_millis(1_200)).await;
    server.same(&ferry, "Create", &keys("spent", 20)).await;
    server.same(&ferry, "Create", &keys("k", 4)).await;
}

#[tokio::test]
#[ignore = "slow"]
async fn forbidden_entries_do_not_stop_an_identity_that_was_served() {
    let server = Server::of_each(
        |id, is_batch| {
            if id == "secret0" {
                Err(Code::PermissionDenied)
            } else {
                echo(id, is_batch)
            }
        },
        |_| {},
    )
    .await;
    let ferry = server.behind(&[CREATE, BY_POSITION]).await;
    for _ in 0..3 {
        assert!(has_merged(
            &server.same(&ferry, "Create", &keys("k", 12)).await
        ));
        server
            .ask(ferry.address, "Create", &keys("secret", 2))
            .await;
    }
}

#[tokio::test]
#[ignore = "slow"]
async fn writes_are_not_resent_where_their_batch_method_has_worked() {
    let mut first = Some(json!({"records": keys("k", 4)}));
    let server = Server::of_records(move |_, _| first.take().ok_or(Code::Unimplemented)).await;
    // ferry opens one connection, so all batches use the one on which the
    // batch method has worked.
    let ferry = server
        .behind_upstream("connections: {min: 1}", &[CREATE, BY_POSITION])
        .await;
    server.ask(ferry.address, "Create", &keys("k", 4)).await;
    let seen = server.same(&ferry, "Create", &keys("k", 4)).await;
    assert!(has_merged(&seen));
    assert_eq!(seen.iter().flat_map(ids).count(), 4);
    let seen = server.same(&ferry, "Create", &keys("k", 4)).await;
    assert_eq!(seen.iter().flat_map(ids).count(), 4);
    ferry.until_said("merging is suspended").await;
}

#[tokio::test]
async fn a_stub_costs_one_batch_and_a_trial_under_fixed_batching() {
    let server = Server::of_records(|method, asked| match method {
        "Create" => Ok(asked.clone()),
        _ => Err(Code::Unimplemented),
    })
    .await;
    let ferry = server.behind(&[CREATE, BY_POSITION]).await;
    let answers = server.ask(ferry.address, "Create", &keys("k", 4)).await;
    assert_eq!(answers, vec![Err(Code::Unimplemented); 4]);
    assert_eq!(server.take_seen().iter().flat_map(ids).count(), 4);
    let answers = server.ask(ferry.address, "Create", &keys("k", 4)).await;
    assert_eq!(answers.iter().filter(|answer| answer.is_err()).count(), 1);
    assert!(!has_merged(
        &server.same(&ferry, "Create", &keys("k", 4)).await
    ));
}

#[tokio::test]
#[ignore = "slow"]
async fn a_bad_token_brings_no_advice_on_the_policy() {
    for code in [Code::Unauthenticated, Code::PermissionDenied] {
        for (rule, name) in [(CREATE, "Create"), (GET, "Get")] {
            let server = Server::of_records(move |_, _| Err(code)).await;
            let ferry = server.behind(&[rule, BY_POSITION]).await;
            for prefix in ["a", "b", "c", "d", "e"] {
                let answers = server.ask(ferry.address, name, &keys(prefix, 4)).await;
                assert!(answers.iter().all(Result::is_err), "{answers:?}");
            }
            server.same(&ferry, name, &keys("k", 4)).await;
            let why = why_not_merging(&ferry).await;
            assert!(why.contains("its credentials"), "{why}");
            let said = why + &ferry.said();
            assert!(!said.contains("in the policy"), "{said}");
        }
    }
}
