//! Tracks the connections of a listener and the resources that each uses. The code that accepts
//! connections and reads requests enforces the guards through it.
//!
//! A bound on the total alone would let the first clients shut the others out. So once the total
//! reaches its bound, ferry refuses only connections that have reached their *share*: the bound
//! divided by the number of connections. With a bound of 1,000 streams and 10 connections, a
//! connection with fewer than 100 streams is always served. For a given number of connections, the
//! total thus stays below twice the bound.

use std::{
    fmt, io,
    net::SocketAddr,
    sync::{
        Arc, Mutex,
        atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering::Relaxed},
    },
    time::{Duration, Instant},
};

use bytes::Bytes;
use ferry_base::{
    telemetry::{Refusal, Refusals},
    transport::ListenAddress,
};
use ferry_layers::internal::{lock, now};
use ferry_policy::Guards;
use tokio::{
    sync::{Notify, watch},
    time::sleep_until,
};

pub(crate) use drain::{HANDOVER_GRACE, drain_begins, handshake_grace_ends, listener_closes};
pub(crate) use incomplete::{IncompleteMessage, header_bytes};
pub(crate) use read_budget::ReadBudget;
pub(crate) use stream_table::StreamTable;

use self::cooldown::{Cooldown, Host};
pub(super) use self::idle::Idle;
use crate::{
    connected::Connected,
    memory::{self, Account, Charge},
};

mod cooldown;
mod drain;
mod idle;
mod incomplete;
mod memory_use;
mod read_budget;
mod shared_answer;
mod stream_table;

/// An unread answer below this size is not counted, since its stream takes as much memory anyway.
pub(crate) const SMALL: usize = 4 << 10;

/// The unused stream slots that any connection may keep. That many streams can arrive in one turn
/// of reading (`read_budget.rs`).
pub(crate) const SPARE_STREAMS: usize = 256;

/// The resources in use, either by one connection or by all connections of a listener.
#[derive(Debug, Default)]
struct Usage {
    streams: AtomicUsize,
    unfinished_bytes: AtomicUsize,
    /// Unused slots in h2's stream table (`stream_table.rs`). Those of connections that were asked
    /// to close are counted separately, so that connections that ignore the request do not get
    /// others closed.
    spare_streams: AtomicUsize,
    spare_streams_leaving: AtomicUsize,
}

/// All connections of one listener.
#[derive(Debug)]
pub(crate) struct Clients {
    connections: AtomicUsize,
    usage: Usage,
    /// Notifies the connection that has been idle longest.
    evict: Notify,
    /// The number of connections that wait on `evict` and have not been notified. Joining the
    /// queue, leaving it and notifying all happen under this lock. Otherwise a notification could
    /// reach a connection that was not counted.
    idle: Mutex<usize>,
    /// The number of connections that were evicted and have not closed yet.
    leaving: AtomicUsize,
    cooldown: Mutex<Cooldown>,
    refusals: Arc<Refusals>,
    /// Whether a drain has begun.
    drain: watch::Receiver<bool>,
    /// Whether the listening socket stays open for the next process.
    is_inherited: AtomicBool,
    /// The time of the latest `beat`, and the interval since the previous one.
    pulse: Mutex<Option<(Instant, Duration)>>,
}

impl Clients {
    pub(super) fn new(refusals: Arc<Refusals>, drain: watch::Receiver<bool>) -> Arc<Self> {
        Arc::new(Self {
            connections: AtomicUsize::new(0),
            usage: Usage::default(),
            evict: Notify::new(),
            idle: Mutex::default(),
            leaving: AtomicUsize::new(0),
            cooldown: Mutex::default(),
            refusals,
            drain,
            is_inherited: AtomicBool::new(false),
            pulse: Mutex::default(),
        })
    }

    pub(super) fn set_inherited(&self, is_inherited: bool) {
        self.is_inherited.store(is_inherited, Relaxed);
    }

    pub(super) fn is_inherited(&self) -> bool {
        self.is_inherited.load(Relaxed)
    }

    /// Records that the process is running. Idle connections have no timer of their own, so they
    /// detect a pause of the process from a long interval between beats.
    pub(super) fn beat(&self) {
        let (now, mut pulse) = (now(), lock(&self.pulse));
        *pulse = Some((now, pulse.map_or(Duration::ZERO, |(last, _)| now - last)));
    }

    pub(super) fn pulse(&self) -> Option<(Instant, Duration)> {
        *lock(&self.pulse)
    }

    #[cfg(test)]
    pub(super) fn of_a_test() -> Arc<Self> {
        Self::new(Arc::default(), watch::channel(false).1)
    }

