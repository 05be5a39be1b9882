//! The connections to one address of an upstream, made when needed and made again when
//! lost.
//!
//! A task maintains the connections; calls only look them up. What a call does that finds
//! none with room:
//!
//! - While the first one is being made, it waits for that.
//! - If there is none because the last attempt has just failed, it fails at once. Holding
//!   calls in front of an upstream that is gone would only pile them up.
//! - If all connections are full, it waits for another one or for a call to end, whichever
//!   comes first. If the last attempt to make another one failed, calls go on using the
//!   existing connections, and wait only if the upstream takes no further call on them.

mod affinity;
mod spread;
mod uploads;

use std::{
    sync::{
        Arc, OnceLock, Weak,
        atomic::{AtomicBool, AtomicUsize, Ordering},
    },
    time::Duration,
};

use arc_swap::{ArcSwap, ArcSwapOption};
use ferry_base::telemetry::LogLimit;
use ferry_layers::clock::now;
use ferry_policy::{Connections, Pooling};
use tokio::{
    sync::{Notify, watch},
    time::{Instant, sleep, sleep_until, timeout, timeout_at},
};

pub(crate) use self::affinity::Affinity;
use super::{
    balance::{Ejection, Load, Ready},
    connection::{CallCount, Connection},
    dial::Target,
    health_checks::{NotServing, PolledServices, Staleness},
    http1::Http1Client,
    keep_alive::KeepAlive,
    passive_health::{ErrorShare, Failures, HealthSignal},
};

/// The first and the longest pause between two attempts to connect while calls ask. It grows, or a
/// fleet whose certificate has expired would keep its upstream busy with handshakes.
const BACKOFF_MIN: Duration = Duration::from_millis(50);
const BACKOFF_ASKED: Duration = Duration::from_millis(500);
/// The longest pause between two attempts while no call asks, after many that failed.
const BACKOFF_MAX: Duration = Duration::from_secs(5);
/// Beyond this many connections, another one is made only if the upstream takes no further
/// call on the existing ones. Each connection may hold a window of unread replies, so
/// callers that read nothing could otherwise exhaust memory by asking for more of them.
const SPREAD: usize = 2;
/// How often the log has the reason why an address cannot be reached.
const LOG_EVERY: Duration = Duration::from_secs(60);
/// How long a connection is kept without a call, unless it is the only one.
const IDLE_TIMEOUT: Duration = Duration::from_secs(60);

/// How a pool makes and keeps its connections.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct PoolSettings {
    /// How long making a connection may take.
    pub connect_timeout: Duration,
    /// The most connections to one address.
    pub connections: usize,
    /// How often a connection in use is pinged, if the policy says so.
    pub keep_alive: Option<Duration>,
    pub pooling: Pooling,
    pub polls_health: bool,
}

impl From<Connections> for PoolSettings {
    fn from(connections: Connections) -> Self {
        Self {
            connect_timeout: Duration::from_secs(5),
            connections: connections.max,
            keep_alive: connections.keep_alive,
            pooling: Pooling::default(),
            polls_health: true,
        }
    }
}

impl Default for PoolSettings {
    fn default() -> Self {
        Connections::default().into()
    }
}

#[derive(Clone, Debug)]
enum Health {
    /// The first attempt is being made, or the first since the last connection was lost.
    Connecting,
    Up {
        /// When an attempt to make another connection last failed.
        growth_failed: Option<Instant>,
    },
    Down {
        cause: Arc<str>,
        /// Until then, nobody tries again.
        until: Instant,
    },
    /// Final: nobody connects any more.
    Retired(Arc<str>),
}

/// Events that the pools of an upstream report to whoever manages all of them.
#[derive(Clone, Debug, Default)]
pub(super) struct PoolEvents {
    /// A pool has no connection any more, or has failed again to make one.
    pub(super) lost: watch::Sender<()>,
    /// A pool has got a connection, or has lost its last: a call that waits may now find a
    /// better pool to wait at.
    pub(super) availability: watch::Sender<()>,
    /// What the pools are to poll the health of.
    pub(super) polled: PolledServices,
}

/// The connections to one address.
#[derive(Debug)]
pub(crate) struct ConnectionPool {
    pub(crate) target: Target,
    settings: PoolSettings,
    connections: ArcSwap<Vec<Arc<Connection>>>,
    uploads: uploads::Uploads,
    pinning: affinity::Pinning,
    health: watch::Sender<Health>,
    /// Notified when a connection is lost or another one is wanted.
    wakeup: Notify,
    wants_more: AtomicBool,
    /// The place of the connection that took the last call, if they take turns.
    turn: AtomicUsize,
    /// Set while the pool's last answers were that it takes no calls, or fails them.
    ejection: ArcSwapOption<Ejection>,
    failures: Failures,
    pub(crate) errors: ErrorShare,
    pub(super) not_serving: NotServing,
    pub(super) staleness: Staleness,
    events: PoolEvents,
    pub(crate) call_count: Arc<CallCount>,
    keep_alive: Option<Arc<KeepAlive>>,
    http1: OnceLock<Http1Client>,
}

