//! Limits how much log a leader keeps for a lagging peer. `raft_network` applies the limit to each
//! stream of appends.
//!
//! openraft does not purge an entry that an open stream of appends may still need, however long ago
//! the peer last acknowledged one. If a peer's disk hangs, or is slower than the writes, the leader
//! would keep its whole log until its own disk is full.
//!
//! The log between two snapshots is normally at least as large as the state. A peer that lacks that
//! much log therefore catches up faster from a snapshot. [`LagLimit`] ends the peer's stream, and
//! openraft then purges the log and sends the snapshot.

use futures_util::{Stream, StreamExt, stream};
use openraft::{
    AnyError, Config,
    errors::{NetworkError, RPCError},
    raft::AppendResult,
};
use tokio::sync::watch;

use crate::{
    state::StateStore,
    types::{LogId, Types},
};

/// A peer's reply to one append.
pub(super) type Answer = Result<AppendResult<Types>, RPCError<Types>>;

/// Decides when a peer is too far behind to be sent a group's log.
#[derive(Clone)]
pub(crate) struct LagLimit {
    /// The last log index of each of the two latest snapshots, the older one first.
    snapshots: watch::Receiver<[u64; 2]>,
    /// How many log entries openraft keeps from before a snapshot.
    kept: u64,
}

impl LagLimit {
    pub(crate) fn new(store: &StateStore, config: &Config) -> Self {
        Self {
            snapshots: store.snapshot_ends.subscribe(),
            kept: config.max_in_snapshot_log_to_keep,
        }
    }

    /// Returns whether a peer that has the log up to `matching` lacks entries that the older of the
    /// two latest snapshots would have purged. openraft then has the newer snapshot to send.
    ///
    /// For example, if the snapshots end at 5,000 and 9,000 and `kept` is 1,000, a peer is too far
    /// behind if `matching` is below 4,000.
    fn is_exceeded(&mut self, matching: Option<LogId>) -> bool {
        let [older, _] = *self.snapshots.borrow_and_update();
        matching.map_or(0, |id| id.index) + self.kept < older
    }

    /// Yields the `answers` of a peer that starts with the log up to `matching`. If the peer falls
    /// too far behind, yields an error and ends.
    ///
    /// `answers` is dropped before the error is yielded. That ends the stream to the peer before
    /// openraft reacts by purging the log.
    pub(super) fn bound<'s>(
        self,
        matching: Option<LogId>,
        answers: impl Stream<Item = Answer> + Send + 's,
    ) -> impl Stream<Item = Answer> + Send + 's {
        let begin = (self, matching, Box::pin(answers));
        stream::unfold(Some(begin), async |unfold_state| {
            let (mut limit, mut matching, mut answers) = unfold_state?;
            let answer = loop {
                if limit.is_exceeded(matching) {
                    drop(answers);
                    let fault =
                        AnyError::error("it lags too far behind, and will receive a snapshot");
                    return Some((Err(RPCError::Network(NetworkError::new(&fault))), None));
                }
                tokio::select! {
                    answer = answers.next() => break answer?,
                    // `changed` fails once the store is dropped. No more snapshots follow then, so
                    // the branch is disabled.
                    Ok(()) = limit.snapshots.changed() => {}
                }
            };
            if let Ok(Ok(last)) = &answer {
                matching = *last;
            }
            Some((answer, Some((limit, matching, answers))))
        })
    }
}

#[cfg(test)]
mod tests {
    use std::{pin::pin, sync::Arc};

    use super::*;

    #[tokio::test]
    async fn nothing_is_sent_any_more_to_who_is_too_far_behind_as_openraft_hears_of_it() {
        let (ends, snapshots) = watch::channel([0, 7]);
        let limit = LagLimit { snapshots, kept: 3 };
        let input = Arc::new(());
        let sent = Arc::clone(&input);
        let answers = stream::iter([Ok(Ok(None))]).chain(stream::pending());
        let answers = answers.inspect(move |_| drop(Arc::clone(&sent)));
        let mut bound = pin!(limit.bound(None, answers));
        assert!(matches!(bound.next().await, Some(Ok(Ok(None)))));
        ends.send_replace([4, 7]);
        assert!(matches!(bound.next().await, Some(Err(_))));
        assert_eq!(
            Arc::strong_count(&input),
            1,
            "while openraft has the stream"
        );
        assert!(bound.next().await.is_none());
    }
}
