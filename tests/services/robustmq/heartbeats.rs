//! Tests `upstream.broadcast`: a broker's heartbeat must reach the metadata leader, whichever
//! member that is.

use std::path::Path;

use ferry_base::proto::meta::HeartbeatRequest;
use ferry_policy::Policy;
use tonic::Code;

use super::{before, policy, shipped};
use crate::support::{
    client::{Answer, Line, frame, grpc, messages, with},
    ports::Kept,
    robustmq::{Group, HEARTBEAT, Member},
    served::Served,
    until,
};

async fn beat(line: &Line) -> Answer {
    line.ask(grpc(HEARTBEAT), frame(&HeartbeatRequest { node_id: 4 }))
        .await
}

#[tokio::test]
async fn a_heartbeat_reaches_the_metadata_leader_wherever_that_is() {
    for name in ["robustmq", "observe"] {
        let members = [
            Member::leading().await,
            Member::leading().await,
            Member::leading().await,
        ];
        let addresses = members.each_ref().map(|member| member.address);
        let served = Served::by(&shipped(name, &addresses)).await;
        let line = served.line().await;
        for (round, leader) in members.iter().enumerate() {
            for member in &members {
                member.follows_in(Group::Metadata, leader);
            }
            leader.leads();
            let answer = beat(&line).await;
            assert_eq!(answer.status().code(), Code::Ok);
            assert_eq!(messages(answer.body), [""]);
            let has_come = async || members.iter().all(|member| member.calls() == round + 1);
            until("every member has it", has_come).await;
            assert_eq!(leader.heartbeats(), 1, "{name}");
        }
    }
}

#[tokio::test]
async fn members_that_are_down_or_frozen_delay_no_heartbeat() {
    let (down, frozen, leader) = (
        Kept::port(),
        Member::leading().await,
        Member::leading().await,
    );
    frozen.freeze();
    let served = before(&[down.address, frozen.address, leader.address]).await;
    let line = served.line().await;
    let patient = with(HEARTBEAT, &[("grpc-timeout", "1H")]);
    let answer = line.ask(patient, frame(&HeartbeatRequest::default())).await;
    assert_eq!((answer.status().code(), leader.heartbeats()), (Code::Ok, 1));
}

#[tokio::test]
async fn a_heartbeat_that_no_member_answers_fails() {
    let (down, frozen) = (Kept::port(), Member::leading().await);
    frozen.freeze();
    let served = before(&[down.address]).await;
    assert_eq!(
        beat(&served.line().await).await.status().code(),
        Code::Unavailable
    );
    let served = before(&[frozen.address]).await;
    let hurried = with(HEARTBEAT, &[("grpc-timeout", "50m")]);
    let answer = served
        .line()
        .await
        .ask(hurried, frame(&HeartbeatRequest::default()))
        .await;
    assert_eq!(answer.status().code(), Code::DeadlineExceeded);
}

#[test]
fn only_a_unary_method_that_is_not_batched_can_be_broadcast() {
    let yaml = policy(&[([127, 0, 0, 1], 1).into()]);
    for (name, told) in [
        ("meta.service.mqtt.MqttService/CreateSession", "is batched"),
        ("meta.service.mqtt.MqttService/ListSession", "streams"),
        (
            "meta.service.mqtt.MqttService/*",
            "must be package.Service/Method",
        ),
    ] {
        let yaml = yaml.replace("broadcast: [", &format!("broadcast: [{name}, "));
        let faults = Policy::load(&yaml, Path::new("p.yaml"))
            .unwrap_err()
            .to_string();
        assert!(faults.contains(told), "{faults}");
    }
}
