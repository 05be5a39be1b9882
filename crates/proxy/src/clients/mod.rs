//! The clients that are connected to a listener, and how much of it each of them takes.
//!
//! A bound on the sum alone would let the first clients shut the others out. So past the
//! bound, only a connection that has more than its share is refused; its share is the bound
//! divided by the number of connections. A client that takes little is always served, and the
//! sum stays below twice its bound.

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
use ferry_layers::{clock::now, lock::lock};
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

/// An answer smaller than this is not counted: its stream takes as much memory anyway.
pub(crate) const SMALL: usize = 4 << 10;

/// Any connection may keep room for so many streams: as many may arrive in one turn.
pub(crate) const SPARE_STREAMS: usize = 256;

/// What is counted for each connection, and for all of them together.
#[derive(Debug, Default)]
struct Usage {
    streams: AtomicUsize,
    unfinished_bytes: AtomicUsize,
    /// Room for streams that no call uses (`stream_table.rs`). That of connections which were asked
    /// to leave is counted apart, so that no others have to leave because of those who do not.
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
    /// How many connections wait on `evict` and have not been notified. Whoever joins the line,
    /// leaves it or notifies holds this lock; otherwise a notification could reach a connection
    /// that was not counted.
    idle: Mutex<usize>,
    /// How many were evicted and have not left yet.
    leaving: AtomicUsize,
    cooldown: Mutex<Cooldown>,
    refusals: Arc<Refusals>,
    /// Whether intake has ended.
    drain: watch::Receiver<bool>,
    /// Whether its socket stays open for the next process.
    is_inherited: AtomicBool,
    /// When the listener last ran, and how long after the time before.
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

    /// Notes that the process runs. Idle connections have no timer, and learn of a standstill here.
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

    /// Lets in one more connection, from `peer`.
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

    /// Whether another connection may be let in while `open` of them are open. If the listener
    /// is full, the connection that has been idle longest is asked to make room, and counts
    /// until it has left.
    pub(super) fn has_room(&self, open: usize, guards: &Guards) -> bool {
        let may_leave = guards.most_open() - guards.max_connections;
        open < guards.max_connections && memory::admits_connection(open)
            || self.leaving.load(Relaxed) < may_leave && self.evict_idle()
    }

    /// Asks the connection that has been idle longest to leave. Returns whether there is one.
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

    /// A client was refused before it was let in.
    pub(super) fn refuse(&self, refusal: Refusal, peer: &str) {
        self.refusals.record(refusal, peer);
    }

    /// A client could not be let in at all, at `address`.
    pub(super) fn record_accept_error(&self, address: &ListenAddress, error: &io::Error) {
        self.refusals.record_accept_error(address, error);
    }
}

/// One connection, and what it takes.
#[derive(Debug)]
pub(crate) struct ClientConnection {
    clients: Arc<Clients>,
    guards: Arc<Guards>,
    peer: String,
    usage: Usage,
    budget: ReadBudget,
    suspect: AtomicBool,
    /// It was asked to make room.
    leaving: AtomicBool,
    /// Bytes of counted answers that its client has not read.
    unread: AtomicUsize,
    /// Its messages in both directions.
    account: Arc<Account>,
    opened: Instant,
    /// The factor of its maximum age, so that clients do not all reconnect at once.
    age_jitter: f64,
    is_old: AtomicBool,
    /// `guards.keep_alive` as of its latest call; 0 if that is off.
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
    /// The one client of a test.
    #[cfg(test)]
    pub(crate) fn of_a_test(guards: Guards) -> Arc<Self> {
        Clients::of_a_test().admit("a client".into(), Arc::new(guards))
    }

    /// The one client of a test, and the sender that begins its drain.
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

    /// Resolves when its listener takes no more calls, or is gone.
    pub(crate) fn drain_begins(&self) -> impl Future<Output = ()> + Send + use<> {
        let mut drain = self.clients.drain.clone();
        async move { drain_begins(&mut drain).await }
    }

    /// How much is read and decoded for it at a time.
    pub(super) fn budget(&self) -> &ReadBudget {
        &self.budget
    }

    /// How many unfinished bytes each connection may hold if all hold as many.
    pub(super) fn share_of_bytes(&self) -> usize {
        self.guards.max_unfinished_bytes / self.clients.connections.load(Relaxed).max(1)
    }

    /// It makes a call, which is its last if it is older than `max_age`.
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

    /// How often its client is pinged, if at all.
    pub(super) fn keep_alive(&self) -> Option<Duration> {
        let millis = self.keep_alive_ms.load(Relaxed);
        (millis > 0).then(|| Duration::from_millis(millis))
    }

    pub(super) fn peer(&self) -> &str {
        &self.peer
    }

    /// It was asked to make room. It counts as leaving until it is gone.
    pub(super) fn start_leaving(&self) {
        self.leaving.store(true, Relaxed);
    }

    /// This client, or one of its calls, is refused.
    pub(super) fn refuse(&self, refusal: Refusal) {
        self.clients.refuse(refusal, &self.peer);
    }

