//! Tracks which releases of the upstream may be running, from the descriptor sets that reflection
//! returns. `ReloadablePolicy` checks the rules against all of them. PURE (no clock, IO or async).
//!
//! Each read returns the descriptors of one replica. An address may be a load balancer, which picks
//! a replica for each connection or for each call. One read that returns another release therefore
//! never proves that a release is gone. Reads must *miss* it for some time, at every address where
//! it was seen.
//!
//! For example, connection 1 has returned release A, and from time 0 on all reads at its address
//! return B, also on connection 1. A is dropped by the first read from 90 s on. If a read at 30 s
//! finds that connection 1 has closed, A is dropped by the first read from 50 s on.

use std::{
    collections::BTreeMap,
    sync::Arc,
    time::{Duration, Instant},
};

use super::identity::Identity;
use crate::sections::Roots;

/// How long reads must miss a release at an address before it is considered gone there, once the
/// connections that returned it have closed.
const GONE_IF_CLOSED: Duration = Duration::from_secs(20);
/// How long reads must miss a release at an address before it is considered gone there, while the
/// connections that returned it are open and return another. This is longer because a canary may
/// get only a small share of their calls.
const GONE_IF_OPEN: Duration = Duration::from_secs(90);
/// How long reads may miss a release at an address before ferry searches for it with frequent
/// reads.
const SEARCH_AFTER: Duration = Duration::from_secs(20);
/// How long the search for a release pauses after that release was last seen.
const SEARCH_PAUSE: Duration = Duration::from_secs(5);
/// The maximum number of tracked releases. Beyond that, the least recently seen one is dropped.
const MAX_RELEASES: usize = 8;

/// The address and the connection through which ferry reads the upstream's descriptors.
#[derive(Clone, Debug, Default)]
pub struct Vantage {
    /// The upstream's address, or `None` if it is not known.
    pub address: Option<String>,
    /// The connection's unique number, or `None` if it is not known.
    pub connection: Option<u64>,
}

/// The evidence that one release runs at one address.
#[derive(Clone, Debug, Default)]
struct Sighting {
    /// The open connections that have returned the release, and whether each did so at its latest
    /// read.
    connections: BTreeMap<u64, bool>,
    /// Since when the address has returned only other releases, or has had no open connection.
    missed_since: Option<Instant>,
}

impl Sighting {
    fn forget_closed(&mut self, now: Instant, open: &[Vantage]) {
        let had_connections = !self.connections.is_empty();
        self.connections
            .retain(|own, _| open.iter().any(|open| open.connection == Some(*own)));
        if had_connections && self.connections.is_empty() && self.missed_since.is_some() {
            // Restart the timer, since the search among the other connections begins only at this
            // point.
            self.missed_since = Some(now);
        }
    }

    fn on_miss(&mut self, now: Instant, connection: Option<u64>) {
        self.missed_since.get_or_insert(now);
        if let Some(shows) = connection.and_then(|asked| self.connections.get_mut(&asked)) {
            *shows = false;
        }
    }

    fn is_missed_for(&self, now: Instant, time: Duration) -> bool {
        self.missed_since.is_some_and(|since| now >= since + time)
    }

    /// Returns whether the release is considered gone from this address.
    fn has_lapsed(&self, now: Instant) -> bool {
        if self.connections.is_empty() {
            return self.is_missed_for(now, GONE_IF_CLOSED);
        }
        self.connections.values().all(|shows| !shows) && self.is_missed_for(now, GONE_IF_OPEN)
    }
}

#[derive(Clone, Debug)]
struct Release {
    identity: Identity,
    /// The latest descriptor set of this release. Sets with the same identity can differ, and a new
    /// rule may need a method that the identity does not cover.
    set: Arc<[u8]>,
    last_seen: Option<Instant>,
    /// The sightings, by address.
    sightings: BTreeMap<Option<String>, Sighting>,
}

impl Release {
    const fn new(identity: Identity, set: Arc<[u8]>) -> Self {
        Self {
            identity,
            set,
            last_seen: None,
            sightings: BTreeMap::new(),
        }
    }

    fn was_shown_by(&self, connection: u64) -> bool {
        let mut sightings = self.sightings.values();
        sightings.any(|sighting| sighting.connections.contains_key(&connection))
    }
}

