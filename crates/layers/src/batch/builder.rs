//! [`Builder`], the library's simplest entry point. It wraps an async function in the batch layer
//! and the limit layer.

use std::{
    fmt,
    hash::Hash,
    num::NonZeroU32,
    pin::Pin,
    sync::Arc,
    task::{Context, Poll, ready},
    time::Duration,
};

use tokio::sync::{AcquireError, OwnedSemaphorePermit, Semaphore};
use tower::{Service, ServiceBuilder};

use super::{
    Answer, Batch, BatchError, BatchLayer, Batcher, Close, Coalesce, QueueSettings, WindowSettings,
};
use crate::limit::{Algorithm, LimitLayer, LimitSettings};

/// Lets a few batches overlap their IO. The limit is fixed because the adaptive one merges little
/// until latency rises, whereas a user of the builder has already decided that batches are cheaper.
const DEFAULT_LIMIT: LimitSettings = LimitSettings {
    algorithm: Algorithm::Fixed,
    min: 1,
    max: 4,
};

/// Builds a service for single items from an async function that processes a batch of them.
///
/// ```
/// use ferry_layers::batch::{Builder, WithCause};
/// # #[derive(Clone)] struct Database;
/// # impl Database {
/// #     async fn insert(&self, names: Vec<&str>) -> Result<Vec<usize>, tower::BoxError> { Ok((0..names.len()).collect()) }
/// # }
/// # #[tokio::main(flavor = "current_thread")] async fn main() -> Result<(), tower::BoxError> {
/// # let db = Database;
///
/// // `db.insert` stores many names in one commit, and returns their ids.
/// // Callers wait while 1,000 names are queued.
/// let inserts = Builder::new().size(100).backpressure(1_000).build(move |names| {
///     // Several batches may run at once, so each takes its own handle.
///     let db = db.clone();
///     async move { db.insert(names).await }
/// });
/// let id = inserts.submit("ferry").await.map_err(WithCause)?;
/// # assert_eq!(id, 0);
/// # Ok(()) }
/// ```
#[must_use]
pub struct Builder<T, K = ()> {
    key: Box<dyn Fn(&T) -> K + Send + Sync>,
    settings: Settings,
}

#[derive(Clone, Copy, Debug)]
struct Settings {
    window: WindowSettings,
    limit: LimitSettings,
    capacity: Option<usize>,
    /// Whether the user has called [`Builder::linger`].
    has_linger: bool,
}

impl<T> Builder<T> {
    /// Creates a builder with the default settings.
    pub fn new() -> Self {
        Self {
            key: Box::new(|_| ()),
            settings: Settings {
                window: WindowSettings::default(),
                limit: DEFAULT_LIMIT,
                capacity: None,
                has_linger: false,
            },
        }
    }
}

impl<T> Default for Builder<T> {
    fn default() -> Self {
        Self::new()
    }
}

impl<T: Send + Sync + 'static, K: Clone + Eq + Hash + Send + Sync + 'static> Builder<T, K> {
    /// Sets the most items in a batch; 500 by default.
    ///
    /// # Panics
    /// If `items` is 0.
    pub fn size(mut self, items: u32) -> Self {
        self.settings.window.max_entries = NonZeroU32::new(items).expect("size must be at least 1");
        self
    }

    /// Sets the longest time that an item waits for its batch to fill; 2 ms by default. While the
    /// function is idle, items are sent at once.
    ///
    /// The adaptive limit of [`LimitSettings::default`] ignores this linger, and
    /// [`build`](Self::build) then logs a warning. Use [`fixed_linger`](Self::fixed_linger) with
    /// that limit.
    pub fn linger(mut self, linger: Duration) -> Self {
        self.settings.window.linger = linger;
        self.settings.window.close = Close::Adaptive;
        self.settings.has_linger = true;
        self
    }

    /// Makes a partial batch wait this long for more items, under any limit, and even while the
    /// function is idle. The limit may hold the batch longer while the function is busy.
    ///
    /// Whichever of this method and [`linger`](Self::linger) is called last takes effect.
    pub fn fixed_linger(mut self, linger: Duration) -> Self {
        self.settings.window.linger = linger;
        self.settings.window.close = Close::Fixed;
        self
    }

    /// Groups items by `key`. Only items with equal keys share a batch.
    pub fn key<L>(self, key: impl Fn(&T) -> L + Send + Sync + 'static) -> Builder<T, L> {
        Builder {
            key: Box::new(key),
            settings: self.settings,
        }
    }

    /// Sets how many batches may run at once; 4 by default. [`LimitSettings::default`] adapts to
    /// the function's latency, and prefers concurrent calls to larger batches until that latency
    /// rises.
    pub fn limit(mut self, limit: LimitSettings) -> Self {
        self.settings.limit = limit;
        self
    }

    /// Makes callers wait while `capacity` items are queued, instead of shedding their items. By
    /// default, an item that would wait for more than the linger plus one second fails with
    /// [`BatchError::Shed`].
    ///
    /// # Panics
    /// If `capacity` is 0.
    pub fn backpressure(mut self, capacity: usize) -> Self {
        assert!(capacity > 0, "capacity must be at least 1");
        self.settings.capacity = Some(capacity.min(Semaphore::MAX_PERMITS));
        self
    }

    /// Returns whether the user has set a linger that the limit's algorithm ignores.
    pub(super) fn ignores_linger(&self) -> bool {
        self.settings.has_linger
            && self.settings.window.close == Close::Adaptive
            && self.settings.limit.algorithm == Algorithm::Little
    }

