//! Bounds how much is read from one client in a *turn*, that is, before its connection's task
//! yields to other tasks. PURE.
//!
//! h2 reads for as long as there is data, so a client that sends frames faster than they are
//! handled would occupy its thread forever. Tokio's cooperative budget would prevent that, but it
//! is off for connections (`accept/connection/mod.rs`). Decompression has a bound of its own, since
//! a message may expand a thousandfold.

use std::sync::{
    Arc,
    atomic::{AtomicUsize, Ordering},
};

/// The most frames in one turn. A call takes two. Turns must be short, since a call on another
/// connection waits for them at every hop.
const FRAMES: usize = 256;
/// The most bytes in one turn. This is enough to read a large message without delaying it.
const BYTES: usize = 512 << 10;
/// The most decompressed bytes in one turn. The last message may exceed this.
const DECODED: usize = 512 << 10;

/// The amounts read in the current turn. The socket shares them with the task that polls it.
#[derive(Clone, Debug, Default)]
pub(crate) struct ReadBudget(Arc<Spent>);

#[derive(Debug, Default)]
struct Spent {
    frames: AtomicUsize,
    bytes: AtomicUsize,
    decoded: AtomicUsize,
}

impl ReadBudget {
    /// Begins a new turn.
    pub(crate) fn refill(&self) {
        self.0.frames.store(0, Ordering::Relaxed);
        self.0.bytes.store(0, Ordering::Relaxed);
        self.0.decoded.store(0, Ordering::Relaxed);
    }

    /// Records that `frames` and `bytes` were read.
    pub(crate) fn spend(&self, frames: usize, bytes: usize) {
        self.0.frames.fetch_add(frames, Ordering::Relaxed);
        self.0.bytes.fetch_add(bytes, Ordering::Relaxed);
    }

    /// Records that a message was decompressed to this number of `bytes`.
    pub(crate) fn spend_decoded(&self, bytes: usize) {
        self.0.decoded.fetch_add(bytes, Ordering::Relaxed);
    }

    /// Returns whether another message may be decompressed in this turn. This ignores how much was
    /// read, or a client that always fills its turn would never have a message decompressed.
    pub(crate) fn may_decode(&self) -> bool {
        self.0.decoded.load(Ordering::Relaxed) < DECODED
    }

    /// Returns whether further reading must wait for the next turn.
    pub(crate) fn is_spent(&self) -> bool {
        self.0.frames.load(Ordering::Relaxed) >= FRAMES
            || self.0.bytes.load(Ordering::Relaxed) >= BYTES
            || !self.may_decode()
    }
}