    /// TLS with this client failed, or the HTTP/2 machine does not put up with it.
    pub(super) fn refuse_for(&self, refusal: Refusal, error: &impl fmt::Display) {
        let refusals = &self.clients.refusals;
        refusals.record_error(refusal, &self.peer, error);
    }

    /// Its connection is closed for abuse: the next one from its machine has to wait.
    pub(super) fn start_cooldown(&self) {
        lock(&self.clients.cooldown).cut(self.host(), now());
    }

    /// Waits a moment if a connection from its machine has just been closed for abuse.
    pub(super) async fn cool_down(&self) {
        let until = lock(&self.clients.cooldown).until(self.host(), now());
        if let Some(until) = until {
            sleep_until(until.into()).await;
        }
    }

    fn host(&self) -> Host {
        self.peer.parse().ok().as_ref().map(SocketAddr::ip)
    }

    /// Notes how many streams are open on it now. This is called once a turn, not for each
    /// call, since all threads share the sum.
    pub(super) fn set_streams(&self, streams: usize) {
        memory::recharge(
            self.usage.streams.load(Relaxed) * memory::CALL,
            streams * memory::CALL,
        );
        self.set(streams, |usage| &usage.streams);
    }

    /// Notes how much room for streams it keeps unused, and whether it was asked to leave.
    pub(super) fn set_spare_streams(&self, spare: usize, is_leaving: bool) {
        let (staying, leaving) = if is_leaving { (0, spare) } else { (spare, 0) };
        self.set(staying, |usage| &usage.spare_streams);
        self.set(leaving, |usage| &usage.spare_streams_leaving);
    }

    /// Whether the connections that stay, or those that leave, keep room for more streams than
    /// may be open, and this one has more than its share of that. One alone never does.
    pub(super) fn exceeds_spare_share(&self) -> bool {
        let of_one = StreamTable::largest(self.guards.max_streams);
        let bound = self.guards.max_streams_total.max(of_one).saturating_add(1);
        let is_over = |of: fn(&Usage) -> &AtomicUsize| {
            of(&self.usage).load(Relaxed) > SPARE_STREAMS && self.is_over(bound, of)
        };
        is_over(|usage| &usage.spare_streams) || is_over(|usage| &usage.spare_streams_leaving)
    }

    /// Sets one of its counts, which only its own task does, and moves the listener's sum by as much.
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

    /// Whether the listener has as many streams as it may have, and this connection has more
    /// than its share of them.
    pub(super) fn exceeds_stream_share(&self) -> bool {
        let bound = self.guards.max_streams_total;
        self.is_over(bound, |usage| &usage.streams)
    }

    /// Notes whether calls were lately reset as soon as they were made.
    pub(super) fn suspect(&self, suspect: bool) {
        if self.suspect.load(Relaxed) != suspect {
            self.suspect.store(suspect, Relaxed);
        }
    }

    /// Whether to look at this connection's calls again before they go anywhere, since they
    /// may have been reset by then.
    pub(super) fn is_suspect(&self) -> bool {
        self.suspect.load(Relaxed)
    }

    /// Counts an answer that was made here until its client has read it, since no upstream
    /// holds it back meanwhile. Returns `None`, and counts a refusal, if that is too much.
    pub(crate) fn try_hold_unread(self: &Arc<Self>, answer: Bytes) -> Option<Bytes> {
        let answer = self.hold_unread(answer);
        if answer.len() >= SMALL && self.exceeds_byte_share() {
            self.refuse(Refusal::UnfinishedBytes);
            return None;
        }
        Some(answer)
    }

    /// Like `try_hold_unread`, for an answer that the caller must have because it reports what
    /// has happened. If that is too much, this connection's next calls are refused instead.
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

    /// Whether the listener holds as many bytes of incomplete messages and unread answers as
    /// it may, and this connection has more than its share of them.
    pub(super) fn exceeds_byte_share(&self) -> bool {
        let bound = self.guards.max_unfinished_bytes;
        self.is_over(bound, |usage| &usage.unfinished_bytes)
    }

    /// Whether `exceeds_byte_share` holds, and most of this connection's bytes are unread answers.
    /// Another call would add to them.
    pub(super) fn exceeds_unread_share(&self) -> bool {
        let held = self.usage.unfinished_bytes.load(Relaxed);
        self.exceeds_byte_share() && self.unread.load(Relaxed) > held / 2
    }

    fn is_over(&self, bound: usize, of: impl Fn(&Usage) -> &AtomicUsize) -> bool {
        if of(&self.clients.usage).load(Relaxed) < bound {
            return false;
        }
        let share = bound / self.clients.connections.load(Relaxed).max(1);
        // Who holds nothing is served, even where there are more connections than the bound.
        of(&self.usage).load(Relaxed) >= share.max(1)
    }
}

/// The bytes held for a call whose message has not come whole, or whose answer has not been
/// read.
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

    /// Notes that the call holds so many bytes now. Returns whether it may go on.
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

/// An answer that counts as unread until it is dropped, which happens as soon as it is
/// written.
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
