//! The connections of uploads: calls whose request is still coming when they are sent.
//!
//! An upstream opens a connection's window only as its handlers read, and all calls of the
//! connection share that window. In tonic it is no larger than the window of one stream. So a
//! single upload that its handler does not read keeps the requests of all other calls from
//! arriving, while PINGs are still answered. On connections of their own, uploads hold up only
//! each other.
//!
//! Such a connection is made when an upload needs it, and counts towards the policy's bound. If
//! there can be none, uploads share a connection with the other calls. The uploads of a pinned client
//! use its connection instead (`affinity.rs`).

use std::{
    sync::{Arc, Mutex},
    time::Duration,
};

use ferry_layers::lock::lock;
use tokio::time::{Instant, timeout};

use super::{super::connection::Connection, ConnectionPool, Health, SPREAD, connect};

/// How long an upload waits for a connection of its own at most.
const PATIENCE: Duration = Duration::from_millis(250);
/// For so long after a failed attempt, uploads do without another connection.
const RETRY_AFTER: Duration = Duration::from_secs(5);

/// The connections of a pool that carry only uploads.
#[derive(Debug, Default)]
pub(super) struct Uploads {
    connections: Mutex<Vec<Arc<Connection>>>,
    /// When the last attempt to make a connection failed.
    failed: Mutex<Option<Instant>>,
    /// Held while a connection is being made.
    attempt: tokio::sync::Mutex<()>,
}

impl Uploads {
    pub(super) fn len(&self) -> usize {
        let connections = lock(&self.connections);
        connections.iter().filter(|one| !one.is_closed()).count()
    }

    /// The first connection with room. If there are `enough` of them, it may also be the one
    /// that carries least.
    pub(super) fn connection(&self, enough: usize) -> Option<Arc<Connection>> {
        let connections = lock(&self.connections);
        let open = || connections.iter().filter(|one| !one.is_closed());
        let least = || {
            let least = open().min_by_key(|one| one.carried())?;
            (open().count() >= enough && least.has_stream()).then_some(least)
        };
        open().find(|one| one.has_room()).or_else(least).cloned()
    }

    /// Drops the connections that have had no call since the last time.
    pub(super) fn close_idle(&self) {
        lock(&self.connections).retain(|one| !one.is_closed() && one.was_used());
    }

    /// Gives all connections up. Each stays until its last call has ended.
    pub(super) fn retire(&self) {
        lock(&self.connections).clear();
    }

    fn has_just_failed(&self) -> bool {
        lock(&self.failed).is_some_and(|at| at.elapsed() < RETRY_AFTER)
    }
}

impl ConnectionPool {
    /// The connection for an upload, which is `shared` with other calls only if there can be no
    /// other.
    pub(crate) async fn upload_connection(
        self: &Arc<Self>,
        shared: Arc<Connection>,
    ) -> Arc<Connection> {
        if let Some(connection) = self.uploads.connection(SPREAD) {
            return connection;
        }
        if self.may_add_for_uploads() {
            let pool = Arc::clone(self);
            // A task, so that the next upload finds the connection if this one cannot wait.
            let added = tokio::spawn(async move { pool.add_for_uploads().await });
            let _ = timeout(PATIENCE, added).await;
        }
        self.uploads.connection(1).unwrap_or(shared)
    }

    fn may_add_for_uploads(&self) -> bool {
        let connections = self.connections.load().len() + self.uploads.len();
        connections < self.settings.connections && !self.uploads.has_just_failed()
    }

    /// Makes another connection for uploads, unless there is room by now.
    async fn add_for_uploads(self: &Arc<Self>) {
        let uploads = &self.uploads;
        let _attempt = uploads.attempt.lock().await;
        if uploads.connection(SPREAD).is_some() || !self.may_add_for_uploads() {
            return;
        }
        // This attempt may take as long to fail as the last one did. Only one call waits for it.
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
        if matches!(*self.health.borrow(), Health::Retired(_)) {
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

    /// A pool with one connection, which carries all kinds of calls.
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
        // Not by uploads, which wait only a moment: a busy machine may stand still for longer.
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
