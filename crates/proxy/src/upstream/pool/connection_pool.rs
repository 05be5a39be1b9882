//! The pool of HTTP/2 connections to one address of an upstream. An `AddressSet` has one pool for
//! each address.
//!
//! The task [`maintain`] opens connections on demand and replaces lost ones; calls only look them
//! up. If a call finds no connection with room, there are three cases:
//!
//! - The first connection is being opened. The call waits for it.
//! - There is no connection, and the last attempt has just failed. The call fails at once, since
//!   calls that waited for an unreachable upstream would only pile up.
//! - All connections are full. The call waits until another connection opens or a call ends. If the
//!   last attempt to add a connection failed, calls keep using the existing ones, and wait only at
//!   the upstream's stream limit.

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
use ferry_layers::internal::now;
use ferry_policy::Connections;
use tokio::{
    sync::{Notify, watch},
    time::{Instant, sleep, sleep_until, timeout, timeout_at},
};

pub(crate) use self::affinity::Affinity;
use super::{
    balance::{Ejection, Load, Ready},
    connection::{CallCount, Connection},
    dial::Target,
    health_checks::{Health, PolledServices, Staleness},
    http1::Http1Client,
    keep_alive::KeepAlive,
    passive_health::{ErrorShare, Failures, HealthSignal},
};

/// The initial backoff between attempts to connect. It doubles with each failure. Otherwise a fleet
/// whose certificate has expired would keep its upstream busy with handshakes.
const BACKOFF_MIN: Duration = Duration::from_millis(50);
/// The maximum backoff while calls are asking for a connection.
const BACKOFF_ASKED: Duration = Duration::from_millis(500);
/// The maximum additional backoff while no call asks for a connection. It is also the time for
/// which a pool stops growing after it has failed to add a connection.
const BACKOFF_MAX: Duration = Duration::from_secs(5);
/// Once a pool has this many connections, calls may exceed `ROOM` on each. Load then adds a
/// connection only if the existing ones are at their stream limit or blocked by flow control.
///
/// Each connection may hold a full flow-control window of unread replies. Without this bound,
/// callers that never read could exhaust memory by causing ever more connections.
const SPREAD: usize = 2;
/// How long a health check waits for a connection with a free stream. It then queues on a full one.
const CHECK_WAIT: Duration = Duration::from_millis(250);
/// The minimum interval between warnings that an address cannot be reached.
const LOG_EVERY: Duration = Duration::from_secs(60);
/// The interval between checks for idle connections. `close_idle` drops those that were unused for
/// a whole interval.
const IDLE_TIMEOUT: Duration = Duration::from_secs(60);

/// How a pool opens and keeps its connections.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct PoolSettings {
    /// The time limit for opening a connection, including the handshakes.
    pub connect_timeout: Duration,
    /// The maximum number of connections to one address.
    pub connections: usize,
    /// The interval between PINGs on a connection with open calls, if the policy sets `keep_alive`.
    pub keep_alive: Option<Duration>,
    /// See [`Connections::min`].
    pub min: usize,
    /// See [`Connections::spread`].
    pub spread: usize,
    /// See [`Connections::max_age`].
    pub max_age: Option<Duration>,
    pub polls_health: bool,
}

impl PoolSettings {
    /// Returns whether each client is pinned to one connection for its calls outside shared
    /// batches.
    pub(crate) const fn pins_clients(&self) -> bool {
        self.spread > self.min
    }
}

impl From<Connections> for PoolSettings {
    fn from(connections: Connections) -> Self {
        Self {
            connect_timeout: Duration::from_secs(5),
            connections: connections.max,
            keep_alive: connections.keep_alive,
            min: connections.min,
            spread: connections.spread,
            max_age: connections.max_age,
            polls_health: true,
        }
    }
}

impl Default for PoolSettings {
    fn default() -> Self {
        Connections::default().into()
    }
}

/// Whether a pool can connect to its address.
#[derive(Clone, Debug)]
enum Connectivity {
    /// The first attempt is in progress, or the first since the pool lost its last connection.
    Connecting,
    Up {
        /// When the last attempt to add a connection failed; `None` if it succeeded.
        growth_failed: Option<Instant>,
    },
    Down {
        cause: Arc<str>,
        /// The earliest time of the next attempt. Until then, calls fail at once.
        until: Instant,
    },
    /// The address was removed, and the pool never connects again.
    Retired(Arc<str>),
}

