//! Keys that may occur only once in a batch: an entry whose key is taken waits for the next
//! one. PURE.
//!
//! An upstream that refuses a batch in which a key occurs twice would refuse all of it,
//! because of two callers who know nothing of each other. Only hashes are kept: if two keys
//! have the same hash, one of their entries waits for the next batch, which costs a moment
//! and breaks no promise.

use std::collections::HashSet;

/// The number of keys whose memory is kept.
const KEPT: usize = 4_096;

/// The keys of the batch that is being sealed.
#[derive(Debug, Default)]
pub(crate) struct UniqueKeys {
    /// Hashed once more, with a seed: callers could find many keys whose hashes fall together.
    taken: HashSet<u64>,
}

impl UniqueKeys {
    /// Whether none of `keys` is taken. From now on all of them are, even if one of them
    /// already was: their entry then waits, and no later entry with one of its keys may pass it.
    #[inline]
    pub(crate) fn admits(&mut self, keys: &[u64]) -> bool {
        let mut free = true;
        for key in keys {
            free &= self.taken.insert(*key);
        }
        free
    }

    /// Forgets every key, but keeps their memory for the next batch. One call may have had very
    /// many, and the window may stay for long, so what is more than usual is freed.
    pub(crate) fn clear(&mut self) {
        self.taken.clear();
        self.taken.shrink_to(KEPT);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_call_with_very_many_keys_leaves_none_of_their_memory_behind() {
        let mut keys = UniqueKeys::default();
        let many: Vec<u64> = (0..100_000).collect();
        assert!(keys.admits(&many));
        keys.clear();
        let room = keys.taken.capacity();
        assert!(room < 10_000, "{room}");
    }
}
