//! A pool's separate connections for *uploads*: calls whose request body is still arriving when
//! ferry starts to send them.
//!
//! All calls of a connection share its flow-control window, and an upstream reopens that window
//! only as its handlers read. In tonic, the connection's window is no larger than one stream's. So
//! a single upload that its handler does not read blocks the requests of all other calls, while
//! PINGs are still answered. On separate connections, uploads can block only each other.
//!
//! An upload connection is opened on demand, and counts towards the policy's maximum of
//! connections. If none can be opened, uploads share a connection with other calls. A pinned
//! client's uploads use that client's connection instead, unless it is full or blocked by another
//! client (`affinity.rs`).

use std::{
    sync::{Arc, Mutex},
    time::Duration,
};

use ferry_layers::internal::lock;
use tokio::time::{Instant, timeout};

use super::{super::connection::Connection, ConnectionPool, Connectivity, SPREAD, connect};

/// The maximum time for which an upload waits for a new upload connection.
const PATIENCE: Duration = Duration::from_millis(250);
/// After a failed attempt, no upload connection is opened for this long.
const RETRY_AFTER: Duration = Duration::from_secs(5);

/// The connections of a pool that carry only uploads.
#[derive(Debug, Default)]
pub(super) struct Uploads {
    connections: Mutex<Vec<Arc<Connection>>>,
    /// When the last attempt to connect failed; `None` if it succeeded.
    failed: Mutex<Option<Instant>>,
    /// Held while a connection is being opened.
    attempt: tokio::sync::Mutex<()>,
}

impl Uploads {
    pub(super) fn len(&self) -> usize {
        let connections = lock(&self.connections);
        connections.iter().filter(|one| !one.is_closed()).count()
    }

    /// Returns the first connection with room. If there is none and at least `enough` connections
    /// are open, returns the least loaded one, provided that it has a free stream.
    pub(super) fn connection(&self, enough: usize) -> Option<Arc<Connection>> {
        let connections = lock(&self.connections);
        let open = || connections.iter().filter(|one| !one.is_closed());
        let least = || {
            let least = open().min_by_key(|one| one.carried())?;
            (open().count() >= enough && least.has_stream()).then_some(least)
        };
        open().find(|one| one.has_room()).or_else(least).cloned()
    }

    /// Drops the connections that are closed, or have had no call since the last check.
    pub(super) fn close_idle(&self) {
        lock(&self.connections).retain(|one| !one.is_closed() && one.was_used());
    }

    /// Drops all connections. Each stays open until its last call has ended.
    pub(super) fn retire(&self) {
        lock(&self.connections).clear();
    }

    fn has_just_failed(&self) -> bool {
        lock(&self.failed).is_some_and(|at| at.elapsed() < RETRY_AFTER)
    }
}

impl ConnectionPool {
    /// Returns an upload connection, and opens one if needed. Falls back on `shared`, which also
    /// carries other calls, if none is available in time.
    pub(crate) async fn upload_connection(
        self: &Arc<Self>,
        shared: Arc<Connection>,
    ) -> Arc<Connection> {
        if let Some(connection) = self.uploads.connection(SPREAD) {
            return connection;
        }
        if self.may_add_for_uploads() {
            let pool = Arc::clone(self);
            // Connect in a task, so that later uploads get the connection even if this one stops
            // waiting.
            let added = tokio::spawn(async move { pool.add_for_uploads().await });
            let _ = timeout(PATIENCE, added).await;
        }
        self.uploads.connection(1).unwrap_or(shared)
    }

    fn may_add_for_uploads(&self) -> bool {
        let connections = self.connections.load().len() + self.uploads.len();
        connections < self.settings.connections && !self.uploads.has_just_failed()
    }

    /// Opens another upload connection, unless a concurrent attempt has made that unnecessary or
    /// has just failed.
    async fn add_for_uploads(self: &Arc<Self>) {
        let uploads = &self.uploads;
        let _attempt = uploads.attempt.lock().await;
        if uploads.connection(SPREAD).is_some() || !self.may_add_for_uploads() {
            return;
        }
        // If the last attempt failed, renew its timestamp so that no other upload waits for this
        // attempt, which may take just as long to fail.
        if let Some(failed) = &mut *lock(&uploads.failed) {
            *failed = Instant::now();
        }
        let made = timeout(self.settings.connect_timeout, connect(self)).await;
        match made.unwrap_or_else(|_| Err("no connection in time".to_owned())) {
            Ok(connection) => {
                *lock(&uploads.failed) = None;
                let mut connections = lock(&uploads.connections);
                connections.retain(|one| !one.is_closed());
                connections.push(Arc::new(connection));
            }
            Err(cause) => {
                if lock(&uploads.failed).replace(Instant::now()).is_none() {
                    tracing::warn!(
                        upstream = %self.target, %cause,
                        "no dedicated upload connection: a stalled upload may block other calls"
                    );
                }
            }
        }
        if matches!(*self.connectivity.borrow(), Connectivity::Retired(_)) {
            uploads.retire();
        }
    }
}

#[cfg(test)]
mod tests {
    use super::{
        super::{PoolSettings, tests::pool_with},
        *,
    };
    use crate::upstream::stub::Stub;

    /// Returns a pool of at most `most` connections, and its one ordinary connection.
    async fn pool_to(stub: &Stub, most: usize) -> (Arc<ConnectionPool>, Arc<Connection>) {
        let settings = PoolSettings {
            connect_timeout: Duration::from_millis(100),
            connections: most,
            keep_alive: None,
            ..PoolSettings::default()
        };
        let pool = pool_with(stub.address, settings);
        pool.add(connect(&pool).await.expect("it answers"));
        let shared = pool.connection().expect("it has room");
        (pool, shared)
    }

    #[tokio::test]
    async fn uploads_have_one_connection_together_until_it_is_idle() {
        let stub = Stub::start(9, 9, |_| {}).await;
        let pool = pool_with(stub.address, PoolSettings::default());
        // Connect directly. `upload_connection` waits only briefly, and a busy machine may stall
        // for longer.
        tokio::join!(pool.add_for_uploads(), pool.add_for_uploads());
        assert_eq!(pool.uploads.len(), 1);
        let one = pool.uploads.connection(SPREAD).expect("it has room");
        let call = one.take(&pool.call_count);
        for left in [1, 1] {
            pool.close_idle();
            assert_eq!(pool.uploads.len(), left);
        }
        drop(call);
        for left in [1, 0] {
            pool.close_idle();
            assert_eq!(pool.uploads.len(), left);
        }
    }

    #[tokio::test]
    async fn uploads_share_a_connection_if_the_policy_allows_no_other() {
        let stub = Stub::start(9, 9, |_| {}).await;
        let (pool, shared) = pool_to(&stub, 1).await;
        let given = pool.upload_connection(Arc::clone(&shared)).await;
        assert!(Arc::ptr_eq(&given, &shared));
        assert_eq!(stub.connections(), 1);
    }

    #[tokio::test]
    async fn uploads_share_a_connection_if_the_upstream_answers_on_no_other() {
        let stub = Stub::start(9, 1, |_| {}).await;
        let (pool, shared) = pool_to(&stub, 9).await;
        for _ in 0..3 {
            let given = pool.upload_connection(Arc::clone(&shared)).await;
            assert!(Arc::ptr_eq(&given, &shared));
        }
        assert_eq!(
            stub.connections(),
            2,
            "a failed attempt is not repeated at once"
        );
    }
}
