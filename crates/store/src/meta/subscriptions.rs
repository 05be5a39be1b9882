//! The writes and reads of MQTT subscriptions, for `mqtt.rs`. A subscription's key is its client id
//! and path. All subscriptions of one client are in one Raft group.

use bytes::Bytes;
use ferry_base::{
    command::Kind,
    proto::mqtt::{
        DeleteSubscribeRaw, DeleteSubscribeRequest, ListSubscribeReply, SetSubscribeRaw,
        SetSubscribeRequest,
    },
};
use tonic::Status;

use super::{
    Listing, MetaService,
    write::{Write, filled, named},
};
use crate::group::ReadConsistency;

impl Write for SetSubscribeRequest {
    type Raw = SetSubscribeRaw;
    const KIND: Kind = Kind::SetSubscribe;
    const BATCHED: &'static str = "subscriptions";

    fn forms(self) -> (Option<SetSubscribeRaw>, Vec<SetSubscribeRaw>) {
        let Self {
            client_id,
            path,
            subscribe,
            subscriptions,
        } = self;
        let is_single = subscriptions.is_empty()
            || !(client_id.is_empty() && path.is_empty() && subscribe.is_empty());
        let single = SetSubscribeRaw {
            client_id,
            path,
            subscribe,
        };
        (is_single.then_some(single), subscriptions)
    }

    fn of(subscriptions: Vec<SetSubscribeRaw>) -> Self {
        Self {
            subscriptions,
            ..Self::default()
        }
    }

    fn check(raw: &SetSubscribeRaw) -> Result<(), String> {
        named("client_id", &raw.client_id, "client")?;
        named("path", &raw.path, "subscription")?;
        filled("subscribe", &raw.subscribe, "subscription")
    }

    fn key(raw: &SetSubscribeRaw) -> Vec<&[u8]> {
        vec![raw.client_id.as_bytes()]
    }
}

impl Write for DeleteSubscribeRequest {
    type Raw = DeleteSubscribeRaw;
    const KIND: Kind = Kind::DeleteSubscribe;
    const BATCHED: &'static str = "subscriptions";

    fn forms(self) -> (Option<DeleteSubscribeRaw>, Vec<DeleteSubscribeRaw>) {
        let Self {
            client_id,
            path,
            subscriptions,
        } = self;
        let is_single = subscriptions.is_empty() || !(client_id.is_empty() && path.is_empty());
        let single = DeleteSubscribeRaw { client_id, path };
        (is_single.then_some(single), subscriptions)
    }

    fn of(subscriptions: Vec<DeleteSubscribeRaw>) -> Self {
        Self {
            subscriptions,
            ..Self::default()
        }
    }

    fn check(raw: &DeleteSubscribeRaw) -> Result<(), String> {
        named("client_id", &raw.client_id, "client")?;
        named("path", &raw.path, "subscription")
    }

    fn key(raw: &DeleteSubscribeRaw) -> Vec<&[u8]> {
        vec![raw.client_id.as_bytes()]
    }
}

/// Streams every subscription of every client.
pub(super) async fn list(
    service: &MetaService,
    consistency: ReadConsistency,
) -> Result<Listing<ListSubscribeReply>, Status> {
    service
        .list(consistency, |view, show| {
            view.subscriptions(|subscribe| {
                let subscribe = Bytes::copy_from_slice(subscribe);
                show(ListSubscribeReply { subscribe })
            })
        })
        .await
}