    /// Registers a new connection from `peer`.
    pub(super) fn admit(
        self: &Arc<Self>,
        peer: String,
        guards: Arc<Guards>,
    ) -> Arc<ClientConnection> {
        self.connections.fetch_add(1, Relaxed);
        Arc::new(ClientConnection {
            clients: Arc::clone(self),
            guards,
            peer,
            usage: Usage::default(),
            budget: ReadBudget::default(),
            suspect: AtomicBool::new(false),
            leaving: AtomicBool::new(false),
            unread: AtomicUsize::new(0),
            account: Arc::default(),
            opened: now(),
            age_jitter: 0.9 + fastrand::f64() / 5.0,
            is_old: AtomicBool::new(false),
            keep_alive_ms: AtomicU64::new(0),
            connected: Arc::new(Connected::new()),
        })
    }

    /// Returns whether another connection may be admitted while `open` connections are open. If the
    /// listener is full or memory is short, tries to evict the connection that has been idle
    /// longest. Only a bounded number of evicted connections may be open at once.
    pub(super) fn has_room(&self, open: usize, guards: &Guards) -> bool {
        let may_leave = guards.most_open() - guards.max_connections;
        open < guards.max_connections && memory::admits_connection(open)
            || self.leaving.load(Relaxed) < may_leave && self.evict_idle()
    }

    /// Asks the connection that has been idle longest to close. Returns `false` if none is idle.
    fn evict_idle(&self) -> bool {
        let mut idle = lock(&self.idle);
        let Some(others) = idle.checked_sub(1) else {
            return false;
        };
        *idle = others;
        self.leaving.fetch_add(1, Relaxed);
        self.evict.notify_one();
        true
    }

    /// Records that a guard has refused `peer`.
    pub(super) fn refuse(&self, refusal: Refusal, peer: &str) {
        self.refusals.record(refusal, peer);
    }

    /// Records that accepting a connection at `address` failed.
    pub(super) fn record_accept_error(&self, address: &ListenAddress, error: &io::Error) {
        self.refusals.record_accept_error(address, error);
    }
}

/// One client's connection, and the resources that it uses.
#[derive(Debug)]
pub(crate) struct ClientConnection {
    clients: Arc<Clients>,
    guards: Arc<Guards>,
    peer: String,
    usage: Usage,
    budget: ReadBudget,
    suspect: AtomicBool,
    /// Whether the connection was evicted to make room for another.
    leaving: AtomicBool,
    /// The bytes of answers that the client has not read yet, without those below [`SMALL`].
    unread: AtomicUsize,
    /// The memory charged for its messages, in both directions.
    account: Arc<Account>,
    opened: Instant,
    /// A random factor from 0.9 to 1.1 for its maximum age, so that clients do not all reconnect at
    /// once.
    age_jitter: f64,
    is_old: AtomicBool,
    /// `guards.keep_alive` as of the connection's latest call; 0 if that is off.
    keep_alive_ms: AtomicU64,
    pub(crate) connected: Arc<Connected>,
}

impl Drop for ClientConnection {
    fn drop(&mut self) {
        if self.leaving.load(Relaxed) {
            self.clients.leaving.fetch_sub(1, Relaxed);
        }
        self.clients.connections.fetch_sub(1, Relaxed);
        self.set_streams(0);
        self.set_spare_streams(0, true);
    }
}

impl ClientConnection {
    /// Creates a connection on a listener of its own, for a test.
    #[cfg(test)]
    pub(crate) fn of_a_test(guards: Guards) -> Arc<Self> {
        Clients::of_a_test().admit("a client".into(), Arc::new(guards))
    }

    /// Creates a connection for a test, and returns it with the sender that begins its drain.
    #[cfg(test)]
    pub(crate) fn before_a_drain() -> (watch::Sender<bool>, Arc<Self>) {
        let (drain, begins) = watch::channel(false);
        let clients = Clients::new(Arc::default(), begins);
        (drain, clients.admit("a client".into(), Arc::default()))
    }

    pub(super) fn guards(&self) -> &Guards {
        &self.guards
    }

    pub(super) fn clients(&self) -> &Clients {
        &self.clients
    }

    /// Resolves when the connection's listener begins to drain, or is gone.
    pub(crate) fn drain_begins(&self) -> impl Future<Output = ()> + Send + use<> {
        let mut drain = self.clients.drain.clone();
        async move { drain_begins(&mut drain).await }
    }

    /// Returns the budget that limits how much is read and decompressed in one turn.
    pub(super) fn budget(&self) -> &ReadBudget {
        &self.budget
    }

    /// Returns each connection's share of `guards.max_unfinished_bytes`.
    pub(super) fn share_of_bytes(&self) -> usize {
        self.guards.max_unfinished_bytes / self.clients.connections.load(Relaxed).max(1)
    }

