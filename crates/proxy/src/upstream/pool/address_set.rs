//! The connection pools of all addresses of an upstream, as its names resolve to them.
//!
//! Services move by changing what their name stands for. So names are looked up again
//! and again, and soon when an address is down, and pools are added and dropped as the
//! addresses change.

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

/// How often a name is looked up, how soon again if that failed or one of its addresses
/// is down, and how long callers wait for the answer.
const RESOLVE_EVERY: Duration = Duration::from_secs(30);
const RESOLVE_AGAIN: Duration = Duration::from_secs(1);
const RESOLVE_WITHIN: Duration = Duration::from_secs(10);
/// How C libraries say that a name does not exist (`EAI_NONAME`). glibc says otherwise if a name server
/// fails, or if only some kinds of address are missing. The standard library passes on the text,
/// but not the code behind it; with another text, addresses are kept.
const NO_SUCH_NAME: [&str; 3] = [
    "Name or service not known",                    // glibc
    "Name does not resolve",                        // musl
    "nodename nor servname provided, or not known", // macOS
];
/// How often a call that waits at a full address checks whether another has room.
const LOOK_AGAIN: Duration = Duration::from_secs(1);

/// All pools of an upstream, and the tasks that maintain them.
#[derive(Debug)]
pub(super) struct AddressSet {
    pools: ArcSwap<Vec<Arc<MaintainedPool>>>,
    /// The name whose lookup failed last, and why. It changes whenever `pools` does.
    unresolved: watch::Sender<Option<(Arc<str>, String)>>,
    /// Reports when any pool has lost its last connection, or has got one.
    events: PoolEvents,
    settings: PoolSettings,
}

/// A pool and the task that maintains it, for as long as the pool is in a list.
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

    /// Replaces the addresses of `endpoint` by `targets`; pools to unchanged addresses
    /// stay.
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

    /// Lets the polls fall back on Watch, because a client calls it.
    pub(super) fn on_watch(&self) {
        self.events.polled.on_watch();
    }

    /// Keeps the polls frequent, because a call or a client's Watch depends on them.
    pub(super) fn on_use(&self) {
        self.events.polled.on_use();
    }

    /// Whether the health verdict of an address is stale.
    pub(super) fn has_stale_health(&self) -> bool {
        self.events.polled.has_stale()
    }

    pub(super) fn all_pools(&self) -> Vec<Arc<ConnectionPool>> {
        let pools = self.pools.load();
        pools.iter().map(|it| Arc::clone(&it.pool)).collect()
    }

    /// Whether an address that is connected, or may be soon, does not say NOT_SERVING of
    /// `service`. That may be a method's path too.
    pub(super) fn serves(&self, service: &str) -> bool {
        let pools = self.pools.load();
        let mut pools = pools.iter().map(|maintained| &maintained.pool);
        pools.any(|pool| pool.down().is_none() && !pool.not_serving.covers(service))
    }

    /// Whether every address says NOT_SERVING of the service of `method`.
    pub(super) fn refuses(&self, method: &str) -> bool {
        let pools = self.pools.load();
        let says = |maintained: &Arc<MaintainedPool>| maintained.pool.not_serving.covers(method);
        !pools.is_empty() && pools.iter().all(says)
    }

    /// A pool with a connection for one call of `method`, if there is one right now.
    pub(super) fn ready(&self, method: &str) -> Option<(Arc<ConnectionPool>, Arc<Connection>)> {
        let pools = self.pools.load();
        let chosen = &choose(&pools, method)?.pool;
        // If that one is full, any other with room will do.
        let others = pools.iter().map(|maintained| &maintained.pool);
        let others = others.filter(|pool| matches!(pool.load(method).ready, Ready::Yes));
        let mut pools = std::iter::once(chosen).chain(others);
        pools.find_map(|pool| Some((Arc::clone(pool), pool.connection()?)))
    }

    /// A pool with a connection for one call of `method`. Waits for one on any pool if need be.
    ///
    /// # Errors
    /// Why there is none on the pool tried last, once no pool is left that might get
    /// one.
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
                        // No pool is open: the first that can be reached will do.
                        self.reconnect_soon();
                    }
                    let connection = tokio::select! {
                        biased; // its own connection is no reason to choose again
                        connection = pool.connected() => connection,
                        // The sender is part of this address set.
                        _ = availability.changed() => continue,
                        // Another pool that was full as well may have room again.
                        () = sleep(LOOK_AGAIN) => match self.ready(method) {
                            Some(ready) => return Ok(ready),
                            None => {
                                next = Some(pool);
                                continue;
                            }
                        },
                    };
                    match (connection, self.hope()) {
                        (Ok(connection), _) => return Ok((pool, connection)),
                        // An address that refuses connections fails long before a
                        // slower one answers.
                        (Err(_), Some(other)) => next = Some(other),
                        (Err(why), None) => {
                            return Err(CallError::unreachable(&pool.target.name, &why));
                        }
                    }
                }
                (None, Some((name, why))) => return Err(CallError::unreachable(&name, &why)),
                // The sender is part of this address set.
                (None, None) => drop(unresolved.changed().await),
            }
        }
    }

    /// Asks for the pools that are down to be tried soon, because a call would take any
    /// of them.
    pub(super) fn reconnect_soon(&self) {
        self.pools
            .load()
            .iter()
            .for_each(|maintained| maintained.pool.reconnect_soon());
    }

    /// Whether a pool has a connection that takes calls.
    pub(super) fn is_open(&self) -> bool {
        self.pools
            .load()
            .iter()
            .any(|maintained| maintained.pool.is_open())
    }

    /// A pool that has a connection, or may soon get its first.
    fn hope(&self) -> Option<Arc<ConnectionPool>> {
        let pools = self.pools.load();
        let maintained = pools
            .iter()
            .find(|maintained| maintained.pool.down().is_none())?;
        Some(Arc::clone(&maintained.pool))
    }

    /// The name of each endpoint that can be reached, once for each such address.
    pub(super) fn reachable(&self) -> Vec<Arc<str>> {
        let pools = self.pools.load();
        let pools = pools.iter().map(|maintained| &maintained.pool);
        let up = pools.filter(|pool| pool.down().is_none());
        up.map(|pool| Arc::clone(&pool.target.name)).collect()
    }

    /// Why no call can be sent now; `None` if one can, or if a connection is about to
    /// be tried.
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