/// The channels that the pools of an upstream share with their `AddressSet`.
#[derive(Clone, Debug, Default)]
pub(super) struct PoolEvents {
    /// Signals that a pool has lost its last connection, or has none and failed to connect.
    pub(super) lost: watch::Sender<()>,
    /// Signals that a pool has added a connection or lost its last one. A waiting call may then
    /// find a better pool.
    pub(super) availability: watch::Sender<()>,
    /// The services whose health each pool polls.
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
    connectivity: watch::Sender<Connectivity>,
    /// Wakes [`maintain`] when a connection is lost or another one is needed.
    wakeup: Notify,
    /// Whether a call has asked for another connection.
    wants_more: AtomicBool,
    /// The index of the connection that `next_in_turn` chose last.
    turn: AtomicUsize,
    /// Set when the address has returned UNAVAILABLE or failed several calls in a row, and cleared
    /// when it serves a call.
    ejection: ArcSwapOption<Ejection>,
    failures: Failures,
    pub(crate) errors: ErrorShare,
    pub(super) health: Health,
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
            connectivity: watch::Sender::new(Connectivity::Connecting),
            wakeup: Notify::new(),
            wants_more: AtomicBool::new(false),
            turn: AtomicUsize::new(0),
            ejection: ArcSwapOption::empty(),
            failures: Failures::default(),
            errors: ErrorShare::default(),
            health: Health::default(),
            staleness: Staleness::default(),
            events,
            call_count: Arc::default(),
            keep_alive: settings.keep_alive.map(KeepAlive::new).map(Arc::new),
            http1: OnceLock::new(),
        })
    }

    /// Returns the HTTP/1.1 client for the same address.
    pub(crate) fn http1(&self) -> &Http1Client {
        self.http1.get_or_init(|| Http1Client::new(&self.target))
    }

    /// Returns the state by which the load balancer ranks this pool for a call of `method`.
    pub(crate) fn load(&self, method: &str) -> Load {
        let ejection = |ejection: &Arc<Ejection>| ejection.is_on(now());
        Load {
            ready: match self.is_open() {
                false => Ready::No,
                true if self.health.is_not_serving(method) => Ready::NotServing,
                true if self.ejection.load().as_ref().is_some_and(ejection) => Ready::Ejected,
                true => Ready::Yes,
            },
            unanswered: self.call_count.unanswered.count(),
            is_stalled: self.call_count.unanswered.is_stalled(),
            errors: self.errors.percent(),
        }
    }

    /// Returns the connections that accept calls.
    pub(super) fn open_connections(&self) -> Vec<Arc<Connection>> {
        let all = self.connections.load();
        all.iter()
            .filter(|connection| !connection.is_closed())
            .cloned()
            .collect()
    }

    /// Returns whether some connection accepts calls. `connectivity` is not used, because it may
    /// lag: the [`maintain`] task may be waiting for an attempt to connect that hangs.
    pub(super) fn is_open(&self) -> bool {
        self.connections
            .load()
            .iter()
            .any(|connection| !connection.is_closed())
    }

    /// Waits until some connection accepts calls, and returns it. Does not trigger an attempt to
    /// connect.
    async fn first_connection(&self) -> Arc<Connection> {
        let mut availability = self.events.availability.subscribe();
        loop {
            let connections = self.connections.load_full();
            if let Some(open) = connections.iter().find(|one| !one.is_closed()) {
                return Arc::clone(open);
            }
            drop(connections);
            // This cannot fail, since the pool owns the sender.
            let _ = availability.changed().await;
        }
    }

    /// Waits for a connection for health checks. That is the first one, unless it is at its stream
    /// limit: its calls may be streams that stay open for days.
    pub(super) async fn connection_for_checks(&self) -> Arc<Connection> {
        let first = self.first_connection().await;
        if first.has_stream() {
            return first;
        }
        match timeout(CHECK_WAIT, self.connected()).await {
            Ok(Ok(other)) => other,
            Ok(Err(_)) | Err(_) => first,
        }
    }

    /// Records that the load balancer has chosen this pool for a call. If the pool's ejection has
    /// expired, that call tests the address: the pool is ejected again for a longer time, until a
    /// `Serving` response ends the ejection.
    pub(super) fn chosen(&self) {
        if let Some(ejection) = &*self.ejection.load()
            && !ejection.is_on(now())
        {
            self.ejection.store(Some(Arc::new(ejection.again(now()))));
        }
    }

    /// Ejects the address or ends its ejection, if a response's `signal` calls for that.
    pub(crate) fn report(&self, signal: HealthSignal) {
        if let Some(ejects) = self.failures.ejects(signal)
            && ejects != self.ejection.load().is_some()
        {
            let ejection = ejects.then(|| Arc::new(Ejection::since(now())));
            self.ejection.store(ejection);
        }
    }

    /// Returns why the pool has no connection; `None` if it has one or is making its first attempt.
    pub(super) fn down(&self) -> Option<Arc<str>> {
        match &*self.connectivity.borrow() {
            Connectivity::Down { cause, .. } | Connectivity::Retired(cause) => {
                Some(Arc::clone(cause))
            }
            Connectivity::Connecting | Connectivity::Up { .. } => None,
        }
    }

    /// Returns a connection for one call.
    ///
    /// If calls are spread, `next_in_turn` chooses. Otherwise this is the first connection with
    /// room, or else the least loaded one that has a free stream. The last resort is an upload
    /// connection.
    ///
    /// Returns `None` if no connection can take the call, or if the call should wait for a new one,
    /// which this method then requests.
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
            // Wait for the new connection, unless the last attempt failed and a stream is free.
            // Each further attempt may take just as long to fail.
            if !(self.has_growth_failed() && connection.has_stream()) {
                return None;
            }
        }
        match connection.has_stream() {
            true => Some(Arc::clone(connection)),
            false => self.uploads.connection(1),
        }
    }

    /// Opens a connection outside the pool, which no client's calls will use.
    pub(crate) async fn connect_apart(self: &Arc<Self>) -> Option<Arc<Connection>> {
        connect_in_time(self).await.ok().map(Arc::new)
    }

    /// Returns whether the pool may try to add a connection: it is not retired, and not backing off
    /// after a failure to add one.
    fn may_grow(&self) -> bool {
        match &*self.connectivity.borrow() {
            Connectivity::Up { growth_failed } => {
                growth_failed.is_none_or(|since| since.elapsed() >= BACKOFF_MAX)
            }
            Connectivity::Connecting | Connectivity::Down { .. } => true,
            Connectivity::Retired(_) => false,
        }
    }

    /// Returns whether the pool is up, but its last attempt to add a connection failed.
    fn has_growth_failed(&self) -> bool {
        let connectivity = self.connectivity.borrow();
        matches!(
            *connectivity,
            Connectivity::Up {
                growth_failed: Some(_)
            }
        )
    }

    /// Waits for a connection that can take a call. Fails if the pool is retired, or is down and
    /// backing off.
    pub(super) async fn connected(&self) -> Result<Arc<Connection>, Arc<str>> {
        let mut connectivity = self.connectivity.subscribe();
        let mut freed = false;
        loop {
            let now = connectivity.borrow_and_update().clone();
            if let Some(connection) = self.connection() {
                if freed {
                    // Pass the notification on. Two calls that end together may wake only one
                    // waiter, although there is room for two.
                    self.call_count.freed.notify_one();
                }
                return Ok(connection);
            }
            // After a failure to add a connection, wake up when the backoff ends. The pool makes
            // another attempt only if a call asks for one.
            let again = match &now {
                Connectivity::Up { growth_failed } => {
                    growth_failed.map(|since| since + BACKOFF_MAX)
                }
                _ => None,
            };
            let again = again.filter(|at| *at > Instant::now());
            match now {
                Connectivity::Down { cause, until } if Instant::now() < until => return Err(cause),
                Connectivity::Retired(cause) => return Err(cause),
                // `Up` may be outdated: all connections may have just closed, before `maintain` has
                // noticed.
                Connectivity::Down { .. } | Connectivity::Up { .. } => self.wakeup.notify_one(),
                Connectivity::Connecting => {}
            }
            tokio::select! {
                // This cannot fail, since the pool owns the sender.
                _ = connectivity.changed() => {}
                () = self.call_count.freed.notified() => freed = true,
                () = sleep_until(again.unwrap_or_else(Instant::now)), if again.is_some() => {}
            }
        }
    }

    /// Shortens the backoff of a pool that is down, because a call is waiting for a connection.
    pub(super) fn reconnect_soon(&self) {
        if matches!(*self.connectivity.borrow(), Connectivity::Down { .. }) {
            self.wakeup.notify_one();
        }
    }

    /// Closes the pool because its address no longer belongs to the upstream, and wakes the waiting
    /// calls with an error. A streaming reply may hold the pool for days, but then keeps only its
    /// own connection open.
    pub(super) fn retire(&self) {
        let cause = "the upstream's name no longer resolves to this address";
        self.set_connectivity(Connectivity::Retired(cause.into()));
        self.connections.store(Arc::default());
        self.uploads.retire();
    }

    /// Replaces the list of connections, unless the pool is retired.
    fn set_connections(&self, connections: Vec<Arc<Connection>>) {
        self.connections.store(Arc::new(connections));
        if matches!(*self.connectivity.borrow(), Connectivity::Retired(_)) {
            self.connections.store(Arc::default());
        }
    }

    /// Changes the pool's connectivity, unless it is retired.
    fn set_connectivity(&self, to: Connectivity) {
        self.connectivity.send_if_modified(|connectivity| {
            let lives = !matches!(connectivity, Connectivity::Retired(_));
            if lives {
                *connectivity = to;
            }
            lives
        });
    }

    /// Closes `connection` to new calls. Its open calls run to completion.
    pub(crate) fn lose(&self, connection: &Connection) {
        if connection.state.close() {
            self.lost_one();
        }
    }

    /// Wakes [`maintain`] after a connection has closed. If it was the last, also notifies the
    /// `AddressSet`.
    fn lost_one(&self) {
        if !self.is_open() {
            self.events.lost.send_replace(());
            self.events.availability.send_replace(());
        }
        self.wakeup.notify_one();
    }

    /// Removes closed and expired connections, and returns whether to open another.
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
            self.set_connectivity(Connectivity::Connecting);
        }
        none || is_short || wants_more && room
    }

    /// Drops the connections that have had no call since the last check, except for the first
    /// `min`. A connection with a pinned client stays open, as that client's direct connection
    /// would.
    fn close_idle(&self) {
        self.uploads.close_idle();
        let connections = self.connections.load();
        let (first, others) = connections.split_at(connections.len().min(self.settings.min));
        let used = others
            .iter()
            .filter(|one| one.was_used() || one.state.clients.count() > 0);
        self.set_connections(first.iter().chain(used).cloned().collect());
    }

    pub(super) fn add(&self, connection: Connection) {
        let mut connections = Vec::clone(&self.connections.load());
        connections.push(Arc::new(connection));
        self.set_connections(connections);
        // Waiting calls wake up, and ask again if this connection is not enough.
        self.wants_more.store(false, Ordering::Relaxed);
        self.set_connectivity(Connectivity::Up {
            growth_failed: None,
        });
        self.events.availability.send_replace(());
    }

    /// Records a failed attempt to connect. Existing connections stay in use. If there are none,
    /// the pool is down and calls fail at once until `until`.
    fn failed(&self, cause: String, until: Instant) {
        let connectivity = match self.is_open() {
            true => Connectivity::Up {
                growth_failed: Some(Instant::now()),
            },
            false => Connectivity::Down {
                cause: cause.into(),
                until,
            },
        };
        let down = matches!(connectivity, Connectivity::Down { .. });
        self.set_connectivity(connectivity);
        if down {
            self.events.lost.send_replace(());
        }
    }
}

/// Opens, replaces and drops the connections of `pool`. Runs until its task is aborted.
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
            // Avoid a tight loop if the upstream closes each connection as soon as it opens.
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
                // Add jitter, so that the sidecars of a fleet do not all reconnect at once.
                let pause = backoff.min(BACKOFF_ASKED) * fastrand::u32(50..=100) / 100;
                let until = Instant::now() + pause;
                pool.failed(cause, until);
                sleep_until(until).await;
                // A call that needs a connection cuts this second wait short.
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