impl ConnectionPool {
    pub(super) fn new(target: Target, settings: PoolSettings, events: PoolEvents) -> Arc<Self> {
        Arc::new(Self {
            target,
            settings,
            connections: ArcSwap::default(),
            uploads: uploads::Uploads::default(),
            pinning: affinity::Pinning::default(),
            health: watch::Sender::new(Health::Connecting),
            wakeup: Notify::new(),
            wants_more: AtomicBool::new(false),
            turn: AtomicUsize::new(0),
            ejection: ArcSwapOption::empty(),
            failures: Failures::default(),
            errors: ErrorShare::default(),
            not_serving: NotServing::default(),
            staleness: Staleness::default(),
            events,
            call_count: Arc::default(),
            keep_alive: settings.keep_alive.map(KeepAlive::new).map(Arc::new),
            http1: OnceLock::new(),
        })
    }

    /// The HTTP/1.1 connections to the same address.
    pub(crate) fn http1(&self) -> &Http1Client {
        self.http1.get_or_init(|| Http1Client::new(&self.target))
    }

    /// What it is chosen by for a call of `method`.
    pub(crate) fn load(&self, method: &str) -> Load {
        let ejection = |ejection: &Arc<Ejection>| ejection.is_on(now());
        Load {
            ready: match self.is_open() {
                false => Ready::No,
                true if self.not_serving.covers(method) => Ready::NotServing,
                true if self.ejection.load().as_ref().is_some_and(ejection) => Ready::Ejected,
                true => Ready::Yes,
            },
            unanswered: self.call_count.unanswered.count(),
            is_stalled: self.call_count.unanswered.is_stalled(),
            errors: self.errors.percent(),
        }
    }

    /// The connections that take calls.
    pub(super) fn open_connections(&self) -> Vec<Arc<Connection>> {
        let all = self.connections.load();
        all.iter()
            .filter(|connection| !connection.is_closed())
            .cloned()
            .collect()
    }

    /// Whether it has a connection that takes calls. `health` may lag behind: the task that
    /// maintains it may be busy with another connection that does not come about.
    pub(super) fn is_open(&self) -> bool {
        self.connections
            .load()
            .iter()
            .any(|connection| !connection.is_closed())
    }

    /// Waits until it has a connection that takes calls, without asking for one.
    pub(super) async fn first_connection(&self) -> Arc<Connection> {
        let mut availability = self.events.availability.subscribe();
        loop {
            let connections = self.connections.load_full();
            if let Some(open) = connections.iter().find(|one| !one.is_closed()) {
                return Arc::clone(open);
            }
            drop(connections);
            // The sender is part of this pool.
            let _ = availability.changed().await;
        }
    }

    /// Records that a call is about to use the pool. If the pool was ejected before, it
    /// is so again until that call is answered.
    pub(super) fn chosen(&self) {
        if let Some(ejection) = &*self.ejection.load()
            && !ejection.is_on(now())
        {
            self.ejection.store(Some(Arc::new(ejection.again(now()))));
        }
    }

    /// Records what an answer says of the upstream. Most answers change nothing.
    pub(crate) fn report(&self, signal: HealthSignal) {
        if let Some(ejects) = self.failures.ejects(signal)
            && ejects != self.ejection.load().is_some()
        {
            let ejection = ejects.then(|| Arc::new(Ejection::since(now())));
            self.ejection.store(ejection);
        }
    }

    /// Why there is no connection; `None` if there is one, or may be soon.
    pub(super) fn down(&self) -> Option<Arc<str>> {
        match &*self.health.borrow() {
            Health::Down { cause, .. } | Health::Retired(cause) => Some(Arc::clone(cause)),
            Health::Connecting | Health::Up { .. } => None,
        }
    }

    /// A connection for one call: the first with room, or else the one that carries least,
    /// if the upstream takes another call on it. `None` if there is no connection, or if
    /// another one is to be made first.
    pub(super) fn connection(&self) -> Option<Arc<Connection>> {
        let connections = self.connections.load();
        if let Some(connection) = self.next_in_turn(&connections) {
            return Some(connection);
        }
        let open = || connections.iter().filter(|one| !one.is_closed());
        if let Some(connection) = open().find(|one| one.has_room() && !one.is_blocked()) {
            return Some(Arc::clone(connection));
        }
        let connection = open().min_by_key(|one| (one.is_blocked(), one.carried()))?;
        if connections.len() >= SPREAD && connection.has_stream() && !connection.is_blocked() {
            return Some(Arc::clone(connection));
        }
        if connections.len() + self.uploads.len() < self.settings.connections && self.may_grow() {
            self.wants_more.store(true, Ordering::Relaxed);
            self.wakeup.notify_one();
            // Another attempt may take as long to fail as the last one did, each time.
            if !(self.has_growth_failed() && connection.has_stream()) {
                return None;
            }
        }
        match connection.has_stream() {
            true => Some(Arc::clone(connection)),
            false => self.uploads.connection(1),
        }
    }

