//! Counts the clients that are connected to this process, and records the upstream connection to
//! which each is *pinned*. The connection pools use both.
//!
//! Without ferry, each client would have its own connection to the upstream. The number of clients
//! therefore bounds how many connections ferry spreads calls over.
//!
//! A client's keepalive PINGs end at ferry. They are recorded here, so that the upstream
//! connections that carry its calls are probed instead (`upstream/pool/liveness.rs`).

use std::sync::{
    Arc, Mutex, Weak,
    atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering::Relaxed},
};

use ferry_layers::internal::lock;

static CONNECTED: AtomicUsize = AtomicUsize::new(0);
static KEEPALIVES: AtomicU64 = AtomicU64::new(0);

/// A connected client, which is counted until this is dropped. As a request extension, an
/// `Arc<Connected>` selects the upstream connection to which the client is pinned.
#[derive(Debug)]
pub(crate) struct Connected {
    /// The client's upstream connection for each address that it has called.
    pins: Mutex<Vec<Weak<AtomicBool>>>,
    is_dismissed: AtomicBool,
}

/// The set of clients that are pinned to one upstream connection. Each client holds a weak
/// reference, so neither side keeps the other alive. The flag is set by a keepalive PING of any of
/// these clients.
#[derive(Debug, Default)]
pub(crate) struct Pinned(Arc<AtomicBool>);

impl Pinned {
    pub(crate) fn count(&self) -> usize {
        Arc::weak_count(&self.0)
    }

    /// Returns whether one of these clients has sent a keepalive PING since this method last ran.
    pub(crate) fn take_keepalive(&self) -> bool {
        self.0.swap(false, Relaxed)
    }
}

impl Connected {
    pub(crate) fn new() -> Self {
        CONNECTED.fetch_add(1, Relaxed);
        Self {
            pins: Mutex::default(),
            is_dismissed: AtomicBool::new(false),
        }
    }

    /// Makes the client's connection send GOAWAY, at the latest at its next periodic check.
    pub(crate) fn dismiss(&self) {
        self.is_dismissed.store(true, Relaxed);
    }

    pub(crate) fn is_dismissed(&self) -> bool {
        self.is_dismissed.load(Relaxed)
    }

    pub(crate) fn count() -> usize {
        CONNECTED.load(Relaxed)
    }

    /// Records that the client has sent a keepalive PING.
    pub(crate) fn on_keepalive(&self) {
        KEEPALIVES.fetch_add(1, Relaxed);
        for pin in lock(&self.pins).iter().filter_map(Weak::upgrade) {
            pin.store(true, Relaxed);
        }
    }

    /// Returns the number of keepalive PINGs that all clients have sent.
    pub(crate) fn keepalives() -> u64 {
        KEEPALIVES.load(Relaxed)
    }

    pub(crate) fn pin_to(&self, connection: &Pinned) {
        let mut pins = lock(&self.pins);
        pins.retain(|pin| pin.strong_count() > 0);
        pins.push(Arc::downgrade(&connection.0));
    }

    /// Returns the first of `connections` to which this client is pinned.
    pub(crate) fn find<'a, C>(
        &self,
        mut connections: impl Iterator<Item = &'a C>,
        clients: impl Fn(&C) -> &Pinned,
    ) -> Option<&'a C> {
        let pins = lock(&self.pins);
        connections.find(|connection| {
            let address = Arc::as_ptr(&clients(connection).0);
            pins.iter().any(|pin| pin.as_ptr() == address)
        })
    }
}

impl Drop for Connected {
    fn drop(&mut self) {
        CONNECTED.fetch_sub(1, Relaxed);
    }
}
