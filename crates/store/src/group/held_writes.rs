//! Limits the memory that a group's writes occupy. Every proposal is admitted here first.
//!
//! A node has no queue or concurrency limit in front of its groups, so nothing else stops callers
//! that write faster than the disk.

use std::sync::{
    Arc,
    atomic::{AtomicUsize, Ordering},
};

use bytes::Bytes;
use ferry_base::command::Command;

use crate::types::ProposeError;

/// A group refuses new writes while its writes occupy at least this many bytes. Up to 32 MiB of
/// that may be recent log entries, which stay in memory (`log_store.rs`).
const HELD_MAX: usize = 256 << 20;

/// The total size of the writes that a group has in memory, in bytes.
#[derive(Default)]
pub(crate) struct HeldWrites(Arc<AtomicUsize>);

/// A write's bytes, which are included in `sum` until the last reference to them is dropped. That
/// may be long after the caller has left.
struct Held {
    bytes: Bytes,
    sum: Arc<AtomicUsize>,
}

impl HeldWrites {
    /// Returns a copy of `command` whose size is included in the total until all its clones are
    /// dropped. Refuses the command if the total has reached `HELD_MAX`.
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
