//! Completes a batch's reply that lacks its count of successes, so that it is judged by its own release.
//!
//! Either every entry has failed, or the replica does not count. Callers never get the count.

use std::time::Duration;

use bytes::Bytes;
use ferry_layers::wire::{
    WireType, records,
    rules::{Count, Rules},
};
use prost::encoding::{fixed32, fixed64, uint32};
use tokio::time::Instant;

use super::deliver::Delivery;
use crate::upstream::{Omission, Omitted, Origin, RemoteClient};

/// The longest that callers wait for the replica's descriptors. They also keep half of their time.
const MAX_WAIT: Duration = Duration::from_secs(5);

/// The count of successes that the `rules` check, if `reply` lacks it.
pub(super) fn find<'a>(rules: &'a Rules, reply: &[u8]) -> Option<&'a Count> {
    let mut counts = rules.known.counts.iter();
    let count = counts.find(|count| !count.is_of_failures)?;
    let mut fields = records(reply).flatten();
    (!fields.any(|field| field.number == count.at.steps[0].number)).then_some(count)
}

/// Adds that `count` to the `reply` from `origin`, unless the replica cannot be asked.
pub(super) async fn complete(
    reply: &mut Bytes,
    count: &Count,
    delivery: Delivery<'_>,
    (client, origin): (&RemoteClient, Origin),
    deadline: Option<Instant>,
) {
    let calls = &delivery.batch.requests;
    let Some(knowledge) = calls[0].knowledge() else {
        return;
    };
    let number = count.at.steps[0].number;
    let omission = Omission {
        origin: &origin,
        path: &delivery.method.path,
        number,
        is_expected: count.may_be_absent,
    };
    let now = Instant::now();
    let wait = deadline.map_or(MAX_WAIT, |at| {
        MAX_WAIT.min(at.saturating_duration_since(now) / 2)
    });
    let headers = &knowledge.subject.reflection_headers;
    let successes: u32 = match omission.meaning(client, headers, now + wait).await {
        Omitted::Zero => 0,
        Omitted::NotReported => calls.iter().map(|call| call.piece.entries()).sum(),
        Omitted::Unknown => return,
    };
    let mut completed = reply.to_vec();
    match count.at.value.wire() {
        WireType::Fixed32 => fixed32::encode(number, &successes, &mut completed),
        WireType::Fixed64 => fixed64::encode(number, &successes.into(), &mut completed),
        _ => uint32::encode(number, &successes, &mut completed),
    }
    *reply = completed.into();
}