    /// Marks the connection as old if it has reached `max_age`, with jitter. An old connection is
    /// then asked to close. Called for each call.
    pub(super) fn check_age(&self, max_age: Duration) {
        if now() - self.opened >= max_age.mul_f64(self.age_jitter) {
            self.is_old.store(true, Relaxed);
        }
    }

    pub(super) fn is_old(&self) -> bool {
        self.is_old.load(Relaxed)
    }

    pub(super) fn set_keep_alive(&self, interval: Option<Duration>) {
        let millis = interval.unwrap_or_default().as_millis();
        self.keep_alive_ms
            .store(u64::try_from(millis).unwrap_or(u64::MAX), Relaxed);
    }

    /// Returns the interval at which the client is pinged, if it is pinged at all.
    pub(super) fn keep_alive(&self) -> Option<Duration> {
        let millis = self.keep_alive_ms.load(Relaxed);
        (millis > 0).then(|| Duration::from_millis(millis))
    }

    pub(super) fn peer(&self) -> &str {
        &self.peer
    }

    /// Records that the connection was evicted. It counts in `Clients::leaving` until it is
    /// dropped.
    pub(super) fn start_leaving(&self) {
        self.leaving.store(true, Relaxed);
    }

    /// Records that a guard has refused this client, or one of its calls.
    pub(super) fn refuse(&self, refusal: Refusal) {
        self.clients.refuse(refusal, &self.peer);
    }

    /// Records that this client was refused because of `error`, such as a failed TLS handshake or
    /// an HTTP/2 protocol error.
    pub(super) fn refuse_for(&self, refusal: Refusal, error: &impl fmt::Display) {
        let refusals = &self.clients.refusals;
        refusals.record_error(refusal, &self.peer, error);
    }

    /// Records that this connection is being closed for abuse, so that the next connection from its
    /// host must wait.
    pub(super) fn start_cooldown(&self) {
        lock(&self.clients.cooldown).cut(self.host(), now());
    }

    /// Waits briefly if a connection from the same host was just closed for abuse.
    pub(super) async fn cool_down(&self) {
        let until = lock(&self.clients.cooldown).until(self.host(), now());
        if let Some(until) = until {
            sleep_until(until.into()).await;
        }
    }

    fn host(&self) -> Host {
        self.peer.parse().ok().as_ref().map(SocketAddr::ip)
    }

    /// Sets the number of open streams. This is called once per turn and not for each call, since
    /// all threads contend for the listener's total.
    pub(super) fn set_streams(&self, streams: usize) {
        memory::recharge(
            self.usage.streams.load(Relaxed) * memory::CALL,
            streams * memory::CALL,
        );
        self.set(streams, |usage| &usage.streams);
    }

    /// Sets the number of unused slots in the stream table. `is_leaving` is whether the connection
    /// was asked to close.
    pub(super) fn set_spare_streams(&self, spare: usize, is_leaving: bool) {
        let (staying, leaving) = if is_leaving { (0, spare) } else { (spare, 0) };
        self.set(staying, |usage| &usage.spare_streams);
        self.set(leaving, |usage| &usage.spare_streams_leaving);
    }

    /// Returns whether this connection has reached its share of the unused stream slots, while
    /// their total exceeds the number of streams that may be open. Closing connections have a
    /// separate total. The bound exceeds the largest single table, so one connection alone never
    /// reaches it.
    pub(super) fn exceeds_spare_share(&self) -> bool {
        let of_one = StreamTable::largest(self.guards.max_streams);
        let bound = self.guards.max_streams_total.max(of_one).saturating_add(1);
        let is_over = |of: fn(&Usage) -> &AtomicUsize| {
            of(&self.usage).load(Relaxed) > SPARE_STREAMS && self.is_over(bound, of)
        };
        is_over(|usage| &usage.spare_streams) || is_over(|usage| &usage.spare_streams_leaving)
    }

    /// Sets one of this connection's counts, and adjusts the listener's total by the difference.
    /// Only the connection's own task may call this.
    fn set(&self, count: usize, of: impl Fn(&Usage) -> &AtomicUsize) {
        let before = of(&self.usage).load(Relaxed);
        if count == before {
            return;
        }
        of(&self.usage).store(count, Relaxed);
        let sum = of(&self.clients.usage);
        match count.checked_sub(before) {
            Some(more) => sum.fetch_add(more, Relaxed),
            None => sum.fetch_sub(before - count, Relaxed),
        };
    }

