//! Keeps a connection pool for each address that a set of endpoints resolves to, and chooses among
//! those pools for `EndpointPicker`.
//!
//! A service moves by changing its DNS records. Each name is therefore resolved periodically, and
//! sooner when one of its addresses is down. Pools are added and dropped as the addresses change.

use std::{
    collections::BTreeSet,
    io,
    net::SocketAddr,
    pin::pin,
    sync::{Arc, Weak},
    time::Duration,
};

use arc_swap::ArcSwap;
use tokio::{
    net::lookup_host,
    sync::watch,
    task::AbortHandle,
    time::{Instant, sleep, timeout},
};

use super::{
    balance::{self, Ready},
    call_error::CallError,
    connection::Connection,
    connection_pool::{self, ConnectionPool, PoolEvents, PoolSettings},
    dial::{Address, Target},
    health_checks::poll_health,
    log_on_change::LogOnChange,
};

/// How often a name is resolved while all its addresses are connected.
const RESOLVE_EVERY: Duration = Duration::from_secs(30);
/// The shortest pause between lookups. It applies after a lookup fails or an address goes down.
const RESOLVE_AGAIN: Duration = Duration::from_secs(1);
/// How long calls wait for a lookup before they fail. The lookup itself continues.
const RESOLVE_WITHIN: Duration = Duration::from_secs(10);
/// The messages with which C libraries report that a name does not exist (`EAI_NONAME`). glibc has
/// other messages if a name server fails, or if only some address families are missing. The
/// standard library exposes the message but not the code. After any other message, the known
/// addresses are kept.
const NO_SUCH_NAME: [&str; 3] = [
    "Name or service not known",                    // glibc
    "Name does not resolve",                        // musl
    "nodename nor servname provided, or not known", // macOS
];
/// How often a call that waits for a full pool checks whether another pool has room.
const LOOK_AGAIN: Duration = Duration::from_secs(1);

/// The pools of some endpoints' addresses, and the tasks that maintain them.
#[derive(Debug)]
pub(super) struct AddressSet {
    pools: ArcSwap<Vec<Arc<MaintainedPool>>>,
    /// The endpoint whose lookup failed last, and why. It is also written whenever `pools` changes,
    /// to wake the waiting calls.
    unresolved: watch::Sender<Option<(Arc<str>, String)>>,
    /// Reports when any pool loses its last connection, or gains a connection.
    events: PoolEvents,
    settings: PoolSettings,
}

/// A pool and the task that maintains it. Dropping this stops the task and retires the pool.
#[derive(Debug)]
struct MaintainedPool {
    pool: Arc<ConnectionPool>,
    task: AbortHandle,
}

impl Drop for MaintainedPool {
    fn drop(&mut self) {
        self.task.abort();
        self.pool.retire();
    }
}

impl MaintainedPool {
    fn start(target: Target, settings: PoolSettings, events: PoolEvents) -> Arc<Self> {
        let services = events.polled.clone();
        let pool = ConnectionPool::new(target, settings, events);
        let own = Arc::clone(&pool);
        let task = tokio::spawn(async move {
            let maintained = connection_pool::maintain(Arc::clone(&own));
            tokio::join!(maintained, poll_health(&own, services));
        });
        let task = task.abort_handle();
        Arc::new(Self { pool, task })
    }
}

impl AddressSet {
    pub(super) fn start(endpoints: Vec<Target>, settings: PoolSettings) -> Arc<Self> {
        let set = Arc::new(Self {
            pools: ArcSwap::default(),
            unresolved: watch::Sender::new(None),
            events: PoolEvents::default(),
            settings,
        });
        for target in endpoints {
            match &target.address {
                Address::Name(..) => {
                    tokio::spawn(resolve(Arc::downgrade(&set), target, look_up));
                }
                Address::Tcp(_) | Address::Unix(_) | Address::Tunnel(_) => {
                    set.replace(&target.clone(), [target])
                }
            }
        }
        set
    }