fn choose<'a>(pools: &'a [Arc<MaintainedPool>], method: &str) -> Option<&'a Arc<MaintainedPool>> {
    let place = balance::choose(
        pools.len(),
        |place| pools[place].pool.load(method),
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

/// Looks a name up for as long as its address set exists.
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
                // Where the first of two name servers is gone, every lookup may take as long as
                // this one, so another would know no more.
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
                    // An attempt at an address that nobody has any more may take long to fail, and
                    // by then the name has stood for another one for as long.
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
        // However often a pool goes down, the name server is not asked more often than
        // this.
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
    /// Whether an address of `endpoint` has no connection.
    fn misses(&self, endpoint: &Target) -> bool {
        let pools = self.pools.load();
        let mut own = pools
            .iter()
            .filter(|maintained| maintained.pool.target.name == endpoint.name);
        own.any(|maintained| !maintained.pool.is_open())
    }

    /// Drops the addresses of `endpoint` that have no connection. Its name is gone, so whoever
    /// gets such an address next may be a stranger.
    fn drop_unconnected(&self, endpoint: &Target) {
        self.pools.rcu(|pools| {
            let stays = |maintained: &&Arc<MaintainedPool>| {
                maintained.pool.target.name != endpoint.name || maintained.pool.is_open()
            };
            pools.iter().filter(stays).cloned().collect::<Vec<_>>()
        });
    }

    /// The addresses known so far are kept: a failing name server does not mean a
    /// failing upstream.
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

/// Whether the text of a lookup's `error` says that the name does not exist.
fn is_no_such_name(error: &str) -> bool {
    NO_SUCH_NAME.iter().any(|text| error.ends_with(text))
}

#[cfg(test)]
mod tests;
