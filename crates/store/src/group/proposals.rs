//! How proposals reach the core: all at once, or one at a time.
//!
//! openraft 0.9 waits in its core for the sync of each append. Whatever the
//! concurrency, it makes one proposal durable at a time. Callers stand in an
//! unbounded line, first in, first out, and an entry is proposed even if its
//! caller has left. On top of openraft 0.10, [`Pipeline::Serial`] behaves
//! exactly like that. It is the baseline to compare with, and an honest model
//! of any upstream that works this way.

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

/// One proposal on its way to the core.
pub(crate) struct Proposal {
    pub(crate) command: Command,
    pub(crate) entries: u32,
    pub(crate) answer: oneshot::Sender<Answer>,
}

/// The way into the core.
pub(crate) struct Proposals {
    raft: Raft<Types, StateMachine>,
    pub(crate) metrics: Arc<RaftMetrics>,
    pub(crate) held: HeldWrites,
    runtime: Handle,
    serial: Option<mpsc::UnboundedSender<Proposal>>,
}

impl Proposals {
    /// Must be called within a runtime, whose tasks then serve the line.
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

    /// Whether waiting proposals share a sync.
    pub(crate) const fn is_pipelined(&self) -> bool {
        self.serial.is_none()
    }

    /// Puts a proposal at the end of the line, and returns at once.
    pub(crate) fn submit(&self, proposal: Proposal) {
        // A core that has ended drops whatever it is sent, which leaves the
        // outcome in doubt. If that is found before sending, it is certain that
        // the proposal reaches no log.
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

    /// Hands a proposal to the core without waiting for it.
    fn hand_over(&self, proposal: Proposal) {
        let metrics = Arc::clone(&self.metrics);
        let reply = Reply::new(proposal.answer, proposal.entries, metrics);
        let raft = self.raft.clone();
        let mut sending = Box::pin(unconstrained(async move {
            // An error means that the reply was dropped, and so has answered.
            raft.client_write_ff(proposal.command, Some(reply))
                .await
                .ok();
        }));
        // One poll is enough unless the core's queue, of tens of thousands, is
        // full. Then a task waits for room: the caller may leave, but the
        // proposal may not.
        if sending.as_mut().now_or_never().is_none() {
            self.runtime.spawn(sending);
        }
    }
}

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
            // The core has stopped for good: none of those behind it was
            // proposed.
            waiting.close();
            while let Some(proposal) = waiting.recv().await {
                refuse(proposal.answer);
            }
            return;
        }
        // Either way the core is done with it: it is committed, or was answered
        // otherwise.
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
