//! Chooses the endpoint that a call goes to: either whichever address has fewer unanswered
//! calls, or a single endpoint for as long as it can be reached.
//!
//! The single endpoint is for upstreams that have a leader. What an endpoint does is
//! only a hint at whether it still leads:
//!
//! - If it has lost its connections, it may only have closed old ones, so calls wait
//!   for it; but not for long while another endpoint can be reached, which may lead by
//!   now.
//! - If it refuses all calls, it leads nobody. But a single method may be UNAVAILABLE
//!   for reasons of its own, so refusals prove nothing while the endpoint serves other
//!   calls.
//! - If it serves calls, it need not lead: a node that is cut off from its peers still
//!   answers whatever it need not ask them for.
//!
//! The leader may differ from method to method (`method_endpoints.rs`).

use std::{
    collections::BTreeSet,
    pin::pin,
    sync::{
        Arc, Mutex, MutexGuard,
        atomic::{AtomicBool, AtomicU64, Ordering},
    },
    time::Duration,
};

use ferry_layers::lock::lock;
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

/// How long an endpoint that lost its connections may take to get one again before
/// another replaces it: a few round trips over a long distance.
const FAILOVER_AFTER: Duration = Duration::from_millis(250);

/// An endpoint that served a call this recently is at work, even if another call is
/// refused by it or still waits for it.
pub(crate) const RECENT: Duration = Duration::from_millis(100);

/// The endpoints of one client, and which of them its calls go to.
#[derive(Debug)]
pub(crate) struct EndpointPicker {
    /// A single address set of all endpoints, or one address set for each endpoint.
    address_sets: Vec<Arc<AddressSet>>,
    /// Which address set the calls of each method use now.
    methods: Mutex<MethodEndpoints>,
    began: Instant,
    /// What is known of each address set, by the same index.
    health: Vec<EndpointHealth>,
    /// Whether an endpoint was ever seen to have a connection, by this client or by the one
    /// before it.
    reached: AtomicBool,
}

/// What the answers of one endpoint have shown. Times are in milliseconds since the
/// client was made; 0 means never.
#[derive(Debug)]
struct EndpointHealth {
    /// When it last served a call.
    served: AtomicU64,
    /// When it last took a batch.
    took_batch: AtomicU64,
    /// Whether it has refused a call as UNAVAILABLE and served none since; also true of
    /// an endpoint that has never served one.
    unavailable: AtomicBool,
    /// Whether calls have left it because it says NOT_SERVING. They do so once: an answer that
    /// names it as the leader brings them back.
    is_left: AtomicBool,
}

/// What counts as proof that an endpoint is at work.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Activity {
    /// Any call that it serves.
    Calls,
    /// Only batches, which a leader cannot take without its peers.
    Batches,
}

impl EndpointHealth {
    const fn unknown() -> Self {
        Self {
            served: AtomicU64::new(0),
            took_batch: AtomicU64::new(0),
            unavailable: AtomicBool::new(true),
            is_left: AtomicBool::new(false),
        }
    }
}

impl EndpointPicker {
    /// Calls may go to any of `targets`.
    pub(crate) fn any(targets: Vec<Target>, settings: PoolSettings) -> Self {
        Self::of(vec![AddressSet::start(targets, settings)])
    }

    /// Calls go to one of `targets` at a time, at first to the first.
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

    /// The endpoint that calls of `method` go to.
    pub(crate) fn at(&self, method: &str) -> usize {
        if self.address_sets.len() == 1 {
            return 0;
        }
        let at = self.methods().at(method);
        let is_left = &self.health[at].is_left;
        if !self.address_sets[at].refuses("") {
            is_left.store(false, Ordering::Relaxed);
        } else if let Some(next) = self.next_serving(at)
            && !is_left.swap(true, Ordering::Relaxed)
        {
            self.methods().fail_over(at, next);
            return next;
        }
        at
    }

    fn on_use(&self) {
        self.address_sets.iter().for_each(|set| set.on_use());
    }

    /// Whether a call should await [`Self::refresh_health`] before it is given an endpoint.
    pub(crate) fn has_stale_health(&self) -> bool {
        self.address_sets.iter().any(|set| set.has_stale_health())
    }

    /// Has stale verdicts polled, and waits for that as long as a call with this `deadline` can afford.
    pub(crate) async fn refresh_health(&self, deadline: Option<Instant>) {
        self.on_use();
        let pools = self.pools();
        // With one address, no verdict changes where the call goes.
        if pools.len() > 1 {
            until_fresh(&pools, deadline).await;
        }
    }

    fn next_serving(&self, at: usize) -> Option<usize> {
        self.next(at, |set| set.is_open() && !set.refuses(""))
    }

