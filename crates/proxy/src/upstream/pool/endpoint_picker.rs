//! [`EndpointPicker`], which chooses the endpoint for each call of a `RemoteClient`. It either
//! balances calls over all addresses, or sends them to one endpoint until that endpoint fails.
//!
//! The second mode is for upstreams that have a leader. An endpoint's behaviour is only a hint at
//! whether it is still the leader:
//!
//! - An endpoint without connections may only have closed old ones, so calls wait for it. They wait
//!   only briefly if another endpoint is reachable, since that one may have become the leader.
//! - An endpoint that refuses all calls is not a leader. But a single method may be UNAVAILABLE for
//!   its own reasons, so refusals prove nothing while the endpoint serves other calls.
//! - An endpoint that serves calls need not be the leader. A node that is cut off from its peers
//!   still answers the calls that do not need them.
//!
//! Different methods may have different leaders (`method_endpoints.rs`).

use std::{
    collections::BTreeSet,
    pin::pin,
    sync::{
        Arc, Mutex, MutexGuard,
        atomic::{AtomicBool, AtomicU64, Ordering},
    },
    time::Duration,
};

use ferry_layers::internal::lock;
use tokio::time::{Instant, timeout};

use super::{
    address_set::AddressSet,
    call_error::CallError,
    connection::Connection,
    connection_pool::{ConnectionPool, PoolSettings},
    dial::Target,
    health_checks::until_fresh,
    method_endpoints::MethodEndpoints,
    passive_health::{HealthSignal, PickedEndpoint},
};

/// How long calls wait for an endpoint to reconnect before they fail over to another. It allows for
/// a few round trips over a long distance.
const FAILOVER_AFTER: Duration = Duration::from_millis(250);

/// An endpoint that served a call within this time counts as working, even if it refuses another
/// call or leaves one unanswered.
pub(crate) const RECENT: Duration = Duration::from_millis(100);

/// The endpoints of one `RemoteClient`, and the choice among them. In its methods, `at` is an index
/// into `address_sets`.
#[derive(Debug)]
pub(crate) struct EndpointPicker {
    /// One set with all endpoints when calls are balanced, or one set per endpoint when they follow
    /// a leader.
    address_sets: Vec<Arc<AddressSet>>,
    /// The address set that each method currently uses.
    methods: Mutex<MethodEndpoints>,
    began: Instant,
    /// The health of each address set, in the same order.
    health: Vec<EndpointHealth>,
    /// Whether this client, or the one that it replaced, was ever seen to have a connection.
    reached: AtomicBool,
}

/// What the responses of one endpoint have shown. Times are in milliseconds since the picker was
/// created; 0 means never.
#[derive(Debug)]
struct EndpointHealth {
    /// When a response from the endpoint last had the signal `Serving` or `Failed`.
    served: AtomicU64,
    /// When the endpoint last accepted a batch.
    took_batch: AtomicU64,
    /// Whether the endpoint has returned UNAVAILABLE and served no call since. It starts as `true`.
    unavailable: AtomicBool,
    /// Whether calls have failed over from this endpoint because it reports NOT_SERVING. They fail
    /// over only once until it serves again, so that a leader hint can bring them back.
    has_failed_over: AtomicBool,
}

/// The kind of work that proves that an endpoint is working.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Activity {
    /// Any call that the endpoint serves.
    Calls,
    /// Only batches, which a leader cannot commit without its peers.
    Batches,
}

impl EndpointHealth {
    const fn unknown() -> Self {
        Self {
            served: AtomicU64::new(0),
            took_batch: AtomicU64::new(0),
            unavailable: AtomicBool::new(true),
            has_failed_over: AtomicBool::new(false),
        }
    }
}

impl EndpointPicker {
    /// Creates a picker that balances calls over all `targets`.
    pub(crate) fn any(targets: Vec<Target>, settings: PoolSettings) -> Self {
        Self::of(vec![AddressSet::start(targets, settings)])
    }

