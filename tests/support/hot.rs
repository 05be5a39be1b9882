//! Clients and requests with which tests make RobustMQ's frequent writes other than CreateSession.
//! Each request carries one item, as those of RobustMQ's own clients do.

use std::net::SocketAddr;

use ferry_base::proto::{
    meta::{
        DeleteRequest, GetOffsetDataRequest, SaveOffsetData, SaveOffsetDataRequest,
        SaveOffsetDataRequestOffset, SetRequest,
        meta_service_service_client::MetaServiceServiceClient,
    },
    mqtt::{
        DeleteSubscribeRequest, ListSubscribeRequest, SetSubscribeRequest,
        mqtt_service_client::MqttServiceClient,
    },
};
use tonic::transport::Channel;

/// Connects a client to the service for sessions and subscriptions.
pub(crate) async fn mqtt(address: SocketAddr) -> MqttServiceClient<Channel> {
    MqttServiceClient::new(channel(address).await)
}

/// Connects a client to the service for keys, values and offsets.
pub(crate) async fn common(address: SocketAddr) -> MetaServiceServiceClient<Channel> {
    MetaServiceServiceClient::new(channel(address).await)
}

async fn channel(address: SocketAddr) -> Channel {
    let channel = Channel::from_shared(format!("http://{address}"));
    let channel = channel.expect("an address").connect().await;
    channel.expect("it listens")
}

/// Returns a request that sets the subscription of client `n`.
pub(crate) fn subscribe(n: usize) -> SetSubscribeRequest {
    SetSubscribeRequest {
        client_id: format!("c{n}"),
        path: "a/#".into(),
        subscribe: format!("subscription {n}").into(),
        subscriptions: Vec::new(),
    }
}

/// Returns a request that deletes the subscription of client `n`.
pub(crate) fn unsubscribe(n: usize) -> DeleteSubscribeRequest {
    DeleteSubscribeRequest {
        client_id: format!("c{n}"),
        path: "a/#".into(),
        subscriptions: Vec::new(),
    }
}

/// Lists all stored subscriptions, sorted.
pub(crate) async fn subscriptions(mut client: MqttServiceClient<Channel>) -> Vec<String> {
    let stream = client.list_subscribe(ListSubscribeRequest {}).await;
    let mut stream = stream.expect("a listing").into_inner();
    let mut all = Vec::new();
    while let Some(reply) = stream.message().await.expect("a subscription") {
        all.push(String::from_utf8(reply.subscribe.to_vec()).expect("text"));
    }
    all.sort_unstable();
    all
}

/// Returns the list that [`subscriptions`] should give if exactly `clients` are subscribed.
pub(crate) fn subscriptions_of(clients: impl Iterator<Item = usize>) -> Vec<String> {
    let mut all: Vec<_> = clients.map(|n| format!("subscription {n}")).collect();
    all.sort_unstable();
    all
}

/// Returns a request that sets the value of key `n`.
pub(crate) fn set(n: usize) -> SetRequest {
    SetRequest {
        key: format!("k/{n:03}"),
        value: format!("value {n:03}"),
        entries: Vec::new(),
    }
}

/// Returns a request that deletes key `n`.
pub(crate) fn delete(n: usize) -> DeleteRequest {
    DeleteRequest {
        key: format!("k/{n:03}"),
        entries: Vec::new(),
    }
}

/// Returns a request that saves an offset of `shard`. If `expected` is given, the write applies
/// only if the stored offset equals it.
pub(crate) fn offset(shard: &str, offset: u64, expected: Option<u64>) -> SaveOffsetDataRequest {
    let record = SaveOffsetDataRequestOffset {
        shard_name: shard.into(),
        offset,
        expected_offset: expected,
        ..SaveOffsetDataRequestOffset::default()
    };
    SaveOffsetDataRequest {
        offsets: vec![SaveOffsetData {
            group: "g".into(),
            offsets: vec![record],
            tenant: "t".into(),
        }],
    }
}

/// Returns a request that reads all offsets saved through [`offset`].
pub(crate) fn offsets() -> GetOffsetDataRequest {
    GetOffsetDataRequest {
        tenant: "t".into(),
        group: "g".into(),
    }
}
