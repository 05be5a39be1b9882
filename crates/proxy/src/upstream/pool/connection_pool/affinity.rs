//! Pins each client to one connection of a pool, so that its calls reach the same replica. A load
//! balancer picks a replica for each connection, and that replica may hold the client's session or
//! its latest writes. `RemoteClient` looks up the pin when it starts a client's call.
//!
//! A connection is *vacant* if no client is pinned to it.

use std::{
    sync::{
        Arc, Mutex,
        atomic::{AtomicBool, Ordering::Relaxed},
    },
    time::Duration,
};

use ferry_layers::internal::lock;
use futures_util::{StreamExt as _, stream::FuturesUnordered};
use tokio::time::{Instant, timeout_at};

use super::{Connection, ConnectionPool, connect_in_time};
use crate::connected::Connected;

/// The maximum time for which a new client waits for its own connection. It is enough for a TLS
/// handshake across an ocean.
const MAX_WAIT: Duration = Duration::from_secs(1);
/// The wait is also limited to this fraction of the call's remaining time, since sharing a
/// connection is better than missing the deadline.
const MAX_WAIT_SHARE: f64 = 0.25;

/// The connection that a client's call should use.
#[derive(Debug)]
pub(crate) enum Affinity {
    Pinned(Arc<Connection>),
    /// Any connection. Either the client is not pinned, or its connection is full or blocked by
    /// another client. An existing pin remains for later calls.
    Any,
    /// The call should wait, because a connection is being opened for the client.
    Pending,
}

/// A pool's state for pinning clients.
#[derive(Debug, Default)]
pub(super) struct Pinning {
    /// Held while a client's connection is chosen, so that two clients never take the same vacant
    /// one.
    choice: Mutex<()>,
    /// Whether a client has asked for a vacant connection since the last `grow_for_clients`.
    has_pending: AtomicBool,
    /// How long the latest connection took to open.
    handshake: Mutex<Duration>,
}

impl Pinning {
    pub(super) fn on_handshake(&self, took: Duration) {
        *lock(&self.handshake) = took;
    }
}

impl ConnectionPool {
    /// Returns the connection for a call of `client`. Pins the client if it has no open connection
    /// in this pool yet.
    pub(crate) fn affinity(&self, client: &Connected) -> Affinity {
        if !self.settings.pins_clients() {
            return Affinity::Any;
        }
        self.pinned(client)
            .unwrap_or_else(|| self.pin(client, true))
    }

    /// Waits for a vacant connection, and pins `client` to it. Pins the client to a shared
    /// connection instead if the wait times out, or if the last handshake took longer than the call
    /// can wait.
    pub(crate) async fn until_pinned(
        &self,
        client: &Connected,
        deadline: Option<Instant>,
    ) -> Affinity {
        let now = Instant::now();
        let share = |at: Instant| at.saturating_duration_since(now).mul_f64(MAX_WAIT_SHARE);
        let wait = deadline.map_or(MAX_WAIT, share).min(MAX_WAIT);
        if *lock(&self.pinning.handshake) > wait {
            return self.pin(client, false);
        }
        let until = now + wait;
        let mut connectivity = self.connectivity.subscribe();
        loop {
            match self.pin(client, Instant::now() < until) {
                Affinity::Pending => _ = timeout_at(until, connectivity.changed()).await,
                settled => return settled,
            }
        }
    }

    /// Returns the affinity of `client`, or `None` if it is not pinned to an open connection.
    fn pinned(&self, client: &Connected) -> Option<Affinity> {
        let all = self.connections.load();
        let open = all.iter().filter(|one| !one.is_closed());
        let own = client.find(open, |one| &one.state.clients)?;
        // Avoid a shared connection that has a stalled upload or many unread replies. Without
        // ferry, those would block only the client that caused them.
        let is_held_up = own.state.clients.count() > 1
            && (own.state.backpressure.is_stalled() || own.state.is_crowded.load(Relaxed));
        if is_held_up || !own.make_room() {
            return Some(Affinity::Any);
        }
        Some(Affinity::Pinned(Arc::clone(own)))
    }

