//! The concrete types for openraft's generic parameters, and the responder that returns a
//! proposal's result to its caller.
//!
//! The rest of this crate uses the aliases defined here. Code outside the crate sees only commands
//! and their outcomes.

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

/// ferry's type configuration for openraft.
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

/// The reason why a proposal returned no result.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ProposeError {
    /// The proposal was certainly not appended: the leader rejected it first, or it never reached
    /// the leader.
    #[error("refused before it was appended: {0}")]
    Refused(Cow<'static, str>),
    /// The proposal may have been appended. If so, it may have been applied, or may still be.
    #[error("outcome unknown: {0}; it may have been applied")]
    Unknown(Cow<'static, str>),
}

impl From<ProposeError> for Status {
    /// Maps `Refused` to UNAVAILABLE, since the proposal was never appended and a retry is safe.
    /// Maps `Unknown` to UNKNOWN, which clients do not retry automatically, since the proposal may
    /// have taken effect.
    fn from(error: ProposeError) -> Self {
        match error {
            ProposeError::Refused(_) => Self::unavailable(error.to_string()),
            ProposeError::Unknown(_) => Self::unknown(error.to_string()),
        }
    }
}

/// Returns the status for calls to a group whose openraft core has stopped permanently. The process
/// exits soon afterwards.
pub(crate) fn stopped(error: impl ToString) -> Status {
    let error = error.to_string();
    Status::internal(format!("this node's Raft group has stopped: {error}"))
}

pub(crate) type Answer = Result<Applied, ProposeError>;

/// The responder that carries one proposal's result from openraft's core back to its caller.
///
/// It answers exactly once: if it is dropped first, the caller gets [`ProposeError::Unknown`]. It
/// replaces openraft's own responder, which logs a warning for each caller that has left, and so
/// would flood the log under load.
pub(crate) struct Reply<T> {
    answer: Option<oneshot::Sender<Answer>>,
    committed: Option<oneshot::Sender<()>>,
    proposed: Instant,
    metrics: Arc<RaftMetrics>,
    kind: PhantomData<fn(T)>,
}

impl<T> Reply<T> {
    /// Creates a responder that sends to `answer`, and counts the proposal in `metrics`. If the
    /// caller has already left, also counts the proposal's `entries` as ghosts.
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
        // Sending fails if the caller has left since the proposal was made, which is harmless.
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
        // `T` is always the result of a write where ferry uses this responder. openraft's trait
        // cannot express that, so downcast it.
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
        // Do not pass on this error's text. It contains the leader's address, and some clients
        // search errors for such an address and connect to it.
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
