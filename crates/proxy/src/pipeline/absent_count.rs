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
use tokio::time::{Instant, timeout};

use super::deliver::Delivery;
use crate::upstream::{Omission, Omitted, Origin, RemoteClient};

/// The most time for reading the replica's descriptors. Callers wait for at most half of their own.
const MAX_READ: Duration = Duration::from_secs(5);

/// The count of successes that the `rules` check.
pub(super) fn of_successes(rules: &Rules) -> Option<&Count> {
    rules
        .known
        .counts
        .iter()
        .find(|count| !count.is_of_failures)
}

pub(super) fn is_absent(count: &Count, reply: &[u8]) -> bool {
    let mut fields = records(reply).flatten();
    fields.all(|field| field.number != count.at.steps[0].number)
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
    let now = Instant::now();
    let wait = deadline.map_or(2 * MAX_READ, |at| at.saturating_duration_since(now) / 2);
    let omission = Omission {
        origin,
        path: String::from(&*delivery.method.path),
        number,
        is_expected: count.may_be_absent,
        omits_zero: count.omits_zero,
    };
    let (client, headers) = (client.clone(), knowledge.subject.reflection_headers.clone());
    // Later batches use the answer too, so these callers' deadline must not cut it short.
    let asked =
        tokio::spawn(async move { omission.meaning(&client, &headers, now + MAX_READ).await });
    let meaning = timeout(wait, asked).await.ok().and_then(Result::ok);
    // Callers who cannot wait for it are told that their outcome is unknown.
    let successes: u32 = match meaning.unwrap_or(Omitted::Zero) {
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