    /// Pins `client` to the connection with the fewest clients, preferring unblocked ones. If that
    /// connection is not vacant, `may_wait` is set and the pool can grow, requests a new connection
    /// and returns `Pending` instead.
    fn pin(&self, client: &Connected, may_wait: bool) -> Affinity {
        let _choice = lock(&self.pinning.choice);
        if let Some(affinity) = self.pinned(client) {
            return affinity;
        }
        let all = self.connections.load();
        let open = all.iter().filter(|one| !one.is_closed());
        let best = open
            .take(self.settings.spread)
            .filter(|one| one.has_room())
            .min_by_key(|one| (one.is_blocked(), one.state.clients.count()));
        let is_vacant = best.is_some_and(|one| one.state.clients.count() == 0);
        if may_wait && !is_vacant && self.shortfall(&all) > 0 {
            self.pinning.has_pending.store(true, Relaxed);
            self.wakeup.notify_one();
            // If the last attempt failed, do not wait. The new connection is then for later
            // clients.
            if !self.has_growth_failed() {
                return Affinity::Pending;
            }
        }
        let Some(best) = best else {
            return Affinity::Any;
        };
        client.pin_to(&best.state.clients);
        Affinity::Pinned(Arc::clone(best))
    }

    /// Returns how many connections to add to `all` so that each client has its own, within the
    /// policy's bounds. Returns 0 if none is open, since the pool then reconnects with backoff.
    fn shortfall(&self, all: &[Arc<Connection>]) -> usize {
        let open = all.iter().filter(|one| !one.is_closed()).count();
        if open == 0 || !self.may_grow() {
            return 0;
        }
        let allowed = self.settings.connections.saturating_sub(self.uploads.len());
        let wanted = self.settings.spread.min(Connected::count());
        wanted.min(allowed).saturating_sub(open)
    }

    /// Opens all missing connections concurrently if a client is waiting, so that clients do not
    /// wait for each other's handshakes. Returns whether it made any attempt.
    pub(super) async fn grow_for_clients(self: &Arc<Self>) -> bool {
        if !self.pinning.has_pending.swap(false, Relaxed) {
            return false;
        }
        let missing = self.shortfall(&self.connections.load());
        if missing == 0 {
            // No connection is needed any more, for example because a client has left. Wake the
            // waiting clients, so that they choose again.
            self.connectivity.send_modify(|_| {});
            return false;
        }
        let mut attempts: FuturesUnordered<_> =
            (0..missing).map(|_| connect_in_time(self)).collect();
        let mut failure = None;
        while let Some(made) = attempts.next().await {
            match made {
                Ok(connection) => self.add(connection),
                Err(cause) => failure = Some(cause),
            }
        }
        if let Some(cause) = failure {
            tracing::debug!(upstream = %self.target, %cause, "no further connection: clients share the others");
            self.failed(cause, Instant::now());
        }
        true
    }
}

#[cfg(test)]
mod tests {
    use std::task::Poll;

    use futures_util::FutureExt as _;

    use super::{
        super::{PoolSettings, connect, tests::pool_with},
        *,
    };
    use crate::upstream::{pool::backpressure::STALLED_AFTER, stub::Stub};

    const STREAMS: u32 = 3;

    /// Returns a pool with one connection, which may grow to `spread` connections for its clients.
    async fn pool_of(spread: usize) -> (Stub, Arc<ConnectionPool>) {
        let stub = Stub::start(STREAMS, usize::MAX, |_| {}).await;
        let pool = pool_with(
            stub.address,
            PoolSettings {
                spread,
                ..PoolSettings::default()
            },
        );
        pool.add(connect(&pool).await.expect("it answers"));
        (stub, pool)
    }

