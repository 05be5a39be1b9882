//! Tests `policies/robustmq.yaml` against a mock meta service with the real one's quirks: legacy
//! and batching clients both call it, its leader moves, and some sessions stop it permanently.

mod heartbeats;
mod layouts;

use std::net::SocketAddr;

use ferry::internal::StackExt as _;
use ferry_policy::ReloadCause;
use tonic::Code;

use crate::support::{
    client::{CREATE, DELETE, Line, batch_form, grpc, old_form},
    robustmq::{Group, Member, SAVE_OFFSETS, SUBSCRIBE},
    robustmq_values::session,
    served::{ANY, Served},
};

/// Starts ferry with the shipped policy, in front of `members`.
async fn before(members: &[SocketAddr]) -> Served {
    Served::by(&policy(members)).await
}

fn policy(members: &[SocketAddr]) -> String {
    shipped("robustmq", members)
}

fn shipped(name: &str, members: &[SocketAddr]) -> String {
    let path = crate::support::root().join(format!("policies/{name}.yaml"));
    let yaml = std::fs::read_to_string(path).expect("the policy is shipped");
    let members: Vec<_> = members.iter().map(|at| format!("http://{at}")).collect();
    let mut served = yaml.clone();
    for (from, to) in [
        ("http://127.0.0.1:1228", members.join(", ")),
        ("127.0.0.1:1229\n\n", format!("{ANY}\n\n")),
        ("attempts: 16", "attempts: 3".to_owned()),
        // A test machine that stalls for seconds must not cause shedding.
        ("max_wait: 5s,", "max_wait: 50s,".to_owned()),
        ("{address: 127.0.0.1:9901}", format!("{{address: {ANY}}}")),
    ] {
        assert_eq!(served.matches(from).count(), 1, "{from}");
        served = served.replace(from, &to);
    }
    served
}

async fn created(line: &Line, prefix: &str) {
    let (old, new) = (format!("{prefix}-old"), format!("{prefix}-new"));
    line.create(&old, &session(&old)).await;
    let body = batch_form(&[(&new, &session(&new))]);
    let answer = line.ask(grpc(CREATE), body).await;
    assert_eq!(answer.status().code(), Code::Ok, "{}", answer.status());
}

#[tokio::test]
async fn both_generations_of_clients_are_served_and_share_batches() {
    let member = Member::leading().await;
    let served = before(&[member.address]).await;
    let line = served.line().await;
    let mut calls = Vec::new();
    for n in 0..50 {
        let (old, new) = (format!("old-{n}"), format!("new-{n}"));
        calls.push(
            line.send(grpc(CREATE), old_form(&old, &session(&old)))
                .await,
        );
        calls.push(
            line.send(grpc(CREATE), batch_form(&[(&new, &session(&new))]))
                .await,
        );
    }
    for call in calls {
        let answer = call.answer().await.expect("an answer, not a reset");
        assert_eq!(answer.status().code(), Code::Ok, "{}", answer.status());
    }
    let applied = member.applied();
    assert_eq!(applied.iter().flatten().count(), 100);
    let mixed = |batch: &Vec<String>| {
        ["old", "new"]
            .iter()
            .all(|kind| batch.iter().any(|id| id.starts_with(kind)))
    };
    assert!(applied.iter().any(mixed), "{applied:?}");
}

#[tokio::test]
async fn a_leader_that_moves_is_followed_inside_and_its_address_never_told() {
    let (one, two) = (Member::leading().await, Member::leading().await);
    one.follows(&two.address.to_string());
    let served = before(&[one.address, two.address]).await;
    let line = served.line().await;
    created(&line, "first").await;
    assert_eq!(one.applied().len(), 0);
    one.leads();
    two.follows(&one.address.to_string());
    // A forwarded delete is the first call to reach the former leader. It may have been partly
    // applied, so ferry does not resend it to the new leader.
    let asked = one.calls();
    assert_eq!(line.delete("first-old").await.code(), Code::Unknown);
    let deleted = line.delete("first-old").await;
    assert_eq!(deleted.code(), Code::Ok, "{deleted}");
    assert_eq!(one.calls(), asked + 1);
    created(&line, "second").await;
    assert_eq!(one.applied().iter().flatten().count(), 2);
    assert_eq!(two.applied().iter().flatten().count(), 2);
    for nowhere in ["", "192.0.2.1:1228"] {
        one.follows(nowhere);
        two.follows(nowhere);
        for (path, body, code) in [
            (CREATE, old_form("x", &session("x")), Code::Unavailable),
            (DELETE, old_form("x", b"s"), Code::Unknown),
        ] {
            let answer = line.ask(grpc(path), body).await;
            let status = answer.status();
            assert_eq!(status.code(), code, "{status}");
            let text = status.message();
            assert!(
                !text.contains("forward") && !text.contains("1228"),
                "{text}"
            );
        }
    }
}