#[derive(Clone, Debug, Default)]
pub(super) struct Releases {
    /// The releases, in the order in which they appeared.
    running: Vec<Release>,
    /// The rules whose descriptors each [`Identity`] covers.
    rules: Vec<Roots>,
    /// Whether one connection has returned two releases, as happens behind a load balancer that
    /// picks a replica for each call.
    share_connections: bool,
}

impl Releases {
    /// Starts with the descriptor `set` that was read before the proxy started, if any.
    pub(super) fn of(set: Option<Arc<[u8]>>) -> Self {
        let first = set.map(|set| Release {
            sightings: [(None, Sighting::default())].into(),
            ..Release::new(Identity::default(), set)
        });
        Self {
            running: Vec::from_iter(first),
            ..Self::default()
        }
    }

    pub(super) fn rules(&self) -> &[Roots] {
        &self.rules
    }

    /// Identifies releases by these `rules` from now on. This decodes the set of every release.
    pub(super) fn set_rules(&mut self, rules: Vec<Roots>) {
        for release in &mut self.running {
            release.identity = Identity::of(&release.set, &rules);
            if !self.rules.is_empty() {
                // Reset the sightings: replicas that seemed equal may differ in descriptors that
                // only the new rules use.
                for sighting in release.sightings.values_mut() {
                    *sighting = Sighting::default();
                }
            }
        }
        self.rules = rules;
    }

    /// Records that a read through `from` has returned `set`, and drops the releases that are gone.
    /// `open` lists all open connections. This may decode the set.
    pub(super) fn on_read(
        &mut self,
        now: Instant,
        set: Arc<[u8]>,
        from: Vantage,
        open: &[Vantage],
    ) {
        for (address, sighting) in self
            .running
            .iter_mut()
            .flat_map(|release| &mut release.sightings)
        {
            sighting.forget_closed(now, open);
            if *address == from.address || open.iter().all(|open| open.address != *address) {
                sighting.on_miss(now, from.connection);
            }
        }
        let shown = self.release_of(&set);
        shown.set = set;
        shown.last_seen = Some(now);
        let sighting = shown.sightings.entry(from.address).or_default();
        sighting.missed_since = None;
        if let Some(connection) = from.connection {
            sighting.connections.insert(connection, true);
        }
        self.running.retain_mut(|release| {
            release
                .sightings
                .retain(|_, sighting| !sighting.has_lapsed(now));
            !release.sightings.is_empty()
        });
        if self.running.len() > MAX_RELEASES
            && let Some(silent) =
                (0..MAX_RELEASES).min_by_key(|place| self.running[*place].last_seen)
        {
            self.running.remove(silent);
        }
        let shown_there = self.running.iter().filter(|release| {
            from.connection
                .is_some_and(|connection| release.was_shown_by(connection))
        });
        self.share_connections =
            self.running.len() > 1 && (self.share_connections || shown_there.count() > 1);
    }

    pub(super) const fn share_connections(&self) -> bool {
        self.share_connections
    }

    /// Returns the release to which `set` belongs, and adds that release if it is new.
    fn release_of(&mut self, set: &Arc<[u8]>) -> &mut Release {
        let identity = match self.running.iter().find(|release| release.set == *set) {
            Some(release) => release.identity,
            None => Identity::of(set, &self.rules),
        };
        let known = self
            .running
            .iter()
            .position(|release| release.identity == identity);
        let place = known.unwrap_or(self.running.len());
        if known.is_none() {
            self.running.push(Release::new(identity, Arc::clone(set)));
        }
        &mut self.running[place]
    }

    /// Returns whether one of several releases may be gone. Only frequent reads can confirm that.
    pub(super) fn is_one_missing(&self, now: Instant) -> bool {
        let is_stale = |sighting: &Sighting| {
            sighting.connections.is_empty() || sighting.is_missed_for(now, SEARCH_AFTER)
        };
        let is_missing = |release: &Release| {
            release.last_seen.is_none_or(|at| now >= at + SEARCH_PAUSE)
                && release.sightings.values().all(is_stale)
        };
        self.running.len() > 1 && self.running.iter().any(is_missing)
    }

    pub(super) fn identities(&self) -> Vec<Identity> {
        self.running
            .iter()
            .map(|release| release.identity)
            .collect()
    }

    /// Returns the descriptor sets that the rules must fit, in the order in which their releases
    /// appeared.
    pub(super) fn sets(&self) -> Vec<Arc<[u8]>> {
        self.running
            .iter()
            .map(|release| Arc::clone(&release.set))
            .collect()
    }
}
