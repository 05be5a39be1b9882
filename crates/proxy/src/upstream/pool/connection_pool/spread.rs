//! Spreads a pool's calls over several connections, and replaces connections that reach their
//! maximum age. This matters behind a load balancer such as a Kubernetes Service, which picks a
//! replica for each connection, not for each call.

use std::sync::{Arc, atomic::Ordering::Relaxed};

use tokio::time::Instant;

use super::{BACKOFF_MAX, Connection, ConnectionPool};
use crate::connected::Connected;

/// Consecutive calls stay on one connection, where they can share a write, until it carries this
/// many more calls than the least loaded one.
///
/// While fewer calls than this are in flight in total, each takes the least loaded connection. The
/// concurrency limit can discover that replicas work in parallel only if consecutive batches reach
/// different replicas.
const BURST: usize = 8;

impl ConnectionPool {
    /// Returns the least loaded usable connection, with round-robin among equals, or the previous
    /// one during a burst (see [`BURST`]). Returns `None` if calls are not spread, or if no
    /// connection is usable.
    ///
    /// If fewer than two connections are idle and the pool may grow, also requests another for
    /// later calls.
    pub(super) fn next_in_turn(&self, all: &[Arc<Connection>]) -> Option<Arc<Connection>> {
        let settings = &self.settings;
        if settings.spread == 1 {
            return None;
        }
        let most = settings.spread.min(Connected::count()).max(settings.min);
        let sharing = &all[..all.len().min(most)];
        let last = self.turn.load(Relaxed);
        let usable = |place: &usize| {
            let connection = &sharing[*place];
            !connection.is_closed() && connection.has_room() && !connection.is_blocked()
        };
        let in_turn = (1..=sharing.len()).map(|step| (last + step) % sharing.len());
        let place = in_turn
            .filter(usable)
            .min_by_key(|at| sharing[*at].carried())?;
        let least = sharing[place].carried();
        let idle = || sharing.iter().filter(|it| it.carried() == 0).count();
        if all.len() < most && idle() < 2 && self.may_grow() && !self.wants_more.swap(true, Relaxed)
        {
            self.wakeup.notify_one();
        }
        if last < sharing.len()
            && usable(&last)
            && sharing[last].state.has_new_call.load(Relaxed)
            && sharing[last].carried() < least + BURST
            && sharing.iter().map(|it| it.carried()).sum::<usize>() >= BURST
        {
            return Some(Arc::clone(&sharing[last]));
        }
        self.turn.store(place, Relaxed);
        Some(Arc::clone(&sharing[place]))
    }

    /// Returns whether `connection` is open and has not reached its maximum age.
    fn is_fresh(&self, connection: &Connection) -> bool {
        let max_age = self.settings.max_age;
        !connection.is_closed() && max_age.is_none_or(|age| Instant::now() < connection.expiry(age))
    }

    /// Returns whether fewer than the policy's `min` connections are open and unexpired.
    pub(super) fn lacks_fresh(&self, all: &[Arc<Connection>]) -> bool {
        all.iter().filter(|it| self.is_fresh(it)).count() < self.settings.min
    }

    /// Closes expired connections to new calls, provided that an unexpired one can take those
    /// calls.
    pub(super) fn close_old(&self, all: &[Arc<Connection>]) {
        if all.iter().any(|it| self.is_fresh(it)) {
            for old in all.iter().filter(|it| !self.is_fresh(it)) {
                old.state.close();
            }
        }
    }

    /// Returns when `maintain` must next wake up: when a connection expires, or when a missing one
    /// is due for another attempt.
    pub(super) fn next_review(&self) -> Option<Instant> {
        let (all, now) = (self.connections.load(), Instant::now());
        let again = self.lacks_fresh(&all).then(|| now + BACKOFF_MAX);
        let max_age = self.settings.max_age;
        let expiries = all.iter().filter_map(|it| Some(it.expiry(max_age?)));
        expiries.filter(|at| *at > now).chain(again).min()
    }
}
