//! The events and the actions that a [`Poller`](super::poller::Poller) exchanges with its driver.
//! PURE.

use std::{collections::VecDeque, sync::Arc, time::Duration};

use super::{ask::Method, source::Answer};

/// Identifies one health call among those of a poller.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct CallId(u64);

/// Something that has happened outside the poller.
#[derive(Clone, Debug)]
pub(super) enum Event {
    /// A service was added, or has got its first watcher.
    Services {
        /// All services. The list only grows at its end.
        names: Vec<Arc<str>>,
        /// Whether a client has ever called Watch, so that the poller may call it too.
        may_watch: bool,
    },
    /// The connection with this id is ready for the round, as [`Action::Connect`] has asked.
    Connected(u64),
    /// The connection of the latest round has closed.
    Closed,
    /// There has been a use since the latest round got its connection.
    Used,
    /// A call has ended.
    Answered(CallId, Answer),
    /// The time from `poll_timeout` has come.
    Timeout,
}

/// Something that the driver must do.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Action {
    /// Get a connection for a round, and report [`Event::Connected`].
    Connect,
    /// Start a call on that connection, and report [`Event::Answered`] within `POLL_TIMEOUT`.
    Call(CallId, Method, Arc<str>),
    Cancel(CallId),
    /// Publish the result of a service's poll.
    Store(Arc<str>, Answer),
    /// Let go of the round's connection, so that the pool can close it.
    Release,
    /// Make calls wait for the next round. The last one took this long.
    MarkStale(Duration),
    /// Let the waiting calls go on.
    MarkFresh,
    /// Log that Watch is now polled instead of Check.
    LogSwitchToWatch,
}

/// The actions that the driver has yet to take.
#[derive(Debug, Default)]
pub(super) struct Actions {
    queue: VecDeque<Action>,
    calls: u64,
}

impl Actions {
    pub(super) fn push(&mut self, action: Action) {
        self.queue.push_back(action);
    }

    pub(super) fn pop(&mut self) -> Option<Action> {
        self.queue.pop_front()
    }

    /// Queues a call of `method` for `service`, and returns its id.
    pub(super) fn call(&mut self, method: Method, service: &Arc<str>) -> CallId {
        self.calls += 1;
        let id = CallId(self.calls);
        self.push(Action::Call(id, method, Arc::clone(service)));
        id
    }
}