    /// A new connection that the pool does not keep, and no caller uses.
    pub(crate) async fn connect_apart(self: &Arc<Self>) -> Option<Arc<Connection>> {
        connect_in_time(self).await.ok().map(Arc::new)
    }

    /// Whether another connection may come about.
    fn may_grow(&self) -> bool {
        match &*self.health.borrow() {
            Health::Up { growth_failed } => {
                growth_failed.is_none_or(|since| since.elapsed() >= BACKOFF_MAX)
            }
            Health::Connecting | Health::Down { .. } => true,
            Health::Retired(_) => false,
        }
    }

    /// Whether the last attempt to make another connection failed.
    fn has_growth_failed(&self) -> bool {
        let health = self.health.borrow();
        matches!(
            *health,
            Health::Up {
                growth_failed: Some(_)
            }
        )
    }

    /// Waits for a connection. Fails if one could not be made just now.
    pub(super) async fn connected(&self) -> Result<Arc<Connection>, Arc<str>> {
        let mut health = self.health.subscribe();
        let mut freed = false;
        loop {
            let now = health.borrow_and_update().clone();
            if let Some(connection) = self.connection() {
                if freed {
                    // Two calls that end together notify only once, so the next caller may
                    // have room too.
                    self.call_count.freed.notify_one();
                }
                return Ok(connection);
            }
            // After a failed attempt, the next one is made later, if a call still asks
            // then.
            let again = match &now {
                Health::Up { growth_failed } => growth_failed.map(|since| since + BACKOFF_MAX),
                _ => None,
            };
            let again = again.filter(|at| *at > Instant::now());
            match now {
                Health::Down { cause, until } if Instant::now() < until => return Err(cause),
                Health::Retired(cause) => return Err(cause),
                // It may be up only by name: all connections have just closed, and the
                // task that maintains it does not know yet.
                Health::Down { .. } | Health::Up { .. } => self.wakeup.notify_one(),
                Health::Connecting => {}
            }
            tokio::select! {
                // The sender is part of this pool.
                _ = health.changed() => {}
                () = self.call_count.freed.notified() => freed = true,
                () = sleep_until(again.unwrap_or_else(Instant::now)), if again.is_some() => {}
            }
        }
    }

    /// Makes a pool that is down try again soon, because a call would use it.
    pub(super) fn reconnect_soon(&self) {
        if matches!(*self.health.borrow(), Health::Down { .. }) {
            self.wakeup.notify_one();
        }
    }

    /// Closes the pool because its address is no longer the upstream's, and tells the calls
    /// that wait for it. A reply that goes on may hold the pool for days, but keeps only
    /// its own connection.
    pub(super) fn retire(&self) {
        let cause = "the upstream's name no longer resolves to this address";
        self.set_health(Health::Retired(cause.into()));
        self.connections.store(Arc::default());
        self.uploads.retire();
    }

    /// Replaces the list of connections, unless the pool is retired.
    fn set_connections(&self, connections: Vec<Arc<Connection>>) {
        self.connections.store(Arc::new(connections));
        if matches!(*self.health.borrow(), Health::Retired(_)) {
            self.connections.store(Arc::default());
        }
    }

    /// Changes the pool's health, unless it is retired.
    fn set_health(&self, to: Health) {
        self.health.send_if_modified(|health| {
            let lives = !matches!(health, Health::Retired(_));
            if lives {
                *health = to;
            }
            lives
        });
    }

    /// Stops using a connection that takes no more calls. The calls that it already carries
    /// are served to their end.
    pub(crate) fn lose(&self, connection: &Connection) {
        if connection.state.close() {
            self.lost_one();
        }
    }

    /// Reports that a connection takes no more calls.
    fn lost_one(&self) {
        if !self.is_open() {
            self.events.lost.send_replace(());
            self.events.availability.send_replace(());
        }
        self.wakeup.notify_one();
    }

