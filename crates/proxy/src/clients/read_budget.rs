//! How much is read from one client before others have their turn. PURE.
//!
//! The HTTP/2 machine reads for as long as there is something to read, so a client that sends
//! frames faster than they are handled would keep its thread for ever. Tokio's own budget,
//! which would prevent that, is switched off for connections (`connection.rs`). So ferry
//! measures a turn itself. What is decoded in a turn has a bound of its own, since a few bytes
//! may stand for a thousand times as many.

use std::sync::{
    Arc,
    atomic::{AtomicUsize, Ordering},
};

/// Frames in one turn. A call takes two. Turns must be short, since a call on another
/// connection waits for them at every hop.
const FRAMES: usize = 256;
/// Bytes in one turn: enough to read a large message without holding it up.
const BYTES: usize = 512 << 10;
/// Bytes that the compressed messages of one turn may decode to. The last message may go past
/// it.
const DECODED: usize = 512 << 10;

/// What has been read in this turn; shared by the socket and the task that polls it.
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

    /// Notes that so much was read.
    pub(crate) fn spend(&self, frames: usize, bytes: usize) {
        self.0.frames.fetch_add(frames, Ordering::Relaxed);
        self.0.bytes.fetch_add(bytes, Ordering::Relaxed);
    }

    /// Notes that a message was decoded to so many bytes.
    pub(crate) fn spend_decoded(&self, bytes: usize) {
        self.0.decoded.fetch_add(bytes, Ordering::Relaxed);
    }

    /// Whether another message may be decoded. This does not depend on how much was read: a
    /// client that always sends as much as it can would never have a message decoded.
    pub(crate) fn may_decode(&self) -> bool {
        self.0.decoded.load(Ordering::Relaxed) < DECODED
    }

    /// Whether the rest has to wait for the next turn.
    pub(crate) fn is_spent(&self) -> bool {
        self.0.frames.load(Ordering::Relaxed) >= FRAMES
            || self.0.bytes.load(Ordering::Relaxed) >= BYTES
            || !self.may_decode()
    }
}