    async fn own(pool: &Arc<ConnectionPool>, client: &Connected) -> Arc<Connection> {
        loop {
            match pool.affinity(client) {
                Affinity::Pinned(own) => return own,
                Affinity::Pending => assert!(pool.grow_for_clients().await),
                Affinity::Any => panic!("its connection is full"),
            }
        }
    }

    #[tokio::test]
    async fn clients_are_pinned_evenly_and_keep_idle_connections() {
        let (_stub, pool) = pool_of(4).await;
        let clients = [(); 8].map(|()| Connected::new());
        for client in &clients {
            own(&pool, client).await;
        }
        let kept = || {
            pool.close_idle();
            pool.close_idle();
            Vec::from_iter(
                pool.connections
                    .load()
                    .iter()
                    .map(|one| one.state.clients.count()),
            )
        };
        assert_eq!(kept(), [2; 4]);
        drop(clients);
        assert_eq!(kept(), [0]);
    }

    #[tokio::test]
    async fn a_pin_outlasts_a_full_connection_but_not_a_closed_one() {
        let (_stub, pool) = pool_of(2).await;
        pool.add(connect(&pool).await.expect("it answers"));
        let client = Connected::new();
        let first = own(&pool, &client).await;
        let calls = Vec::from_iter(std::iter::from_fn(|| first.take(&pool.call_count)));
        assert!(matches!(pool.affinity(&client), Affinity::Any));
        drop(calls);
        assert!(Arc::ptr_eq(&first, &own(&pool, &client).await));
        pool.lose(&first);
        assert!(!own(&pool, &client).await.is_closed());
    }

    #[tokio::test]
    async fn a_client_shares_a_connection_before_its_deadline() {
        let (_stub, pool) = pool_of(2).await;
        let clients = [Connected::new(), Connected::new()];
        let first = own(&pool, &clients[0]).await;
        tokio::time::pause();
        let deadline = Instant::now() + MAX_WAIT / 10;
        pool.until_pinned(&clients[1], Some(deadline)).await;
        assert!(Instant::now() < deadline);
        assert_eq!(first.state.clients.count(), 2);
    }

    #[tokio::test]
    async fn a_client_waits_only_for_a_handshake_that_can_finish() {
        let (_stub, pool) = pool_of(2).await;
        assert!(!lock(&pool.pinning.handshake).is_zero());
        let clients = [Connected::new(), Connected::new()];
        own(&pool, &clients[0]).await;
        tokio::time::pause();
        pool.pinning.on_handshake(MAX_WAIT / 2);
        let at_once = |deadline| pool.until_pinned(&clients[1], deadline).now_or_never();
        assert!(at_once(None).is_none());
        assert!(matches!(
            at_once(Some(Instant::now() + MAX_WAIT)),
            Some(Affinity::Pinned(_))
        ));
    }

    #[tokio::test]
    async fn batches_and_other_clients_avoid_a_stalled_upload() {
        let (_stub, pool) = pool_of(2).await;
        let [uploader, other, neighbour] = [(); 3].map(|()| Connected::new());
        let shared = own(&pool, &uploader).await;
        let free = own(&pool, &other).await;
        own(&pool, &neighbour).await;
        tokio::time::pause();
        let mut upload = Box::pin(shared.state.backpressure.during(|_| Poll::<()>::Pending));
        assert!((&mut upload).now_or_never().is_none());
        for _ in 0..2 {
            assert!(Arc::ptr_eq(&free, &pool.connection().expect("it has room")));
        }
        assert!(Arc::ptr_eq(&shared, &own(&pool, &neighbour).await));
        tokio::time::advance(STALLED_AFTER).await;
        assert!(matches!(pool.affinity(&neighbour), Affinity::Any));
        drop(neighbour);
        assert!(Arc::ptr_eq(&shared, &own(&pool, &uploader).await));
    }
}
