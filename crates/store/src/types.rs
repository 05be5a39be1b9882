//! The types that openraft is instantiated with, and how a proposal is answered.
//!
//! openraft's generic parameters are fixed here, and the other files of this
//! module use the aliases below. The rest of the program sees only commands and
//! outcomes.

use std::{any::Any, borrow::Cow, marker::PhantomData, sync::Arc};

use ferry_base::command::{Applied, Command};
use openraft::{
    OptionalSend, RaftTypeConfig,
    alias::LogIdOf,
    errors::ClientWriteError,
    raft::{ClientWriteResult, responder::Responder},
    vote::RaftLeaderId,
};
use tokio::{sync::oneshot, time::Instant};
use tonic::Status;

use crate::metrics::RaftMetrics;

/// ferry's instance of openraft's types.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Types;

impl RaftTypeConfig for Types {
    type D = Command;
    type R = Applied;
    type NodeId = u64;
    type Node = openraft::BasicNode;
    type Term = u64;
    type LeaderId = openraft::impls::leader_id_adv::LeaderId<u64, u64>;
    type Vote = openraft::impls::Vote<Self::LeaderId>;
    type Membership = openraft::Membership<u64, Self::Node>;
    type MembershipEdit = openraft::ChangeMembers<u64, Self::Node>;
    type Payload = openraft::EntryPayload<Self::D, Self::Membership>;
    type Entry = openraft::Entry<<Self::LeaderId as RaftLeaderId>::Committed, Self::Payload>;
    type AsyncRuntime = openraft::TokioRuntime;
    type Responder<T>
        = Reply<T>
    where
        T: OptionalSend + 'static;
    type Batch<T>
        = openraft::impls::InlineBatch<T>
    where
        T: OptionalSend + 'static;
    type ErrorSource = openraft::impls::BoxedErrorSource;
}

pub(crate) type Entry = openraft::alias::EntryOf<Types>;
pub(crate) type LogId = LogIdOf<Types>;
pub(crate) type Vote = openraft::alias::VoteOf<Types>;
pub(crate) type StoredMembership = openraft::alias::StoredMembershipOf<Types>;
pub(crate) type SnapshotMeta = openraft::alias::SnapshotMetaOf<Types>;

/// Why a proposal did not return the result of applying it.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ProposeError {
    /// Definitely not appended: the leader refused it before appending it, or it
    /// never reached the leader.
    #[error("refused before it was appended: {0}")]
    Refused(Cow<'static, str>),
    /// It may have been appended, and may have been applied or may yet be.
    #[error("outcome unknown: {0}; it may have been applied")]
    Unknown(Cow<'static, str>),
}

impl From<ProposeError> for Status {
    /// A refused proposal was never appended, so trying again is safe:
    /// UNAVAILABLE. Any other may have taken effect: UNKNOWN, which no client
    /// retries by itself.
    fn from(error: ProposeError) -> Self {
        match error {
            ProposeError::Refused(_) => Self::unavailable(error.to_string()),
            ProposeError::Unknown(_) => Self::unknown(error.to_string()),
        }
    }
}

/// What callers are answered once this node's core has stopped for good; the
/// process ends soon after.
pub(crate) fn stopped(error: impl ToString) -> Status {
    let error = error.to_string();
    Status::internal(format!("this node's Raft group has stopped: {error}"))
}

pub(crate) type Answer = Result<Applied, ProposeError>;

/// Carries one proposal's answer from the core back to its caller.
///
/// Answers exactly once: dropping it unanswered tells the caller that the outcome
/// is unknown. openraft's own responder logs a warning for each caller that has
/// left, which under load would fill the log.
pub(crate) struct Reply<T> {
    answer: Option<oneshot::Sender<Answer>>,
    committed: Option<oneshot::Sender<()>>,
    proposed: Instant,
    metrics: Arc<RaftMetrics>,
    kind: PhantomData<fn(T)>,
}

impl<T> Reply<T> {
    /// Counts a proposal that carries `entries` callers' entries.
    pub(crate) fn new(
        answer: oneshot::Sender<Answer>,
        entries: u32,
        metrics: Arc<RaftMetrics>,
    ) -> Self {
        metrics.write_requests.inc();
        if answer.is_closed() {
            metrics.ghosts.inc_by(u64::from(entries));
        }
        Self {
            answer: Some(answer),
            committed: None,
            proposed: Instant::now(),
            metrics,
            kind: PhantomData,
        }
    }

    /// Makes the responder signal `committed` once the proposal's log entry is committed.
    pub(crate) fn with_commit(mut self, committed: oneshot::Sender<()>) -> Self {
        self.committed = Some(committed);
        self
    }

    fn settle(&mut self, answer: Answer) {
        let Some(sender) = self.answer.take() else {
            return;
        };
        match answer {
            Ok(_) => self.metrics.write_success.inc(),
            Err(_) => self.metrics.write_failures.inc(),
        }
        self.metrics
            .write_seconds
            .observe(self.proposed.elapsed().as_secs_f64());
        // The caller may have left since it was proposed; then nobody needs the
        // answer.
        sender.send(answer).ok();
    }
}

impl<T> Drop for Reply<T> {
    fn drop(&mut self) {
        self.settle(Err(ProposeError::Unknown(
            "the Raft group stopped before it answered".into(),
        )));
    }
}

impl<T: OptionalSend + 'static> Responder<Types, T> for Reply<T> {
    fn on_commit(&mut self, _: LogId) {
        if let Some(committed) = self.committed.take() {
            committed.send(()).ok();
        }
    }

    fn on_complete(mut self, result: T) {
        // Wherever this responder is used `T` is the result of a write, but
        // openraft's trait cannot say so.
        let mut slot = Some(result);
        let write = (&mut slot as &mut dyn Any)
            .downcast_mut::<Option<ClientWriteResult<Types>>>()
            .and_then(Option::take);
        if let Some(write) = write {
            self.settle(write.map(|done| done.data).map_err(classify));
        }
    }
}

fn classify(error: ClientWriteError<Types>) -> ProposeError {
    match error {
        // This error's text contains the leader's address, and some clients
        // search errors for such an address and follow it: it must not leak.
        ClientWriteError::ForwardToLeader(_) => {
            ProposeError::Refused("this node does not lead its Raft group".into())
        }
        ClientWriteError::LogEntryDiscarded(_) => {
            ProposeError::Unknown("the leader changed after the entry was appended".into())
        }
        other => ProposeError::Refused(other.to_string().into()),
    }
}

#[cfg(test)]
mod tests {
    use openraft::errors::ForwardToLeader;
    use tonic::Code;

    use super::*;
    use crate::tests::metrics;

    #[test]
    fn only_a_write_that_reached_no_log_is_told_to_be_safe_to_repeat() {
        let code = |error: ProposeError| Status::from(error).code();
        let refused = ClientWriteError::ForwardToLeader(ForwardToLeader::empty());
        assert_eq!(code(classify(refused)), Code::Unavailable);
        let discarded = ClientWriteError::LogEntryDiscarded(ForwardToLeader::empty());
        assert_eq!(code(classify(discarded)), Code::Unknown);
        let (answer, mut answered) = oneshot::channel();
        drop(Reply::<()>::new(answer, 1, Arc::new(metrics())));
        let dropped = answered.try_recv().expect("it is answered");
        assert_eq!(code(dropped.unwrap_err()), Code::Unknown);
    }
}
