//! Sends each call to the lane of its Raft group. A call whose entries belong to several
//! groups is split, and answered once all of its parts are.
//!
//! A lane is what stands in front of one group: windows, a limit and a queue of its own. So a
//! slow group holds up no calls of the others. A split call is atomic within each group, but
//! not as a whole: one part may be applied and another not, and then its caller is told that
//! nothing is certain. Where there is only one lane, nothing is hashed.

use std::{num::NonZeroU32, sync::Arc};

use bytes::Bytes;
use ferry_layers::{
    batch::{BatchError, Batcher, Reservation},
    wire::{Placement, Plan},
};
use futures_util::future::{BoxFuture, Either, FutureExt as _, join_all};
use tonic::Status;

use super::partition::CallRules;
use crate::call::{Call, Submit, Unbatched, status::is_refusal};

/// What decides to which group an entry of a method belongs.
#[derive(Clone, Debug)]
pub struct GroupKey {
    /// How its messages are read.
    pub plan: Arc<Plan>,
    /// The numbers of the entry's fields that are hashed; all of them are strings or bytes.
    pub fields: Vec<u32>,
}

/// One lane for each group, and what chooses among them.
#[derive(Clone, Debug)]
pub struct Sharded<S> {
    lanes: Vec<S>,
    groups: NonZeroU32,
    keys: Vec<GroupKey>,
    /// Takes the calls that need the pipeline during a bypass. It has no limit.
    bypass: Option<S>,
}

impl<S> Sharded<S> {
    /// Takes a lane for each group, in the groups' order, and the `keys` of all methods, in
    /// the policy's order.
    ///
    /// # Panics
    /// If there is no lane.
    #[must_use]
    pub fn new(lanes: Vec<S>, keys: Vec<GroupKey>) -> Self {
        let groups = u32::try_from(lanes.len()).ok().and_then(NonZeroU32::new);
        Self {
            groups: groups.expect("there is a lane for each group, and at least one group"),
            lanes,
            keys,
            bypass: None,
        }
    }

    /// Sends the calls that leave unbatched because of a bypass to this `lane`.
    #[doc(hidden)]
    #[must_use]
    pub fn with_bypass(self, lane: Option<S>) -> Self {
        Self {
            bypass: lane,
            ..self
        }
    }
}

impl<S: Submit> Submit for Sharded<S> {
    /// The answer of the call's lane, or one made of the answers to all of its parts.
    type Answer = Either<S::Answer, BoxFuture<'static, Result<Bytes, BatchError<Status>>>>;

    fn submit(&self, mut call: Call) -> Self::Answer {
        if let Some(lane) = &self.bypass
            && call.unbatched() == Some(Unbatched::Bypass)
        {
            return Either::Left(lane.submit(call));
        }
        if let [lane] = &self.lanes[..] {
            return Either::Left(lane.submit(call));
        }
        let GroupKey { plan, fields } = &self.keys[call.method];
        match plan.place(&call.piece, fields, self.groups) {
            Placement::One(group) => {
                call.group = group;
                Either::Left(self.lanes[group as usize].submit(call))
            }
            Placement::Several => {
                let parts = plan.by_group(&call.piece, fields, self.groups);
                let answers = parts.into_iter().map(|(group, piece)| {
                    self.lanes[group as usize].submit(Call {
                        group,
                        piece,
                        ..call.clone()
                    })
                });
                Either::Right(join_all(answers).map(combine).boxed())
            }
        }
    }
}

impl Sharded<Batcher<Call, CallRules, Bytes, Status>> {
    /// Reserves a place in the queue for a call that has to wait.
    pub(super) fn reserve(
        &self,
        call: &Call,
    ) -> Result<Reservation<Call, CallRules>, BatchError<Status>> {
        if let [lane] = &self.lanes[..] {
            return lane.reserve(call);
        }
        let GroupKey { plan, fields } = &self.keys[call.method];
        let lane = match plan.place(&call.piece, fields, self.groups) {
            Placement::One(group) => group as usize,
            // It remains one call until it is split, so it is counted once and as a whole.
            Placement::Several => 0,
        };
        self.lanes[lane].reserve(call)
    }
}

