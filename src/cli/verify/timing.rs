//! Times single calls and batches.

use std::time::Duration;

use anyhow::Result;
use tokio::time::Instant;

use super::{
    cost::{Cost, Timed},
    lab::{Call, Lab},
    oddity::Oddity,
    trial::send_batch,
    trials::Evidence,
};

/// The most calls of a batch that is timed.
const BATCH_CALLS: usize = 64;
/// How often a single call and a batch are timed, in turn.
const ROUNDS: usize = 7;
/// No further round begins after this time.
const TIMED_FOR: Duration = Duration::from_secs(3);
/// The most calls that `cost` makes.
pub(super) const MAX_CALLS: usize = ROUNDS * (BATCH_CALLS + 1);

/// Times single valid calls, and batches as large as the server takes. Equal entries would not
/// do, since a server may do their work once.
pub(super) async fn cost(lab: &Lab<'_>, evidence: &Evidence) -> Result<Option<Cost>> {
    let Some(first) = evidence
        .trials
        .first()
        .filter(|_| evidence.no_batch.is_none())
    else {
        return Ok(None);
    };
    let (one, window) = (&first.entries[0].call.piece, lab.rule.window);
    let allowed = window.max_entries.get() as usize;
    let entries = evidence.cap.as_ref().map_or(allowed, |cap| cap.accepted);
    let count = (entries / one.entries() as usize)
        .min(window.max_bytes / one.merged_len().max(1))
        .min(lab.distinct())
        .min(BATCH_CALLS);
    let mut sizes = [1, count].map(|count| (count, Timed::default()));
    let mut calls: Vec<Call> = Vec::new();
    let began = Instant::now();
    for _ in 0..ROUNDS {
        for (count, timed) in &mut sizes {
            if calls.len() < *count || !lab.is_read() {
                calls = lab.calls(0, *count, &Oddity::None).await?;
                calls.retain(|call| call.piece.partition() == one.partition());
            }
            let batch = Vec::from_iter(calls.iter().take(*count));
            if batch.len() < *count {
                return Ok(None);
            }
            timed.entries = batch.iter().map(|it| it.piece.entries() as usize).sum();
            let sent = Instant::now();
            if send_batch(lab, &batch).await?.is_err() {
                return Ok(None);
            }
            timed.times.push(sent.elapsed());
        }
        if began.elapsed() > TIMED_FOR {
            break;
        }
    }
    let [(_, call), (_, batch)] = sizes;
    Ok((batch.entries > call.entries).then(|| Cost::of(call, batch)))
}