#[tokio::test]
async fn a_leader_that_is_known_is_still_known_after_a_reload_that_makes_new_connections() {
    let (follows, leads) = (Member::leading().await, Member::leading().await);
    follows.follows(&leads.address.to_string());
    let home = tempfile::tempdir().expect("a temporary directory can be made");
    let file = home.path().join("policy.yaml");
    let yaml = policy(&[follows.address, leads.address]);
    std::fs::write(&file, &yaml).expect("it is writable");
    let served = Served::of_file(&file).await;
    let line = served.line().await;
    created(&line, "first").await;
    let asked = follows.calls();

    let key = "  connections: {";
    assert_eq!(yaml.matches(key).count(), 1);
    let changed = yaml.replace(key, &format!("{key}max: 9, "));
    std::fs::write(&file, changed).expect("it is writable");
    let reload = served.stack.reload(ReloadCause::Request).await;
    assert!(reload.expect("a sidecar has a policy").accepted);
    let deleted = line.delete("first-old").await;
    assert_eq!(deleted.code(), Code::Ok, "{deleted}");
    assert_eq!(follows.calls(), asked);
}

#[tokio::test]
async fn a_session_that_ends_the_service_is_sent_once_and_never_bisected() {
    let member = Member::leading().await;
    let unchecked = policy(&[member.address]).replace("validate: robustmq-v0.3.4", "validate: off");
    let served = Served::by(&unchecked).await;
    let line = served.line().await;
    created(&line, "before").await;
    let asked = member.calls();
    let poison = batch_form(&[("a", &session("a")), ("poison", b"s"), ("b", &session("b"))]);
    let answer = line.ask(grpc(CREATE), poison).await;
    assert_eq!(answer.status().code(), Code::Internal);
    assert_eq!(member.calls(), asked + 1, "neither halved nor tried again");
    assert_eq!(member.applied().iter().flatten().count(), 2);
}

#[tokio::test]
async fn each_of_the_three_groups_is_written_at_its_own_leader() {
    let members = [
        Member::leading().await,
        Member::leading().await,
        Member::leading().await,
    ];
    for (leader, group) in [Group::Metadata, Group::Offset, Group::Data]
        .into_iter()
        .enumerate()
    {
        for step in [1, 2] {
            members[(leader + step) % 3].follows_in(group, &members[leader]);
        }
    }
    let served = before(&members.each_ref().map(|member| member.address)).await;
    let line = served.line().await;
    let calls = || members.iter().map(Member::calls).sum::<usize>();
    let mut sent = 0;
    for round in 0..5 {
        sent = calls();
        created(&line, &format!("round-{round}")).await;
        let valid = layouts::subscribe(&crate::support::robustmq_values::subscription("c"));
        for (path, body) in [(SUBSCRIBE, valid), (SAVE_OFFSETS, batch_form(&[]))] {
            let status = line.ask(grpc(path), body).await.status();
            assert_eq!(status.code(), Code::Ok, "{status}");
        }
    }
    assert_eq!(calls() - sent, 4, "no call is redirected any more");
    assert_eq!(members[2].applied().len(), 10);
}

#[tokio::test]
async fn what_the_service_would_refuse_a_whole_batch_for_is_refused_at_the_door() {
    let member = Member::leading().await;
    let served = before(&[member.address]).await;
    let line = served.line().await;
    for body in [
        old_form("", &session("")),
        old_form("x", b""),
        batch_form(&[("x", &session("x")), ("", &session(""))]),
        batch_form(&[]),
    ] {
        let answer = line.ask(grpc(CREATE), body).await;
        assert_eq!(answer.status().code(), Code::InvalidArgument);
    }
    assert_eq!(member.calls(), 0);
    created(&line, "good").await;
}