/// Combines the answers to all parts into one. If some parts were applied and others were not,
/// or not for certain, UNKNOWN is the only status that is true of the whole.
fn combine(outcomes: Vec<Result<Bytes, BatchError<Status>>>) -> Result<Bytes, BatchError<Status>> {
    let parts = outcomes.len();
    let mut replies = Vec::with_capacity(parts);
    let mut errors = Vec::new();
    for outcome in outcomes {
        match outcome {
            Ok(reply) => replies.push(reply),
            Err(error) => errors.push(error),
        }
    }
    let applied = replies.len();
    let first = match errors.iter().position(|error| !is_certain(error)) {
        Some(worst) => Some(errors.swap_remove(worst)),
        None => errors.into_iter().next(),
    };
    match first {
        None => match replies.iter().all(|reply| *reply == replies[0]) {
            true => Ok(replies.swap_remove(0)),
            false => Err(BatchError::Upstream(Status::internal(
                "the Raft groups that hold the request's entries gave different answers",
            ))),
        },
        // Its own status says already that it may have been applied.
        Some(error @ (BatchError::DeadlineExceeded | BatchError::TimedOut)) => Err(error),
        Some(error) if applied == 0 => Err(error),
        Some(error) => Err(BatchError::Upstream(Status::unknown(format!(
            "{applied} of the {parts} Raft groups that hold the request's entries applied their \
             part, but another failed: {error}; retry only if applying it twice is harmless"
        )))),
    }
}

/// Whether it is certain that nothing was applied.
fn is_certain(error: &BatchError<Status>) -> bool {
    match error {
        BatchError::Shed { .. } | BatchError::Closed => true,
        BatchError::Upstream(status) => is_refusal(status),
        _ => false,
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use ferry_layers::batch::ShedReason;
    use tonic::Code;

    use super::*;

    fn shed() -> BatchError<Status> {
        BatchError::Shed {
            reason: ShedReason::QueueWait,
            retry_after: Duration::from_millis(7),
        }
    }

    fn failed(code: Code) -> BatchError<Status> {
        BatchError::Upstream(Status::new(code, "why"))
    }

    fn reply() -> Result<Bytes, BatchError<Status>> {
        Ok(Bytes::new())
    }

    #[test]
    fn a_split_call_succeeds_only_if_every_part_did() {
        assert_eq!(combine(vec![reply(), reply()]).unwrap(), Bytes::new());
        let Err(BatchError::Upstream(status)) = combine(vec![reply(), Err(shed()), reply()]) else {
            panic!("a part was shed");
        };
        assert_eq!(status.code(), Code::Unknown);
        assert!(
            status.message().contains("2 of the 3 Raft groups"),
            "{status}"
        );
    }

    #[test]
    fn a_split_call_of_which_nothing_was_applied_says_so() {
        let outcome = combine(vec![Err(shed()), Err(failed(Code::Unavailable))]);
        assert!(
            matches!(outcome, Err(BatchError::Shed { .. })),
            "{outcome:?}"
        );
    }

    #[test]
    fn an_uncertain_part_makes_a_split_call_uncertain() {
        for uncertain in [failed(Code::Unknown), BatchError::DeadlineExceeded] {
            let outcome = combine(vec![Err(shed()), Err(uncertain.clone())]);
            let Err(error) = outcome else {
                panic!("no part was applied");
            };
            assert_eq!(error.to_string(), uncertain.to_string());
        }
        let outcome = combine(vec![reply(), Err(BatchError::DeadlineExceeded)]);
        assert!(matches!(outcome, Err(BatchError::DeadlineExceeded)));
    }

    #[test]
    fn parts_that_are_answered_differently_are_no_success() {
        let outcome = combine(vec![reply(), Ok(Bytes::from_static(b"\x08\x01"))]);
        assert!(
            matches!(outcome, Err(BatchError::Upstream(status)) if status.code() == Code::Internal)
        );
    }
}