    /// Removes closed connections, and returns whether another one is to be made.
    fn wants(&self) -> bool {
        let mut connections = Vec::clone(&self.connections.load());
        let before = connections.len();
        self.close_old(&connections);
        connections.retain(|connection| !connection.is_closed());
        let (none, wants_more) = (
            connections.is_empty(),
            self.wants_more.swap(false, Ordering::Relaxed),
        );
        let room = connections.len() + self.uploads.len() < self.settings.connections;
        let is_short = self.lacks_fresh(&connections) && self.may_grow();
        if connections.len() < before {
            self.set_connections(connections);
        }
        if none && before > 0 {
            self.set_health(Health::Connecting);
        }
        none || is_short || wants_more && room
    }

    /// Drops connections that have had no call since the last time, down to the policy's `min`. One
    /// that a client is pinned to stays, as the client's own would.
    fn close_idle(&self) {
        self.uploads.close_idle();
        let connections = self.connections.load();
        let (first, others) =
            connections.split_at(connections.len().min(self.settings.pooling.min));
        let used = others
            .iter()
            .filter(|one| one.was_used() || one.state.clients.count() > 0);
        self.set_connections(first.iter().chain(used).cloned().collect());
    }

    pub(super) fn add(&self, connection: Connection) {
        let mut connections = Vec::clone(&self.connections.load());
        connections.push(Arc::new(connection));
        self.set_connections(connections);
        // Waiting calls look again, and ask again if this is not enough.
        self.wants_more.store(false, Ordering::Relaxed);
        self.set_health(Health::Up {
            growth_failed: None,
        });
        self.events.availability.send_replace(());
    }

    /// Records that no connection could be made. Those that exist stay in use.
    fn failed(&self, cause: String, until: Instant) {
        let health = match self.is_open() {
            true => Health::Up {
                growth_failed: Some(Instant::now()),
            },
            false => Health::Down {
                cause: cause.into(),
                until,
            },
        };
        let down = matches!(health, Health::Down { .. });
        self.set_health(health);
        if down {
            self.events.lost.send_replace(());
        }
    }
}

/// Maintains a pool's connections until the pool is gone.
pub(super) async fn maintain(pool: Arc<ConnectionPool>) {
    let mut backoff = BACKOFF_MIN;
    let mut born: Option<Instant> = None;
    let mut next_check = Instant::now() + IDLE_TIMEOUT;
    let mut log_limit = LogLimit::default();
    loop {
        let wants_one = pool.wants();
        if pool.grow_for_clients().await {
            continue;
        }
        if !wants_one {
            let until = pool
                .next_review()
                .map_or(next_check, |at| at.min(next_check));
            _ = timeout_at(until, pool.wakeup.notified()).await;
            if Instant::now() >= next_check {
                pool.close_idle();
                next_check = Instant::now() + IDLE_TIMEOUT;
            }
            continue;
        }
        let lasted = born.map(|at| at.elapsed());
        if pool.connections.load().is_empty() && lasted.is_some_and(|lasted| lasted < BACKOFF_MIN) {
            // An upstream that closes connections as soon as they are made would cause a
            // tight loop.
            sleep(BACKOFF_MIN).await;
        }
        match connect_in_time(&pool).await {
            Ok(connection) => {
                pool.add(connection);
                (backoff, born) = (BACKOFF_MIN, Some(Instant::now()));
            }
            Err(cause) => {
                let cause = pool.target.with_hint(cause);
                if log_limit.count(1, Instant::now(), LOG_EVERY).is_some() {
                    tracing::warn!(upstream = %pool.target, %cause, "no connection to an upstream");
                }
                // With jitter, or a whole fleet would come back at once.
                let pause = backoff.min(BACKOFF_ASKED) * fastrand::u32(50..=100) / 100;
                let until = Instant::now() + pause;
                pool.failed(cause, until);
                sleep_until(until).await;
                // Ended early by a call that asks for a connection.
                let _ = timeout(backoff, pool.wakeup.notified()).await;
                backoff = (backoff * 2).min(BACKOFF_MAX);
            }
        }
    }
}

async fn connect_in_time(pool: &Arc<ConnectionPool>) -> Result<Connection, String> {
    let connect_timeout = pool.settings.connect_timeout;
    let made = timeout(connect_timeout, connect(pool)).await;
    made.unwrap_or_else(|_| Err(format!("no connection within {connect_timeout:?}")))
}

async fn connect(pool: &Arc<ConnectionPool>) -> Result<Connection, String> {
    let began = Instant::now();
    let socket = pool.target.dial(pool.keep_alive.is_some()).await?;
    let lost: Weak<ConnectionPool> = Arc::downgrade(pool);
    let ended = move || {
        if let Some(pool) = lost.upgrade() {
            pool.lost_one();
        }
    };
    let name = pool.target.to_string().into();
    let connection = Connection::open(socket, name, pool.keep_alive.clone(), ended).await?;
    pool.pinning.on_handshake(began.elapsed());
    Ok(connection)
}

#[cfg(test)]
mod tests;