    /// Creates a picker that sends calls to one of `targets` at a time, starting with the first.
    pub(crate) fn one(targets: Vec<Target>, settings: PoolSettings) -> Self {
        let each = targets.into_iter();
        Self::of(
            each.map(|own| AddressSet::start(vec![own], settings))
                .collect(),
        )
    }

    fn of(address_sets: Vec<Arc<AddressSet>>) -> Self {
        if address_sets.len() > 1 {
            address_sets.iter().for_each(|set| set.poll_health(""));
        }
        Self {
            methods: Mutex::default(),
            began: Instant::now(),
            health: address_sets
                .iter()
                .map(|_| EndpointHealth::unknown())
                .collect(),
            reached: AtomicBool::new(false),
            address_sets,
        }
    }

    fn methods(&self) -> MutexGuard<'_, MethodEndpoints> {
        lock(&self.methods)
    }

    /// Returns the endpoint for calls of `method`. Fails over first if that endpoint reports
    /// NOT_SERVING and another is serving.
    pub(crate) fn at(&self, method: &str) -> usize {
        if self.address_sets.len() == 1 {
            return 0;
        }
        let at = self.methods().at(method);
        let has_failed_over = &self.health[at].has_failed_over;
        if !self.address_sets[at].refuses("") {
            has_failed_over.store(false, Ordering::Relaxed);
        } else if let Some(next) = self.next_serving(at)
            && !has_failed_over.swap(true, Ordering::Relaxed)
        {
            self.methods().fail_over(at, next);
            return next;
        }
        at
    }

    /// Keeps the health polls frequent, because a call or a client's Watch depends on them.
    fn on_use(&self) {
        self.address_sets.iter().for_each(|set| set.on_use());
    }

    /// Returns whether a call should await [`Self::refresh_health`] before it picks an endpoint.
    pub(crate) fn has_stale_health(&self) -> bool {
        self.address_sets.iter().any(|set| set.has_stale_health())
    }

    /// Triggers a poll of each address whose health is stale. Waits for the results as long as a
    /// call with this `deadline` can afford.
    pub(crate) async fn refresh_health(&self, deadline: Option<Instant>) {
        self.on_use();
        let pools = self.pools();
        // With only one address, the result cannot change where the call goes.
        if pools.len() > 1 {
            until_fresh(&pools, deadline).await;
        }
    }

    /// Returns the first endpoint after `at` that is connected and does not report NOT_SERVING.
    fn next_serving(&self, at: usize) -> Option<usize> {
        self.next(at, |set| set.is_open() && !set.refuses(""))
    }

    /// Returns how this picker chooses, for the debug log.
    pub(crate) fn reason(&self) -> &'static str {
        match &*self.address_sets {
            [only] if only.all_pools().len() == 1 => "only address",
            [_] => "healthier or less loaded",
            _ => "presumed leader",
        }
    }

    /// Returns the connection pools of all addresses.
    pub(crate) fn pools(&self) -> Vec<Arc<ConnectionPool>> {
        self.address_sets
            .iter()
            .flat_map(|set| set.all_pools())
            .collect()
    }

    /// Returns whether some address is not down and has not reported `service` as NOT_SERVING. Also
    /// starts to poll the health of `service`.
    pub(crate) fn serves(&self, service: &str) -> bool {
        let sets = || self.address_sets.iter();
        sets().for_each(|set| set.poll_health(service));
        self.on_use();
        sets().any(|set| set.serves(service))
    }

    /// Records that a client watches the health of `service`.
    pub(crate) fn on_watch(&self, service: &str) {
        self.address_sets
            .iter()
            .for_each(|set| set.on_watch(service));
    }

    /// Makes `at` the initial endpoint of all calls, instead of the first endpoint.
    pub(crate) fn begin_at(&self, at: usize) {
        self.methods().fail_over(0, at);
    }

    /// Sends calls of `method` to `at`, because a response named that endpoint as the leader.
    pub(crate) fn set_leader(&self, method: &str, at: usize) {
        self.methods().set_leader(method, at, self.now());
    }

    /// Moves all methods from `at` to the next reachable endpoint. They stay if only `at` is
    /// reachable.
    pub(crate) fn fail_over(&self, at: usize) {
        if let Some(next) = self.after(at) {
            self.methods().fail_over(at, next);
        }
    }

    /// Moves `method` to the next reachable endpoint, because `at` named no usable leader for it.
    /// Other methods may move with it (`MethodEndpoints::move_method`). Does nothing if the method
    /// has already moved away from `at`.
    pub(crate) fn fail_over_method(&self, method: &str, at: usize) {
        let next = self.after(at);
        let mut methods = self.methods();
        if let Some(next) = next.filter(|_| methods.at(method) == at) {
            methods.move_method(method, next, self.now());
        }
    }

    /// Returns the next connected endpoint after `at`, preferring one that does not report
    /// NOT_SERVING. Returns `None` if only `at` is connected. If no endpoint is connected, returns
    /// the one that follows `at`.
    fn after(&self, at: usize) -> Option<usize> {
        let next = self.next_serving(at);
        let next = next.or_else(|| self.next(at, AddressSet::is_open));
        let any =
            || (!self.address_sets[at].is_open()).then_some((at + 1) % self.address_sets.len());
        next.or_else(any)
    }

    /// Returns the first endpoint after `at`, in circular order, whose address set satisfies `is`.
    fn next(&self, at: usize, is: impl Fn(&AddressSet) -> bool) -> Option<usize> {
        let count = self.address_sets.len();
        let mut others = (1..count).map(|step| (at + step) % count);
        others.find(|&other| is(&self.address_sets[other]))
    }

    /// Records the `signal` of a response from the endpoint `at`. Fails over if that endpoint is
    /// repeatedly UNAVAILABLE and has served no call within [`RECENT`].
    pub(crate) fn record(&self, at: usize, signal: HealthSignal) {
        if self.address_sets.len() == 1 {
            return;
        }
        let health = &self.health[at];
        match signal {
            HealthSignal::Serving | HealthSignal::Failed => {
                health.served.fetch_max(self.now(), Ordering::Relaxed);
                health.unavailable.store(false, Ordering::Relaxed);
            }
            HealthSignal::Unavailable => {
                let again = health.unavailable.swap(true, Ordering::Relaxed);
                if again && self.idle_for(at, Activity::Calls) >= RECENT {
                    self.fail_over(at);
                }
            }
            HealthSignal::TimedOut => {}
        }
    }

    /// Records that the endpoint `at` has accepted a batch of `method`.
    pub(crate) fn record_batch(&self, method: &str, at: usize) {
        let now = self.now();
        self.health[at].took_batch.fetch_max(now, Ordering::Relaxed);
        self.methods().record_batch(method, at, now);
    }

    /// Returns the time since the endpoint `at` last showed this `activity`, or `Duration::MAX` if
    /// it never has.
    pub(crate) fn idle_for(&self, at: usize, activity: Activity) -> Duration {
        let last = match activity {
            Activity::Calls => &self.health[at].served,
            Activity::Batches => &self.health[at].took_batch,
        };
        match last.load(Ordering::Relaxed) {
            0 => Duration::MAX,
            last => Duration::from_millis(self.now().saturating_sub(last)),
        }
    }

    /// Returns the milliseconds since the picker was created, but at least 1, since 0 means never.
    fn now(&self) -> u64 {
        let since = Instant::now().saturating_duration_since(self.began);
        u64::try_from(since.as_millis()).unwrap_or(u64::MAX).max(1)
    }

    /// Returns an endpoint and a connection for one call of `method`, if one is available without
    /// waiting.
    pub(crate) fn ready(
        self: &Arc<Self>,
        method: &str,
    ) -> Option<(PickedEndpoint, Arc<Connection>)> {
        self.on_use();
        let at = self.at(method);
        let ready = self.address_sets[at].ready(method)?;
        Some(self.chosen(at, ready))
    }

    /// Returns the open connections to all addresses.
    pub(crate) fn connections(self: &Arc<Self>) -> Vec<(PickedEndpoint, Arc<Connection>)> {
        let mut all = Vec::new();
        for (at, set) in self.address_sets.iter().enumerate() {
            for pool in set.all_pools() {
                let open = pool.open_connections().into_iter();
                all.extend(open.map(|connection| self.chosen(at, (Arc::clone(&pool), connection))));
            }
        }
        all
    }

    fn chosen(
        self: &Arc<Self>,
        at: usize,
        ready: (Arc<ConnectionPool>, Arc<Connection>),
    ) -> (PickedEndpoint, Arc<Connection>) {
        let (pool, connection) = ready;
        let picker = Arc::downgrade(self);
        (PickedEndpoint { pool, picker, at }, connection)
    }

    /// Returns an endpoint and a connection for one call of `method`. Waits for a connection if
    /// necessary.
    ///
    /// # Errors
    /// If no endpoint is left that might get a connection.
    pub(crate) async fn connected(
        self: &Arc<Self>,
        method: &str,
    ) -> Result<(PickedEndpoint, Arc<Connection>), CallError> {
        if let [any] = &*self.address_sets {
            return Ok(self.chosen(0, any.connected(method).await?));
        }
        loop {
            let at = self.at(method);
            match self.connected_at(method, at).await {
                Ok(Some(ready)) => return Ok(self.chosen(at, ready)),
                Ok(None) => {}
                Err(error) => {
                    let hope = |addresses: &AddressSet| addresses.unreachable().is_none();
                    let next = self.next(at, AddressSet::is_open);
                    let next = next.or_else(|| self.next(at, hope));
                    self.methods().fail_over(at, next.ok_or(error)?);
                }
            }
        }
    }

    /// Waits for a connection to the endpoint `at`. Returns `None` if `method` has moved to another
    /// endpoint meanwhile, for example because `at` is unreachable and another is connected.
    async fn connected_at(
        &self,
        method: &str,
        at: usize,
    ) -> Result<Option<(Arc<ConnectionPool>, Arc<Connection>)>, CallError> {
        let addresses = &self.address_sets[at];
        if !addresses.is_open() {
            self.address_sets
                .iter()
                .for_each(|addresses| addresses.reconnect_soon());
        }
        let mut connected = pin!(addresses.connected(method));
        loop {
            match timeout(FAILOVER_AFTER, &mut connected).await {
                Ok(connected) => return connected.map(Some),
                Err(_) if self.at(method) != at => return Ok(None),
                // The endpoint is connected but full. Keep waiting, since a stream is freed as soon
                // as a call ends.
                Err(_) if addresses.is_open() => {}
                Err(_) if self.next(at, AddressSet::is_open).is_none() => {}
                Err(_) => {
                    self.fail_over(at);
                    return Ok(None);
                }
            }
        }
    }

    pub(crate) fn is_connected(&self) -> bool {
        self.address_sets.iter().any(|set| set.is_open())
    }

    /// Makes the upstream count as reachable until the attempts to connect have failed.
    pub(crate) fn expect_connection(&self) {
        self.reached.store(true, Ordering::Relaxed);
    }

    /// Returns the names of the endpoints that are not known to be down.
    pub(crate) fn reachable(&self) -> BTreeSet<Arc<str>> {
        let sets = self.address_sets.iter();
        sets.flat_map(|set| set.reachable()).collect()
    }

    /// Returns why no call can be sent. Returns `None` if a call can be sent, or if the client is
    /// still reconnecting after a lost connection.
    pub(crate) fn unreachable(&self) -> Option<String> {
        let mut address_sets = self.address_sets.iter();
        if address_sets.any(|addresses| addresses.is_open()) {
            self.reached.store(true, Ordering::Relaxed);
            return None;
        }
        let mut why = None;
        for addresses in &self.address_sets {
            why = match addresses.unreachable() {
                // An attempt to connect is in progress. A lost connection usually returns at once,
                // but the very first attempt may well fail.
                None if self.reached.load(Ordering::Relaxed) => return None,
                None => Some("the upstream has not answered yet".to_owned()),
                why => why,
            };
        }
        why
    }
}
