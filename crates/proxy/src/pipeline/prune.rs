//! The part of a batch whose callers still wait when the batch is sent, and how the reply to
//! that part becomes a reply to the whole batch.

use std::{ops::Range, sync::Arc};

use bytes::Bytes;
use ferry_layers::batch::{Batch, BatchError, Callers, Split};
use tonic::Status;

use crate::{
    call::{BatchReply, Call},
    upstream::pool::CallError,
};

/// What is sent of a batch if some of its callers have left.
pub struct Pruned {
    /// The places of the calls whose callers have stayed.
    places: Vec<usize>,
    /// The calls whose callers have stayed, as a batch.
    pub calls: Batch<Call>,
}

impl Pruned {
    /// The part of `batch` whose callers still wait; `None` if nobody has left.
    ///
    /// # Errors
    /// If everybody has left.
    pub fn of(batch: &Batch<Call>) -> Result<Option<Self>, CallError> {
        let places: Vec<_> = still_waiting(batch, &(0..batch.requests.len())).collect();
        batch.handed_over.clear_ghosts();
        if places.is_empty() {
            return Err(CallError::left());
        }
        let calls = subset(batch, &places);
        Ok((places.len() < batch.requests.len()).then_some(Self { places, calls }))
    }

    /// Turns the reply to this part into one to all calls of `batch`.
    pub fn expand_reply(&self, batch: &Batch<Call>, reply: BatchReply) -> BatchReply {
        expand_reply(reply, &self.places, &(0..batch.requests.len()))
    }
}

/// The places in `range` whose callers still wait.
pub(super) fn still_waiting(
    batch: &Batch<Call>,
    range: &Range<usize>,
) -> impl Iterator<Item = usize> {
    range.clone().filter(|at| !batch.callers.has_left(*at))
}

/// The calls at these places, as a batch of their own.
pub(super) fn subset(batch: &Batch<Call>, places: &[usize]) -> Batch<Call> {
    if places.len() == batch.requests.len() {
        return batch.clone();
    }
    let requests = places.iter().map(|at| batch.requests[*at].clone());
    let requests: Vec<_> = requests.collect();
    let (callers, own) = (batch.callers.clone(), places.to_vec());
    Batch {
        callers: Callers::new(move |at| own.get(at).is_none_or(|at| callers.has_left(*at))),
        entries: requests.iter().map(|call| call.piece.entries()).sum(),
        bytes: requests.iter().map(|call| call.piece.merged_len()).sum(),
        requests: Arc::new(requests),
        ..batch.clone()
    }
}

/// Turns the reply to those calls of `range` that were `sent` into one to all of them.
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
