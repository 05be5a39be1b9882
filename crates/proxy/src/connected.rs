//! The clients that are connected to this process. Directly, each would have its own connection to
//! the upstream. So their number bounds how many ferry makes, and each is pinned to one of them.

use std::sync::{
    Arc, Mutex, Weak,
    atomic::{AtomicBool, AtomicUsize, Ordering::Relaxed},
};

use ferry_layers::lock::lock;

static CONNECTED: AtomicUsize = AtomicUsize::new(0);

/// One client, until this is dropped. As an extension of a request, an `Arc` of it selects the
/// client's own upstream connection.
#[derive(Debug)]
pub(crate) struct Connected {
    /// Its connection to each address that it has called.
    pins: Mutex<Vec<Weak<()>>>,
    is_dismissed: AtomicBool,
}

/// The clients that are pinned to one upstream connection. Each holds a weak reference, so neither
/// side keeps the other alive.
#[derive(Debug, Default)]
pub(crate) struct Pinned(Arc<()>);

impl Pinned {
    pub(crate) fn count(&self) -> usize {
        Arc::weak_count(&self.0)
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

    /// Has its connection send GOAWAY, by its next periodic check.
    pub(crate) fn dismiss(&self) {
        self.is_dismissed.store(true, Relaxed);
    }

    pub(crate) fn is_dismissed(&self) -> bool {
        self.is_dismissed.load(Relaxed)
    }

    pub(crate) fn count() -> usize {
        CONNECTED.load(Relaxed)
    }

    pub(crate) fn pin_to(&self, connection: &Pinned) {
        let mut pins = lock(&self.pins);
        pins.retain(|pin| pin.strong_count() > 0);
        pins.push(Arc::downgrade(&connection.0));
    }

    /// The first of `connections` that it is pinned to.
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