    /// Returns whether the listener has reached `guards.max_streams_total`, and this connection has
    /// reached its share.
    pub(super) fn exceeds_stream_share(&self) -> bool {
        let bound = self.guards.max_streams_total;
        self.is_over(bound, |usage| &usage.streams)
    }

    /// Records whether the client has recently reset calls right after making them.
    pub(super) fn suspect(&self, suspect: bool) {
        if self.suspect.load(Relaxed) != suspect {
            self.suspect.store(suspect, Relaxed);
        }
    }

    /// Returns whether this connection's calls should yield before they are forwarded, so that a
    /// reset that follows at once is seen first.
    pub(super) fn is_suspect(&self) -> bool {
        self.suspect.load(Relaxed)
    }

    /// Counts a locally produced `answer` until it is written to the client, since no upstream's
    /// flow control holds it back. Returns `None`, and records a refusal, if the connection then
    /// exceeds its share.
    pub(crate) fn try_hold_unread(self: &Arc<Self>, answer: Bytes) -> Option<Bytes> {
        let answer = self.hold_unread(answer);
        if answer.len() >= SMALL && self.exceeds_byte_share() {
            self.refuse(Refusal::UnfinishedBytes);
            return None;
        }
        Some(answer)
    }

    /// Counts `answer` as `try_hold_unread` does, but never refuses it: the caller must learn the
    /// outcome of its call. If the connection exceeds its share, its next calls are refused
    /// instead.
    pub(super) fn hold_unread(self: &Arc<Self>, answer: Bytes) -> Bytes {
        if answer.len() < SMALL {
            return answer;
        }
        let mut held = Unfinished::new(Arc::clone(self));
        held.grow_to(answer.len());
        self.unread.fetch_add(answer.len(), Relaxed);
        memory::recount_unread(0, answer.len());
        Bytes::from_owner(Unread { answer, held })
    }

    /// Returns whether the listener's incomplete messages and unread answers have reached
    /// `guards.max_unfinished_bytes`, and this connection has reached its share.
    pub(super) fn exceeds_byte_share(&self) -> bool {
        let bound = self.guards.max_unfinished_bytes;
        self.is_over(bound, |usage| &usage.unfinished_bytes)
    }

    /// Returns whether `exceeds_byte_share` holds, and most of this connection's bytes are unread
    /// answers. Another call would only add to them.
    pub(super) fn exceeds_unread_share(&self) -> bool {
        let held = self.usage.unfinished_bytes.load(Relaxed);
        self.exceeds_byte_share() && self.unread.load(Relaxed) > held / 2
    }

    /// Returns whether the listener's total has reached `bound`, and this connection its share of
    /// it.
    fn is_over(&self, bound: usize, of: impl Fn(&Usage) -> &AtomicUsize) -> bool {
        if of(&self.clients.usage).load(Relaxed) < bound {
            return false;
        }
        let share = bound / self.clients.connections.load(Relaxed).max(1);
        // A connection that holds nothing is served, even if its share rounds down to 0.
        of(&self.usage).load(Relaxed) >= share.max(1)
    }
}

/// The bytes held for a call whose message is incomplete, or whose answer is unread. They count
/// towards `guards.max_unfinished_bytes` until this is dropped.
#[derive(Debug)]
pub(super) struct Unfinished {
    of: Arc<ClientConnection>,
    charge: Charge,
}

impl Unfinished {
    pub(super) fn new(of: Arc<ClientConnection>) -> Self {
        let charge = of.account.open();
        Self { of, charge }
    }

    /// Raises the count to `bytes`. Returns `false` if the connection then exceeds its share.
    pub(super) fn grow_to(&mut self, bytes: usize) -> bool {
        let more = bytes.saturating_sub(self.charge.bytes());
        self.charge.grow(more);
        for usage in [&self.of.usage, &self.of.clients.usage] {
            usage.unfinished_bytes.fetch_add(more, Relaxed);
        }
        !self.of.exceeds_byte_share()
    }
}

impl Drop for Unfinished {
    fn drop(&mut self) {
        for usage in [&self.of.usage, &self.of.clients.usage] {
            usage
                .unfinished_bytes
                .fetch_sub(self.charge.bytes(), Relaxed);
        }
    }
}

/// An answer that counts as unread until it is dropped, which happens as soon as it is written.
struct Unread {
    answer: Bytes,
    held: Unfinished,
}

impl Drop for Unread {
    fn drop(&mut self) {
        memory::recount_unread(self.answer.len(), 0);
        let unread = &self.held.of.unread;
        unread.fetch_sub(self.answer.len(), Relaxed);
    }
}

impl AsRef<[u8]> for Unread {
    fn as_ref(&self) -> &[u8] {
        &self.answer
    }
}

#[cfg(test)]
mod tests;