    /// Starts the service. `run` returns one result for each item, in order. If it fails, the
    /// batch's callers share its error in [`BatchError::Upstream`].
    ///
    /// # Panics
    /// Outside a tokio runtime with timers.
    pub fn build<R, E, F>(
        self,
        run: impl Fn(Vec<T>) -> F + Send + Sync + 'static,
    ) -> Batched<T, R, E, K>
    where
        R: Send + 'static,
        E: Send + Sync + 'static,
        F: Future<Output = Result<Vec<R>, E>> + Send + 'static,
    {
        if self.ignores_linger() {
            tracing::warn!(
                linger = ?self.settings.window.linger,
                "Algorithm::Little ignores Builder::linger; use Builder::fixed_linger or another limit"
            );
        }
        let (settings, run) = (self.settings, Arc::new(run));
        let batcher = ServiceBuilder::new()
            .layer(BatchLayer::new(Arc::new(Rules(self))))
            .layer(LimitLayer::new(settings.limit))
            .map_err(Arc::new)
            .service_fn(move |batch: Batch<Queued<T>>| {
                let queued = Arc::into_inner(batch.requests).expect("neither layer clones a batch");
                run(queued.into_iter().map(|(item, _)| item).collect())
            });
        Batched {
            batcher,
            slots: settings.capacity.map(|it| Arc::new(Semaphore::new(it))),
            acquiring: None,
            slot: None,
        }
    }
}

impl<T, K> fmt::Debug for Builder<T, K> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("Builder").field(&self.settings).finish()
    }
}

/// An item with its slot in the queue. A cancelled item keeps the slot until the item is dropped
/// from its window.
type Queued<T> = (T, Option<OwnedSemaphorePermit>);
type Acquire = dyn Future<Output = Result<OwnedSemaphorePermit, AcquireError>> + Send + Sync;

struct Rules<T, K>(Builder<T, K>);

impl<T: 'static, K: Clone + Eq + Hash + Send + Sync + 'static> Coalesce<Queued<T>> for Rules<T, K> {
    type Partition = K;

    fn partition(&self, (item, _): &Queued<T>) -> K {
        (self.0.key)(item)
    }

    fn window(&self, _: &K) -> WindowSettings {
        WindowSettings {
            // Only the number of items bounds a batch.
            max_bytes: u32::MAX as usize,
            ..self.0.settings.window
        }
    }

    fn queue(&self, _: &K) -> QueueSettings {
        let (settings, default) = (&self.0.settings, QueueSettings::default());
        match settings.capacity {
            Some(_) => QueueSettings {
                max_wait: Duration::MAX,
                max_bytes: usize::MAX,
            },
            None => QueueSettings {
                max_wait: default.max_wait.saturating_add(settings.window.linger),
                ..default
            },
        }
    }
}

/// The service that a [`Builder`] creates. It takes items `T`, grouped by keys `K`, and returns
/// results `R` or errors `E`. Clones share the queue.
pub struct Batched<T: 'static, R, E, K: Clone + Eq + Hash + Send + Sync + 'static = ()> {
    batcher: Batcher<Queued<T>, Rules<T, K>, R, Arc<E>>,
    /// The free slots in the queue; `None` without backpressure. The semaphore is never closed.
    slots: Option<Arc<Semaphore>>,
    acquiring: Option<Pin<Box<Acquire>>>,
    /// The slot that `poll_ready` has reserved.
    slot: Option<OwnedSemaphorePermit>,
}

impl<T, R, E, K: Clone + Eq + Hash + Send + Sync> Batched<T, R, E, K> {
    /// Queues `item` and returns its result. Dropping the future cancels the item, unless its batch
    /// has already been sent.
    ///
    /// # Errors
    /// If the item is shed, or the function fails, panics or returns the wrong number of results.
    pub async fn submit(&self, item: T) -> Result<R, BatchError<Arc<E>>> {
        let slot = match &self.slots {
            Some(slots) => Arc::clone(slots).acquire_owned().await.ok(),
            None => None,
        };
        self.batcher.submit((item, slot)).await
    }
}

impl<T, R, E, K: Clone + Eq + Hash + Send + Sync> Service<T> for Batched<T, R, E, K> {
    type Response = R;
    type Error = BatchError<Arc<E>>;
    type Future = Answer<R, Arc<E>>;

    fn poll_ready(&mut self, cx: &mut Context<'_>) -> Poll<Result<(), Self::Error>> {
        if let (Some(slots), None) = (&self.slots, &self.slot) {
            let acquire = || Box::pin(Arc::clone(slots).acquire_owned()) as _;
            self.slot = ready!(self.acquiring.get_or_insert_with(acquire).as_mut().poll(cx)).ok();
            self.acquiring = None;
        }
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, item: T) -> Self::Future {
        let is_ready = self.slots.is_none() || self.slot.is_some();
        assert!(is_ready, "poll_ready must succeed before call");
        self.batcher.submit((item, self.slot.take()))
    }
}

impl<T, R, E, K: Clone + Eq + Hash + Send + Sync> Clone for Batched<T, R, E, K> {
    fn clone(&self) -> Self {
        Self {
            batcher: self.batcher.clone(),
            slots: self.slots.clone(),
            acquiring: None,
            slot: None,
        }
    }
}

impl<T, R, E, K: Clone + Eq + Hash + Send + Sync> fmt::Debug for Batched<T, R, E, K> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("Batched").field(&self.batcher).finish()
    }
}
