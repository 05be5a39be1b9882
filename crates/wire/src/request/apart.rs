//! Finds the hashes that keep a call out of another call's batch.
//!
//! All fields under `apart_by` feed one set of values, since one transfer's source may be another's
//! target.

use super::piece::Piece;
use crate::plan::{KeyUse, Plan};

impl Plan {
    /// Returns the hashes of the distinct values that `piece` has under `apart_by`.
    #[must_use]
    pub fn apart_values(&self, piece: &Piece) -> Vec<u64> {
        let mut hashes = Vec::new();
        if self.shape.apart_by.is_empty() {
            return hashes;
        }
        for entry in self.entries(&[piece]).iter() {
            for path in &self.shape.apart_by {
                path.collect(&path.steps, entry, &mut hashes);
            }
        }
        hashes.sort_unstable();
        hashes.dedup();
        hashes
    }

    /// Returns the hashes that no other call in the batch of `piece` may have: its values under
    /// `apart_by`, the keys by which its parts are matched, and the keys that must be distinct.
    #[inline]
    #[must_use]
    pub fn apart_keys<'a>(&self, piece: &'a Piece) -> &'a [u64] {
        piece.apart_keys(self.shape.keys == KeyUse::Distinct)
    }

    /// Adds the values under `apart_by` to the hashes that keep `piece` apart.
    #[inline(never)]
    pub(super) fn add_apart_values(&self, piece: &mut Piece) {
        let mut keys = crate::encoding::Keys::default();
        self.apart_keys(piece)
            .iter()
            .for_each(|key| keys.push(*key));
        // Rotate the hashes, so that a value does not meet an equal key.
        for value in self.apart_values(piece) {
            keys.push(value.rotate_left(1));
        }
        piece.apart = Some(Box::new(keys));
    }
}
