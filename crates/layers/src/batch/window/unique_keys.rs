//! Keeps a key from occurring twice in a batch. While a window cuts a batch, an entry whose key is
//! already taken waits for a later batch. PURE.
//!
//! Some upstreams reject a whole batch if a key occurs twice in it, even if the two entries are
//! from unrelated callers. Only the keys' hashes are kept. A collision delays an entry by one
//! batch, and does no other harm.

use std::collections::HashSet;

/// The capacity, in keys, that is retained between batches.
const KEPT: usize = 4_096;

/// The keys of the batch that is being sealed.
#[derive(Debug, Default)]
pub(crate) struct UniqueKeys {
    /// The set hashes these hashes again with a random seed, because callers could craft many keys
    /// that fall into one bucket.
    taken: HashSet<u64>,
}

impl UniqueKeys {
    /// Returns whether none of `keys` was taken, and marks all of them as taken. That includes the
    /// keys of an entry that has to wait, so that no later entry with one of its keys overtakes it.
    #[inline]
    pub(crate) fn admits(&mut self, keys: &[u64]) -> bool {
        let mut free = true;
        for key in keys {
            free &= self.taken.insert(*key);
        }
        free
    }

    /// Forgets every key, but retains capacity up to `KEPT` for the next batch. The rest is freed,
    /// because one call may have had very many keys, and the window may live long.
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
