//! Decides which calls of a method may skip their windows while merging is futile (see
//! `schedule/merging.rs`). The scheduler opens and closes the bypass, and the proxy consults it
//! through `Queue::skip`.
//!
//! Only one call of a partition skips at a time, unless the partition has a hot key. A second
//! concurrent call could merge, so it goes to its window. A burst in one partition is therefore
//! still batched, even if the method's other calls cannot be.

use std::{
    collections::HashSet,
    sync::{
        Arc, Mutex,
        atomic::{AtomicBool, Ordering::Relaxed},
    },
};

use crate::{limit::PartitionId, lock::lock};

#[derive(Debug, Default)]
pub(crate) struct Bypass {
    is_open: AtomicBool,
    partitions: Mutex<Partitions>,
}

#[derive(Debug, Default)]
struct Partitions {
    /// The partitions with a call that has skipped its window and is still in flight.
    skipping: HashSet<u64>,
    /// The partitions whose calls all have the same key. Any number of their calls may skip.
    hot: Vec<PartitionId>,
}

/// A guard that lets one call skip its window. Hold it until the call ends.
#[derive(Debug)]
pub struct Skip {
    bypass: Arc<Bypass>,
    partition: u64,
}

impl Bypass {
    pub(crate) fn is_open(&self) -> bool {
        self.is_open.load(Relaxed)
    }

    /// Lets calls skip their windows. `hot` lists the partitions whose calls all have the same key.
    pub(crate) fn open(&self, hot: Vec<PartitionId>) {
        lock(&self.partitions).hot = hot;
        self.is_open.store(true, Relaxed);
    }

    pub(crate) fn close(&self) {
        self.is_open.store(false, Relaxed);
    }

    /// Returns a guard if the call may skip: the partition has a hot key, or no other call of the
    /// partition is skipping. Does not check that the bypass is open.
    pub(crate) fn skip(self: &Arc<Self>, id: PartitionId) -> Option<Skip> {
        let mut partitions = lock(&self.partitions);
        let partition = id.partition();
        let is_lone = partitions.hot.contains(&id) || partitions.skipping.insert(partition);
        is_lone.then(|| Skip {
            bypass: Arc::clone(self),
            partition,
        })
    }
}

impl Drop for Skip {
    fn drop(&mut self) {
        lock(&self.bypass.partitions)
            .skipping
            .remove(&self.partition);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_calls_without_company_skip() {
        let [hot, other] = [0, 1].map(|partition| PartitionId::new(0, partition));
        let bypass = Arc::<Bypass>::default();
        bypass.open(vec![hot]);
        let skips = [hot, hot, other, other].map(|id| bypass.skip(id));
        assert_eq!(
            skips.each_ref().map(Option::is_some),
            [true, true, true, false]
        );
        drop(skips);
        assert!(bypass.skip(other).is_some());
    }
}
