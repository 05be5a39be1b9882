//! [`PolledServices`], through which calls and clients' Watches tell the pollers what to poll, and
//! how often.

use std::{
    collections::BTreeMap,
    sync::{
        Arc, Mutex,
        atomic::{AtomicBool, AtomicUsize, Ordering},
    },
    time::Duration,
};

use ferry_layers::internal::lock;
use tokio::{sync::watch, time::Instant};

/// The maximum number of polled services, and the maximum length of a name. Clients choose the
/// names, so both need a bound.
const MAX_SERVICES: usize = 8;
const MAX_NAME_BYTES: usize = 256;
/// How long a service counts as watched after `on_watch`, which each open Watch repeats several
/// times a second.
const WATCH_LASTS: Duration = Duration::from_secs(3);

/// The state that the pollers of an `AddressSet` share: the services to poll, and whether any call
/// depends on the results.
#[derive(Clone, Debug, Default)]
pub(crate) struct PolledServices {
    /// The services to poll. `""` stands for the whole server.
    pub(super) names: watch::Sender<Vec<Arc<str>>>,
    /// Wakes the pollers that wait for a use.
    used: watch::Sender<()>,
    /// Whether a client has ever called Watch.
    pub(super) is_watched: Arc<AtomicBool>,
    /// When each of the `names` last had a watcher.
    watched_at: Arc<Mutex<BTreeMap<Arc<str>, Instant>>>,
    /// Whether a poller is waiting for the next use. Most calls only read this flag, and skip
    /// `used`.
    awaits_use: Arc<AtomicBool>,
    /// The number of addresses whose verdict is stale. Most calls only need to read this counter.
    pub(super) stale: Arc<AtomicUsize>,
}

impl PolledServices {
    /// Starts to poll `service`, unless that would exceed `MAX_SERVICES` or `MAX_NAME_BYTES`.
    pub(crate) fn add(&self, service: &str) {
        self.names.send_if_modified(|all| {
            let has_room = all.len() < MAX_SERVICES && service.len() <= MAX_NAME_BYTES;
            let is_new = has_room && !all.iter().any(|known| **known == *service);
            all.extend(is_new.then(|| service.into()));
            is_new
        });
    }

    /// Records that a client watches `service`. The pollers may then call Watch too, since without
    /// ferry that client would call it at each address.
    pub(crate) fn on_watch(&self, service: &str) {
        let mut is_new = !self.is_watched.swap(true, Ordering::AcqRel);
        if let Some(name) = self
            .names
            .borrow()
            .iter()
            .find(|known| ***known == *service)
        {
            let earlier = lock(&self.watched_at).insert(Arc::clone(name), Instant::now());
            // A watcher that returns must not shorten the pause after a costly Check.
            is_new |= earlier.is_none();
        }
        if is_new {
            // Wake the pollers. A poller whose Check was refused would otherwise sleep for a
            // minute.
            self.names.send_modify(|_| {});
        }
    }

    pub(super) fn has_watcher(&self, service: &str) -> bool {
        lock(&self.watched_at)
            .get(service)
            .is_some_and(|at| at.elapsed() < WATCH_LASTS)
    }

    /// Records a use, and wakes the pollers that wait for one.
    pub(crate) fn on_use(&self) {
        if self.awaits_use.load(Ordering::Relaxed) && self.awaits_use.swap(false, Ordering::AcqRel)
        {
            self.used.send_replace(());
        }
    }

    /// Returns whether a call may have to wait for a fresh verdict.
    pub(crate) fn has_stale(&self) -> bool {
        self.stale.load(Ordering::Relaxed) > 0
    }

    /// Returns a receiver that is notified of the next use.
    pub(super) fn next_use(&self) -> watch::Receiver<()> {
        let used = self.used.subscribe();
        self.awaits_use.store(true, Ordering::Release);
        used
    }
}
