//! Tests how a node handles write ids that are malformed, or come from a wrong clock.

use ferry_base::proto::meta::{
    GetRequest, SetRequest, meta_service_service_client::MetaServiceServiceClient,
};
use tonic::{Request, transport::Channel};

use crate::support::{
    hot::{common, set},
    nodes::Nodes,
    until,
};

type Client = MetaServiceServiceClient<Channel>;

async fn write(client: &Client, id: &str, value: &str) {
    let mut request = Request::new(SetRequest {
        value: value.into(),
        ..set(0)
    });
    request
        .metadata_mut()
        .insert("ferry-write-id", id.parse().unwrap());
    client.clone().set(request).await.unwrap();
}

/// Whether the node skips a second write with this id.
async fn applies_once(client: &Client, id: &str) -> bool {
    write(client, id, "first").await;
    write(client, id, "second").await;
    let got = client.clone().get(GetRequest { key: set(0).key }).await;
    got.unwrap().into_inner().value != "second"
}

fn future_id(session: u32) -> String {
    format!("{session:x}-f000000000000000-f000000000000001")
}

async fn node() -> (Nodes, Client) {
    let mut nodes = Nodes::new();
    nodes.found(&[1]).await;
    let client = common(nodes.address(1)).await;
    let session = std::cell::Cell::new(0);
    until("the node takes ids", async || {
        session.set(session.get() + 1);
        applies_once(&client, &format!("ffff{}-1-2", session.get())).await
    })
    .await;
    (nodes, client)
}

#[tokio::test]
async fn a_write_from_the_future_applies_once() {
    let (nodes, client) = node().await;
    assert!(applies_once(&client, &future_id(1)).await);
    nodes.until_said(1, "correct the clock").await;
}

#[tokio::test]
#[ignore = "slow"]
async fn sessions_from_the_future_cannot_fill_the_table() {
    let (mut nodes, client) = node().await;
    for session in 0..512 {
        write(&client, &future_id(session), "early").await;
    }
    assert!(!applies_once(&client, &future_id(600)).await);
    nodes.until_said(1, "a write id is ignored").await;
    nodes.kill(1).await;
    nodes.start(1);
    nodes.until_ready(1).await;
    let client = common(nodes.address(1)).await;
    assert!(!applies_once(&client, &future_id(601)).await);
    assert!(applies_once(&client, "abcd-1-2").await);
    assert!(applies_once(&client, &future_id(7)).await);
}

#[tokio::test]
async fn ignored_ids_share_a_warning() {
    let (nodes, client) = node().await;
    for _ in 0..10 {
        assert!(!applies_once(&client, "nonsense").await);
    }
    let warning = "a malformed ferry-write-id is ignored";
    nodes.until_said(1, warning).await;
    assert!(nodes.said(1).matches(warning).count() < 10);
}