    /// Why a call goes where it does, for the log.
    pub(crate) fn reason(&self) -> &'static str {
        match &*self.address_sets {
            [only] if only.all_pools().len() == 1 => "only address",
            [_] => "healthier or less loaded",
            _ => "presumed leader",
        }
    }

    /// The connection pools of all addresses.
    pub(crate) fn pools(&self) -> Vec<Arc<ConnectionPool>> {
        self.address_sets
            .iter()
            .flat_map(|set| set.all_pools())
            .collect()
    }

    /// Whether an endpoint may serve `service`, whose health is polled from now on.
    pub(crate) fn serves(&self, service: &str) -> bool {
        let sets = || self.address_sets.iter();
        sets().for_each(|set| set.poll_health(service));
        self.on_use();
        sets().any(|set| set.serves(service))
    }

    /// Notes that a client calls the health service's Watch.
    pub(crate) fn on_watch(&self) {
        self.address_sets.iter().for_each(|set| set.on_watch());
    }

    /// Sends all calls to `at` at first, and not to the first endpoint.
    pub(crate) fn begin_at(&self, at: usize) {
        self.methods().fail_over(0, at);
    }

    /// Sends `method` to `at` from now on, because an answer named it as the leader.
    pub(crate) fn set_leader(&self, method: &str, at: usize) {
        self.methods().set_leader(method, at, self.now());
    }

    /// Moves all methods from `at` to the next endpoint that can be reached. They stay
    /// if `at` is the only one that can be.
    pub(crate) fn fail_over(&self, at: usize) {
        if let Some(next) = self.after(at) {
            self.methods().fail_over(at, next);
        }
    }

    /// Moves `method` from `at`, which knows no leader for it, to the next endpoint that can be
    /// reached. Nothing changes if the method has moved elsewhere already.
    pub(crate) fn fail_over_method(&self, method: &str, at: usize) {
        let next = self.after(at);
        let mut methods = self.methods();
        if let Some(next) = next.filter(|_| methods.at(method) == at) {
            methods.move_method(method, next, self.now());
        }
    }

    /// The next endpoint after `at` that can be reached, or `None` if only `at` can be.
    /// If none can be reached at all, it is the one that follows `at`.
    fn after(&self, at: usize) -> Option<usize> {
        let next = self.next_serving(at);
        let next = next.or_else(|| self.next(at, AddressSet::is_open));
        let any =
            || (!self.address_sets[at].is_open()).then_some((at + 1) % self.address_sets.len());
        next.or_else(any)
    }

    /// The first endpoint after `at` whose address set satisfies `is`.
    fn next(&self, at: usize, is: impl Fn(&AddressSet) -> bool) -> Option<usize> {
        let count = self.address_sets.len();
        let mut others = (1..count).map(|step| (at + step) % count);
        others.find(|&other| is(&self.address_sets[other]))
    }

    /// Records what an answer from the endpoint `at` says of it.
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

    /// Records that the endpoint `at` has taken a batch of `method`.
    pub(crate) fn record_batch(&self, method: &str, at: usize) {
        let now = self.now();
        self.health[at].took_batch.fetch_max(now, Ordering::Relaxed);
        self.methods().record_batch(method, at, now);
    }

    /// How long ago the endpoint `at` last did this kind of work.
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

    /// Milliseconds since the client was made, never 0.
    fn now(&self) -> u64 {
        let since = Instant::now().saturating_duration_since(self.began);
        u64::try_from(since.as_millis()).unwrap_or(u64::MAX).max(1)
    }

    /// A pool with a connection for one call of `method`, if there is one right now.
    pub(crate) fn ready(
        self: &Arc<Self>,
        method: &str,
    ) -> Option<(PickedEndpoint, Arc<Connection>)> {
        self.on_use();
        let at = self.at(method);
        let ready = self.address_sets[at].ready(method)?;
        Some(self.chosen(at, ready))
    }

    /// The open connections to all addresses.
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

    /// An endpoint and a connection for one call of `method`. Waits for a connection if need be.
    ///
    /// # Errors
    /// Why there is none, once no endpoint is left that might get one.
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

    /// Waits for a connection to the endpoint `at`. `None` means that calls of `method`
    /// go to another endpoint by now, for instance because this one cannot be reached
    /// and another can.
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
                // It is full, and takes the next call as soon as one ends.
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

    /// Counts as reachable until its attempts to connect have failed.
    pub(crate) fn expect_connection(&self) {
        self.reached.store(true, Ordering::Relaxed);
    }

    /// The names of the endpoints that can be reached, as far as is known.
    pub(crate) fn reachable(&self) -> BTreeSet<Arc<str>> {
        let sets = self.address_sets.iter();
        sets.flat_map(|set| set.reachable()).collect()
    }

    /// Why no call can be sent now; `None` if one can, or if a lost connection is being
    /// made again.
    pub(crate) fn unreachable(&self) -> Option<String> {
        let mut address_sets = self.address_sets.iter();
        if address_sets.any(|addresses| addresses.is_open()) {
            self.reached.store(true, Ordering::Relaxed);
            return None;
        }
        let mut why = None;
        for addresses in &self.address_sets {
            why = match addresses.unreachable() {
                // A lost connection is mostly back at once. Whether the first one can be
                // made, nobody knows yet.
                None if self.reached.load(Ordering::Relaxed) => return None,
                None => Some("the upstream has not answered yet".to_owned()),
                why => why,
            };
        }
        why
    }
}
