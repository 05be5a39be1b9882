//! Fills in a count of entries or successes that a batch's reply lacks, before `deliver.rs` checks
//! the reply. Callers never see the count.
//!
//! proto3 does not encode a 0, so an absent count means either that every entry has failed, or that
//! the replica's release does not report the count. ferry finds out which by reflection.

use std::time::Duration;

use bytes::Bytes;
use ferry_wire::{Count, WireType, records};
use prost::encoding::{fixed32, fixed64, uint32};
use tokio::time::{Instant, timeout};

use super::deliver::Delivery;
use crate::upstream::{Omission, Omitted, Origin, RemoteClient};

/// The longest time for reading the replica's descriptors. Callers with a deadline wait for at most
/// half of their remaining time.
const MAX_READ: Duration = Duration::from_secs(5);

/// Adds each missing count to `reply`, which came from `origin`. Each count is handled separately,
/// since a release may have some without the others.
pub(super) async fn complete(
    reply: &mut Bytes,
    delivery: Delivery<'_>,
    (client, origin): (&RemoteClient, &Origin),
    deadline: Option<Instant>,
) {
    let counts = &delivery.method.plan.shape().known.counts;
    for count in counts.iter().filter(|count| !count.is_of_failures) {
        let number = count.at.steps[0].number;
        if records(reply).flatten().all(|field| field.number != number) {
            add(reply, count, delivery, (client, origin.clone()), deadline).await;
        } else if count.omits_zero {
            origin.on_count(&delivery.method.path, number);
        }
    }
}

/// Appends `count` to `reply`: 0 if the replica reports this count, and otherwise the number of
/// entries. Appends nothing if the replica's descriptors cannot be read.
async fn add(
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
    // Ask in a separate task. Later batches use the answer too, so these callers' deadline must not
    // cancel the request.
    let asked =
        tokio::spawn(async move { omission.meaning(&client, &headers, now + MAX_READ).await });
    let meaning = timeout(wait, asked).await.ok().and_then(Result::ok);
    // If the callers cannot wait for the answer, assume 0. That puts the reply in doubt, so they
    // learn that their outcome is unknown.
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