    /// Replaces the addresses of `endpoint` with `targets`, and keeps the pools of unchanged
    /// addresses.
    fn replace(&self, endpoint: &Target, targets: impl IntoIterator<Item = Target>) {
        let targets: Vec<_> = targets.into_iter().collect();
        self.pools.rcu(|pools| {
            let (own, others): (Vec<_>, Vec<_>) = pools
                .iter()
                .cloned()
                .partition(|maintained| maintained.pool.target.name == endpoint.name);
            let maintained = |target: &Target| {
                let same = own
                    .iter()
                    .find(|maintained| maintained.pool.target.address == target.address);
                same.cloned().unwrap_or_else(|| {
                    MaintainedPool::start(target.clone(), self.settings, self.events.clone())
                })
            };
            others
                .into_iter()
                .chain(targets.iter().map(maintained))
                .collect::<Vec<_>>()
        });
        self.unresolved.send_replace(None);
        if self.pools.load().len() > 1 {
            self.poll_health("");
        }
    }

    /// Polls the health of `service` at every address from now on.
    pub(super) fn poll_health(&self, service: &str) {
        if self.settings.polls_health {
            self.events.polled.add(service);
        }
    }

    /// Records that a client watches `service`, and polls its health from now on.
    pub(super) fn on_watch(&self, service: &str) {
        self.poll_health(service);
        self.events.polled.on_watch(service);
    }

    /// Keeps the health polls frequent, because a call or a client's Watch depends on them.
    pub(super) fn on_use(&self) {
        self.events.polled.on_use();
    }

    /// Returns whether the health status of some address is stale.
    pub(super) fn has_stale_health(&self) -> bool {
        self.events.polled.has_stale()
    }

    pub(super) fn all_pools(&self) -> Vec<Arc<ConnectionPool>> {
        let pools = self.pools.load();
        pools.iter().map(|it| Arc::clone(&it.pool)).collect()
    }

    /// Returns whether some address is not down, and has not reported `service` as NOT_SERVING. An
    /// address is down once an attempt to connect has failed. `service` may also be a method's
    /// path.
    pub(super) fn serves(&self, service: &str) -> bool {
        let pools = self.pools.load();
        let mut pools = pools.iter().map(|maintained| &maintained.pool);
        pools.any(|pool| pool.down().is_none() && !pool.health.is_not_serving(service))
    }

    /// Returns whether there are addresses, and all report the service of `method` as NOT_SERVING.
    pub(super) fn refuses(&self, method: &str) -> bool {
        let pools = self.pools.load();
        let says = |maintained: &Arc<MaintainedPool>| maintained.pool.health.is_not_serving(method);
        !pools.is_empty() && pools.iter().all(says)
    }

    /// Returns a pool and a connection for one call of `method`, if one is available without
    /// waiting.
    pub(super) fn ready(&self, method: &str) -> Option<(Arc<ConnectionPool>, Arc<Connection>)> {
        let pools = self.pools.load();
        let chosen = &choose(&pools, method)?.pool;
        // If the chosen pool is full, fall back on any healthy pool with room.
        let others = pools.iter().map(|maintained| &maintained.pool);
        let others = others.filter(|pool| matches!(load(pool, &pools, method).ready, Ready::Yes));
        let mut candidates = std::iter::once(chosen).chain(others);
        candidates.find_map(|pool| Some((Arc::clone(pool), pool.connection()?)))
    }

    /// Returns a pool and a connection for one call of `method`, and waits for one if necessary.
    ///
    /// # Errors
    /// If all pools are down, with the cause of the pool that was tried last. If there is no pool,
    /// with the error of the DNS lookup.
    pub(super) async fn connected(
        &self,
        method: &str,
    ) -> Result<(Arc<ConnectionPool>, Arc<Connection>), CallError> {
        let mut unresolved = self.unresolved.subscribe();
        let mut availability = self.events.availability.subscribe();
        let mut next = None;
        loop {
            availability.mark_unchanged();
            let why = unresolved.borrow_and_update().clone();
            let chosen = || {
                choose(&self.pools.load(), method).map(|maintained| Arc::clone(&maintained.pool))
            };
            let pool = next.take().or_else(chosen);
            match (pool, why) {
                (Some(pool), _) => {
                    if !pool.is_open() {
                        // No pool has a connection, so let all of them reconnect, and use the first
                        // that succeeds.
                        self.reconnect_soon();
                    }
                    let connection = tokio::select! {
                        biased; // if this pool has connected, use it instead of choosing again
                        connection = pool.connected() => connection,
                        // This cannot fail, since `self` owns the sender.
                        _ = availability.changed() => continue,
                        // Another pool that was also full may have room by now.
                        () = sleep(LOOK_AGAIN) => match self.ready(method) {
                            Some(ready) => return Ok(ready),
                            None => {
                                next = Some(pool);
                                continue;
                            }
                        },
                    };
                    match (connection, self.viable_pool()) {
                        (Ok(connection), _) => return Ok((pool, connection)),
                        // Try another pool, since an address that refuses connections fails long
                        // before a slower one has connected.
                        (Err(_), Some(other)) => next = Some(other),
                        (Err(why), None) => {
                            return Err(CallError::unreachable(&pool.target.name, &why));
                        }
                    }
                }
                (None, Some((name, why))) => return Err(CallError::unreachable(&name, &why)),
                // This cannot fail, since `self` owns the sender.
                (None, None) => drop(unresolved.changed().await),
            }
        }
    }

