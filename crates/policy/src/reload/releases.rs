//! The releases of the upstream that may be running, as its reflection has shown them. PURE.
//!
//! During a rollout, each read gets the descriptors of one replica. So a release counts until it has been
//! absent from many reads, and an old replica's answer does not displace the newest.

use std::sync::Arc;

/// A release is gone once this number of reads in a row have missed it, and one on each connection.
const GONE_AFTER_READS: usize = 12;
/// The most that are kept. Some servers order their descriptors differently in each process.
const MAX_RELEASES: usize = 4;

#[derive(Clone, Debug)]
struct Release {
    set: Arc<[u8]>,
    /// The reads since it last answered.
    missed: usize,
    /// Whether rules must fit it. If not, it is kept only to be recognised as old.
    counts: bool,
}

/// In the order in which they appeared.
#[derive(Clone, Debug, Default)]
pub(super) struct Releases(Vec<Release>);

impl Releases {
    pub(super) fn of(set: Option<Arc<[u8]>>) -> Self {
        let mut releases = Self::default();
        if let Some(set) = set {
            releases.on_read(set, 1, false);
        }
        releases
    }

    /// One of the upstream's `connections` has given this `set`. If the policy `has_stops`, the releases that
    /// may have caused them go on counting beside a new one.
    pub(super) fn on_read(&mut self, set: Arc<[u8]>, connections: usize, has_stops: bool) {
        let is_new = self.0.iter().all(|release| release.set != set);
        for release in &mut self.0 {
            if release.set == set {
                release.missed = 0;
                release.counts = true;
            } else {
                release.missed += 1;
                // Descriptors grow with each release, so a smaller set may be an old replica's.
                release.counts &= !is_new || has_stops || release.set.len() > set.len();
            }
        }
        self.0
            .retain(|release| release.missed < GONE_AFTER_READS.max(connections));
        if is_new {
            self.0.push(Release {
                set,
                missed: 0,
                counts: true,
            });
        }
        if self.0.len() > MAX_RELEASES {
            self.0.remove(0);
        }
    }

    /// The descriptor sets that rules must fit, in the order in which they appeared.
    pub(super) fn counting(&self) -> Vec<Arc<[u8]>> {
        let counting = self.0.iter().filter(|release| release.counts);
        counting.map(|release| Arc::clone(&release.set)).collect()
    }
}
