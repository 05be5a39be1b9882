//! Tests what a node shows an operator, and the addresses that the operator's commands accept.

use std::process::Output;

use futures_util::{TryStreamExt as _, stream};
use tokio::process::Command;
use tonic::{Code, codec::CompressionEncoding, transport::Endpoint};

use crate::support::{admin, nodes::Nodes, soon, until};

async fn ferry(nodes: &Nodes, line: &str) -> Output {
    let run = Command::new(env!("CARGO_BIN_EXE_ferry"))
        .args(line.split(' '))
        .current_dir(nodes.home())
        .output();
    soon(line, run).await.expect("cargo built the binary")
}

#[tokio::test]
#[ignore = "slow"]
async fn every_node_logs_a_new_leader_and_exports_its_role() {
    let nodes = Nodes::three().await;
    let [next, _] = Nodes::other_than(nodes.leader(1).await);
    nodes.change(1, "transfer", next).await;
    for node in 1..=3 {
        nodes
            .until_said(node, &format!("leader: node {next}"))
            .await;
        let gauge =
            async |name: &str, label: &str| admin::metric(nodes.admin(node), name, label).await;
        until("the gauges agree with the status", async || {
            let leader = nodes.leader(node).await;
            let role = if node == leader { "leader" } else { "follower" };
            gauge("ferry_raft_role", &format!("role=\"{role}\"")).await == 1.0
                && gauge("ferry_raft_role", "").await == 1.0
                && gauge("ferry_raft_leader", "").await == leader as f64
        })
        .await;
    }
}

#[tokio::test]
async fn commands_take_urls_and_name_the_port_that_they_need() {
    let mut nodes = Nodes::new();
    nodes.found(&[1]).await;
    let (client, peer, admin) = (nodes.address(1), nodes.peer(1), nodes.admin(1));
    for line in [
        format!("cluster status --node http://{peer}"),
        format!("snapshot save --admin http://{admin}/ --to backup"),
        format!("probe --admin http://{admin}"),
    ] {
        Nodes::done(&ferry(&nodes, &line).await);
    }
    let add = format!("cluster --node {peer} add");
    for (command, wrong_ports, needed) in [
        ("cluster status --node", [client, admin], "peer address"),
        (add.as_str(), [client, admin], "peer address"),
        (
            "snapshot save --to none --admin",
            [client, peer],
            "admin address",
        ),
        ("probe --admin", [client, peer], "admin address"),
    ] {
        for wrong in wrong_ports {
            let output = ferry(&nodes, &format!("{command} http://{wrong}")).await;
            let said = String::from_utf8_lossy(&output.stderr);
            assert_eq!(output.status.code(), Some(1), "{command}: {said}");
            assert!(
                said.contains(&wrong.to_string()) && said.contains(needed),
                "{command}: {said}"
            );
        }
    }
}

#[tokio::test]
async fn reflection_lists_health_takes_gzip_and_outlasts_an_unknown_symbol() {
    use tonic_reflection::pb::v1alpha::{
        ServerReflectionRequest, server_reflection_client::ServerReflectionClient,
        server_reflection_request::MessageRequest, server_reflection_response::MessageResponse,
    };
    const HEALTH: &str = "grpc.health.v1.Health";

    let mut nodes = Nodes::new();
    nodes.found(&[1]).await;
    let url = format!("http://{}", nodes.address(1));
    let channel = Endpoint::from_shared(url.clone()).unwrap().connect_lazy();
    let mut client =
        ServerReflectionClient::new(channel).send_compressed(CompressionEncoding::Gzip);
    let requests = [
        MessageRequest::FileContainingSymbol("absent.Service".into()),
        MessageRequest::ListServices(String::new()),
        MessageRequest::FileContainingSymbol(HEALTH.into()),
    ]
    .map(|request| ServerReflectionRequest {
        host: String::new(),
        message_request: Some(request),
    });
    let call = client.server_reflection_info(stream::iter(requests)).await;
    let responses = call
        .unwrap()
        .into_inner()
        .map_ok(|response| response.message_response.unwrap());
    let responses: Vec<_> = soon("it ends", responses.try_collect()).await.unwrap();
    let [
        MessageResponse::ErrorResponse(error),
        MessageResponse::ListServicesResponse(listed),
        MessageResponse::FileDescriptorResponse(_),
    ] = &responses[..]
    else {
        panic!("{responses:?}");
    };
    assert_eq!(error.error_code, Code::NotFound as i32);
    assert!(listed.service.iter().any(|service| service.name == HEALTH));

    // init asks in v1, and still recognises the store.
    let policy = Nodes::done(&ferry(&nodes, &format!("init --upstream {url}")).await);
    assert_eq!(policy.matches("- selector:").count(), 7, "{policy}");
    assert!(policy.contains("from: OldCreateSession"), "{policy}");
}

#[tokio::test]
#[ignore = "slow"]
async fn leadership_is_not_offered_to_a_node_that_has_just_stopped() {
    let mut nodes = Nodes::three().await;
    let leader = nodes.leader(1).await;
    let [stopped, _] = Nodes::other_than(leader);
    nodes.until_level(&[1, 2, 3]).await;
    nodes.kill(stopped).await;
    let refused = nodes
        .cluster(leader, &["transfer", &stopped.to_string()])
        .await;
    let said = String::from_utf8_lossy(&refused.stderr);
    assert!(said.contains("was not heard from"), "{said}");
}