    /// Asks all pools that are down to reconnect soon, because a call could use any of them.
    pub(super) fn reconnect_soon(&self) {
        self.pools
            .load()
            .iter()
            .for_each(|maintained| maintained.pool.reconnect_soon());
    }

    /// Returns whether some pool has a connection that takes calls.
    pub(super) fn is_open(&self) -> bool {
        self.pools
            .load()
            .iter()
            .any(|maintained| maintained.pool.is_open())
    }

    /// Returns a pool that has a connection, or is making its first attempt to connect or
    /// reconnect.
    fn viable_pool(&self) -> Option<Arc<ConnectionPool>> {
        let pools = self.pools.load();
        let maintained = pools
            .iter()
            .find(|maintained| maintained.pool.down().is_none())?;
        Some(Arc::clone(&maintained.pool))
    }

    /// Returns the endpoint's name for each address that is not down. A name may occur several
    /// times.
    pub(super) fn reachable(&self) -> Vec<Arc<str>> {
        let pools = self.pools.load();
        let pools = pools.iter().map(|maintained| &maintained.pool);
        let up = pools.filter(|pool| pool.down().is_none());
        up.map(|pool| Arc::clone(&pool.target.name)).collect()
    }

    /// Returns why no call can be sent now. Returns `None` if some pool is not down, or if the
    /// first lookup is still pending.
    pub(super) fn unreachable(&self) -> Option<String> {
        let pools = self.pools.load();
        let mut why = None;
        for maintained in pools.iter() {
            let down = maintained.pool.down()?;
            why = Some(format!(
                "upstream {} cannot be reached: {down}",
                maintained.pool.target.name
            ));
        }
        let unresolved = || {
            let unresolved = self.unresolved.borrow();
            let (name, why) = unresolved.as_ref()?;
            Some(format!("upstream {name} cannot be reached: {why}"))
        };
        why.or_else(unresolved)
    }
}

/// Returns the state by which `pool` is ranked among `all` pools for a call of `method`. An address
/// that does not know the service's health counts as not serving while another says SERVING.
fn load(pool: &ConnectionPool, all: &[Arc<MaintainedPool>], method: &str) -> balance::Load {
    let mut load = pool.load(method);
    let is_served_elsewhere = |name: &str| {
        all.iter()
            .any(|other| other.pool.is_open() && other.pool.health.is_serving(name))
    };
    if pool.health.is_unknown(method, is_served_elsewhere) {
        load.ready = load.ready.min(Ready::NotServing);
    }
    load
}

fn choose<'a>(pools: &'a [Arc<MaintainedPool>], method: &str) -> Option<&'a Arc<MaintainedPool>> {
    let place = balance::choose(
        pools.len(),
        |place| load(&pools[place].pool, pools, method),
        |own, rival| {
            pools[own]
                .pool
                .errors
                .is_shared_by(&pools[rival].pool.errors)
        },
        |below| fastrand::usize(..below),
    );
    let chosen = &pools[place?];
    chosen.pool.chosen();
    Some(chosen)
}

async fn look_up(host: Arc<str>, port: u16) -> io::Result<BTreeSet<SocketAddr>> {
    Ok(lookup_host((&*host, port)).await?.collect())
}

