//! Removes the calls whose callers have left from a sealed batch, just before it is sent. Also maps
//! the smaller batch's reply back to the whole batch. The upstream services and the retry layer use
//! this.

use std::{ops::Range, sync::Arc};

use bytes::Bytes;
use ferry_layers::{
    batch::{Batch, BatchError, Split},
    internal::Callers,
};
use tonic::Status;

use crate::{
    call::{BatchReply, Call},
    upstream::pool::CallError,
};

/// The remainder of a batch, after some of its callers have left.
pub struct Pruned {
    /// The indices of the remaining calls in the whole batch.
    places: Vec<usize>,
    /// The remaining calls, as a batch.
    pub calls: Batch<Call>,
}

impl Pruned {
    /// Returns the part of `batch` whose callers still wait, or `None` if no caller has left.
    ///
    /// # Errors
    /// Fails if all callers have left.
    pub fn of(batch: &Batch<Call>) -> Result<Option<Self>, CallError> {
        let places: Vec<_> = still_waiting(batch, &(0..batch.requests.len())).collect();
        batch.handed_over.clear_ghosts();
        if places.is_empty() {
            return Err(CallError::left());
        }
        let calls = subset(batch, &places);
        Ok((places.len() < batch.requests.len()).then_some(Self { places, calls }))
    }

    /// Turns the `reply` to the remaining calls into a reply to all calls of `batch`. The removed
    /// calls get CANCELLED.
    pub fn expand_reply(&self, batch: &Batch<Call>, reply: BatchReply) -> BatchReply {
        expand_reply(reply, &self.places, &(0..batch.requests.len()))
    }
}

/// Returns the indices in `range` of the calls whose callers still wait.
pub(super) fn still_waiting(
    batch: &Batch<Call>,
    range: &Range<usize>,
) -> impl Iterator<Item = usize> {
    range.clone().filter(|at| !batch.callers.has_left(*at))
}

/// Returns the calls at the indices `places`, as a batch of their own.
pub(super) fn subset(batch: &Batch<Call>, places: &[usize]) -> Batch<Call> {
    if places.len() == batch.requests.len() {
        return batch.clone();
    }
    let requests = places.iter().map(|at| batch.requests[*at].clone());
    let requests: Vec<_> = requests.collect();
    let (callers, own) = (batch.callers.clone(), places.to_vec());
    let mut subset = batch.clone();
    subset.callers = Callers::new(move |at| own.get(at).is_none_or(|at| callers.has_left(*at)));
    subset.entries = requests.iter().map(|call| call.piece.entries()).sum();
    subset.bytes = requests.iter().map(|call| call.piece.merged_len()).sum();
    subset.requests = Arc::new(requests);
    subset
}

/// Turns the `reply` to the calls at the indices `sent` into a reply to all calls in `range`. The
/// calls that were not sent get CANCELLED.
pub(super) fn expand_reply(reply: BatchReply, sent: &[usize], range: &Range<usize>) -> BatchReply {
    let left = Status::cancelled("the caller left before it was sent");
    let mut parts = vec![Err(BatchError::Upstream(left)); range.len()];
    for (at, part) in sent.iter().zip(split_reply(reply, sent.len())) {
        parts[at - range.start] = part;
    }
    BatchReply::Each(parts)
}

/// Splits a reply into one part for each of its callers.
pub(super) fn split_reply(
    reply: BatchReply,
    callers: usize,
) -> Vec<Result<Bytes, BatchError<Status>>> {
    match reply.split(callers) {
        Ok(parts) => parts.collect(),
        Err(error) => vec![Err(error); callers],
    }
}
