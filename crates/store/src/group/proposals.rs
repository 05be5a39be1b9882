//! Submits a group's proposals to its Raft core, either pipelined or one at a time.
//!
//! [`Pipeline::Serial`] reproduces openraft 0.9 on top of openraft 0.10. The core of 0.9 waits for
//! the sync of each append, so it makes one proposal durable at a time, whatever the concurrency.
//! Callers wait in an unbounded FIFO queue, and an entry is proposed even if its caller has left.
//! This mode is the baseline for comparisons, and a faithful model of any upstream that works this
//! way.

use std::sync::Arc;

use ferry_base::{command::Command, store_settings::Pipeline};
use futures_util::FutureExt as _;
use openraft::{Raft, async_runtime::watch::WatchReceiver as _};
use tokio::{
    runtime::Handle,
    sync::{mpsc, oneshot},
    task::unconstrained,
};

use super::held_writes::HeldWrites;
use crate::{
    metrics::RaftMetrics,
    state_machine::StateMachine,
    types::{Answer, ProposeError, Reply, Types},
};

/// A proposal that has not reached the Raft core yet.
pub(crate) struct Proposal {
    pub(crate) command: Command,
    pub(crate) entries: u32,
    pub(crate) answer: oneshot::Sender<Answer>,
}

/// Submits proposals to one group's Raft core.
pub(crate) struct Proposals {
    raft: Raft<Types, StateMachine>,
    pub(crate) metrics: Arc<RaftMetrics>,
    pub(crate) held: HeldWrites,
    runtime: Handle,
    serial: Option<mpsc::UnboundedSender<Proposal>>,
}

impl Proposals {
    /// Creates the submitter. Must be called within a tokio runtime, on which it spawns its tasks.
    pub(crate) fn start(
        raft: Raft<Types, StateMachine>,
        metrics: Arc<RaftMetrics>,
        pipeline: Pipeline,
    ) -> Self {
        let runtime = Handle::current();
        let serial = (pipeline == Pipeline::Serial).then(|| {
            let (serial, waiting) = mpsc::unbounded_channel();
            runtime.spawn(one_at_a_time(raft.clone(), waiting, Arc::clone(&metrics)));
            serial
        });
        Self {
            raft,
            metrics,
            held: HeldWrites::default(),
            runtime,
            serial,
        }
    }

    /// Returns whether waiting proposals share a sync.
    pub(crate) const fn is_pipelined(&self) -> bool {
        self.serial.is_none()
    }

    /// Queues `proposal`, and returns at once.
    pub(crate) fn submit(&self, proposal: Proposal) {
        // A stopped core drops whatever it is sent, which would be reported as an unknown outcome.
        // Checking first allows a definite refusal: the proposal has reached no log.
        if self.raft.metrics().borrow_watched().running_state.is_err() {
            return refuse(proposal.answer);
        }
        match &self.serial {
            Some(serial) => {
                if let Err(mpsc::error::SendError(refused)) = serial.send(proposal) {
                    refuse(refused.answer);
                }
            }
            None => self.hand_over(proposal),
        }
    }

    /// Sends `proposal` to the core, without waiting for its result.
    fn hand_over(&self, proposal: Proposal) {
        let metrics = Arc::clone(&self.metrics);
        let reply = Reply::new(proposal.answer, proposal.entries, metrics);
        let raft = self.raft.clone();
        let mut sending = Box::pin(unconstrained(async move {
            // On an error, `reply` has been dropped, which has already answered the caller.
            raft.client_write_ff(proposal.command, Some(reply))
                .await
                .ok();
        }));
        // One poll is enough unless the core's queue, which holds tens of thousands of messages, is
        // full. In that case a task waits for room, since the proposal must be sent even if its
        // caller leaves.
        if sending.as_mut().now_or_never().is_none() {
            self.runtime.spawn(sending);
        }
    }
}

/// Submits each waiting proposal only after the previous one is committed or has failed.
async fn one_at_a_time(
    raft: Raft<Types, StateMachine>,
    mut waiting: mpsc::UnboundedReceiver<Proposal>,
    metrics: Arc<RaftMetrics>,
) {
    while let Some(proposal) = waiting.recv().await {
        let (committed, is_committed) = oneshot::channel();
        let reply = Reply::new(proposal.answer, proposal.entries, Arc::clone(&metrics));
        let reply = reply.with_commit(committed);
        if raft
            .client_write_ff(proposal.command, Some(reply))
            .await
            .is_err()
        {
            // The core has stopped permanently. The proposals still in the queue never reached it,
            // so refuse them.
            waiting.close();
            while let Some(proposal) = waiting.recv().await {
                refuse(proposal.answer);
            }
            return;
        }
        // An error means that the proposal was answered without being committed. Either way, the
        // next one can be submitted.
        is_committed.await.ok();
    }
}

pub(crate) async fn wait_for(answered: oneshot::Receiver<Answer>) -> Answer {
    answered.await.unwrap_or_else(|_| {
        Err(ProposeError::Unknown(
            "the Raft group stopped before it answered".into(),
        ))
    })
}

fn refuse(answer: oneshot::Sender<Answer>) {
    answer
        .send(Err(ProposeError::Refused(
            "the Raft group has stopped at this node".into(),
        )))
        .ok();
}