/// Resolves the name of `endpoint` repeatedly, and updates its pools, until `set` is dropped.
async fn resolve<F>(set: Weak<AddressSet>, endpoint: Target, look_up: impl Fn(Arc<str>, u16) -> F)
where
    F: Future<Output = io::Result<BTreeSet<SocketAddr>>>,
{
    let Address::Name(host, port) = &endpoint.address else {
        return;
    };
    let Some(mut lost) = set.upgrade().map(|set| set.events.lost.subscribe()) else {
        return;
    };
    let (mut log, mut pause) = (LogOnChange::default(), RESOLVE_AGAIN);
    while set.strong_count() > 0 {
        lost.mark_unchanged();
        let mut lookup = pin!(look_up(Arc::clone(host), *port));
        let found = match timeout(RESOLVE_WITHIN, &mut lookup).await {
            Ok(found) => found,
            Err(_) => {
                if let Some(live) = set.upgrade() {
                    let why = format!("no answer within {RESOLVE_WITHIN:?}");
                    live.cannot_resolve(&endpoint, why, &mut log);
                }
                // Keep waiting for this lookup. If the first of two name servers is down, every
                // lookup may be this slow, so starting another would not help.
                lookup.await
            }
        };
        let Some(live) = set.upgrade() else { return };
        pause = match found {
            Ok(addresses) => {
                let target = |address| Target {
                    address: Address::Tcp(address),
                    ..endpoint.clone()
                };
                live.replace(&endpoint, addresses.into_iter().map(target));
                log = LogOnChange::default();
                match live.misses(&endpoint) {
                    // An address has no connection, so resolve again soon, with backoff. The name
                    // may have moved, and an attempt to connect to its old address may take long to
                    // fail.
                    true => (pause * 2).min(RESOLVE_EVERY),
                    false => RESOLVE_EVERY,
                }
            }
            Err(error) => {
                let why = error.to_string();
                if is_no_such_name(&why) {
                    live.drop_unconnected(&endpoint);
                }
                live.cannot_resolve(&endpoint, why, &mut log)
            }
        };
        drop(live);
        // However often a pool goes down, pause at least this long between lookups.
        sleep(RESOLVE_AGAIN).await;
        let one_is_down = async {
            while lost.changed().await.is_ok() {
                if set.upgrade().is_none_or(|set| set.misses(&endpoint)) {
                    return;
                }
            }
        };
        let rest = pause.saturating_sub(RESOLVE_AGAIN);
        if timeout(rest, one_is_down).await.is_ok() {
            pause = RESOLVE_AGAIN;
        }
    }
}

impl AddressSet {
    /// Returns whether some address of `endpoint` has no connection.
    fn misses(&self, endpoint: &Target) -> bool {
        let pools = self.pools.load();
        let mut own = pools
            .iter()
            .filter(|maintained| maintained.pool.target.name == endpoint.name);
        own.any(|maintained| !maintained.pool.is_open())
    }

    /// Drops the addresses of `endpoint` that have no connection. Its name no longer exists, so
    /// such an address may be reassigned to an unrelated server.
    fn drop_unconnected(&self, endpoint: &Target) {
        self.pools.rcu(|pools| {
            let stays = |maintained: &&Arc<MaintainedPool>| {
                maintained.pool.target.name != endpoint.name || maintained.pool.is_open()
            };
            pools.iter().filter(stays).cloned().collect::<Vec<_>>()
        });
    }

    /// Logs and publishes a failed lookup, and returns the pause before the next. Keeps the known
    /// addresses, since a failing name server does not mean a failing upstream.
    fn cannot_resolve(&self, endpoint: &Target, why: String, log: &mut LogOnChange) -> Duration {
        let why = endpoint.with_hint(why);
        if log.should_log(&why, Instant::now()) {
            tracing::warn!(upstream = %endpoint, %why, "DNS resolution failed");
        }
        let why = format!("DNS resolution failed: {why}");
        self.unresolved
            .send_replace(Some((Arc::clone(&endpoint.name), why)));
        RESOLVE_AGAIN
    }
}

/// Returns whether the message of a lookup's `error` says that the name does not exist.
fn is_no_such_name(error: &str) -> bool {
    NO_SUCH_NAME.iter().any(|text| error.ends_with(text))
}

#[cfg(test)]
mod tests;
