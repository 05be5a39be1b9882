//! Bounds the bytes of the writes that a group holds.
//!
//! A node has neither a queue nor a limit in front of its groups, so nothing else holds back
//! callers who are faster than the disk.

use std::sync::{
    Arc,
    atomic::{AtomicUsize, Ordering},
};

use bytes::Bytes;
use ferry_base::command::Command;

use crate::types::ProposeError;

/// A group takes no further write while it holds this many bytes of them. Up to 32 MiB are the
/// end of its log, which stays in memory (`log_store.rs`).
const HELD_MAX: usize = 256 << 20;

/// The bytes of the writes that a group holds.
#[derive(Default)]
pub(crate) struct HeldWrites(Arc<AtomicUsize>);

/// A write that counts until nothing refers to it any more. Its caller may have left long before.
struct Held {
    bytes: Bytes,
    sum: Arc<AtomicUsize>,
}

impl HeldWrites {
    /// Counts a command, unless too much is held already.
    pub(crate) fn admit(&self, command: &Command) -> Result<Command, ProposeError> {
        if self.0.load(Ordering::Relaxed) >= HELD_MAX {
            return Err(ProposeError::Refused(
                "this node has too many pending writes; try again later".into(),
            ));
        }
        let bytes = command.encoded().clone();
        self.0.fetch_add(bytes.len(), Ordering::Relaxed);
        let sum = Arc::clone(&self.0);
        Ok(Command::from_encoded(Bytes::from_owner(Held {
            bytes,
            sum,
        })))
    }
}

impl AsRef<[u8]> for Held {
    fn as_ref(&self) -> &[u8] {
        &self.bytes
    }
}

impl Drop for Held {
    fn drop(&mut self) {
        self.sum.fetch_sub(self.bytes.len(), Ordering::Relaxed);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_write_counts_until_nothing_refers_to_it_and_the_next_one_is_taken_then() {
        let held = HeldWrites::default();
        let large = Command::from_encoded(vec![0_u8; HELD_MAX / 2].into());
        let one = held.admit(&large).expect("nothing is held");
        let other = held.admit(&large).expect("there is room");
        let in_the_log = one.clone();
        drop(one);
        let refused = held.admit(&large);
        assert!(matches!(refused, Err(ProposeError::Refused(_))));
        drop(in_the_log);
        assert!(held.admit(&large).is_ok());
        drop(other);
        assert_eq!(held.0.load(Ordering::Relaxed), 0);
    }
}
