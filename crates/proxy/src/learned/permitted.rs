//! Remembers the identities for which a batch method has succeeded, in bounded memory and without a
//! lock. `methods.rs` does not suspend an identity for a denial if it is listed here.

use std::sync::{
    OnceLock,
    atomic::{AtomicU64, Ordering::Relaxed},
};

/// The size of the table. An identity evicts any other whose hash maps to the same slot.
const SLOTS: u64 = 1_024;

#[derive(Debug, Default)]
pub(super) struct Permitted(OnceLock<Box<[AtomicU64]>>);

impl Permitted {
    fn slot(&self, identity: u64) -> &AtomicU64 {
        let slots = self
            .0
            .get_or_init(|| (0..SLOTS).map(|_| AtomicU64::new(0)).collect());
        &slots[(identity % SLOTS) as usize]
    }

    /// Returns whether `identity` is new.
    pub(super) fn insert(&self, identity: u64) -> bool {
        self.slot(identity).swap(identity, Relaxed) != identity
    }

    pub(super) fn contains(&self, identity: u64) -> bool {
        self.slot(identity).load(Relaxed) == identity
    }
}
