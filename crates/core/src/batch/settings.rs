//! The bounds of a window, and of the queue of entries that wait. PURE.

use std::{
    num::NonZeroU32,
    time::{Duration, Instant},
};

/// When a partial window may close.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Close {
    /// At once when the upstream is idle, otherwise at the upstream's pace, and after the
    /// linger at the latest.
    Adaptive,
    /// Whatever the upstream does: only when it is full, when the linger has elapsed, when
    /// an entry's deadline presses, or when intake has ended.
    Fixed,
}

/// The bounds of one window.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct WindowSettings {
    /// The most entries that a batch may hold.
    pub max_entries: NonZeroU32,
    /// The most payload bytes that a batch may hold.
    pub max_bytes: usize,
    /// The longest a window's first entry waits for company. It must be shorter than
    /// [`QueueSettings::max_wait`], or entries are shed before their window closes.
    pub linger: Duration,
    /// When a partial window may close.
    pub close: Close,
}

impl Default for WindowSettings {
    /// Generous bounds, within which the load decides how large batches get.
    fn default() -> Self {
        Self {
            max_entries: NonZeroU32::new(500).expect("500 is not zero"),
            max_bytes: 1 << 20,
            linger: Duration::from_millis(2),
            close: Close::Adaptive,
        }
    }
}

/// The bounds of what waits in front of one upstream.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct QueueSettings {
    /// The longest that an entry may wait, unless its deadline is earlier. Where batches
    /// are slow it may wait longer: for as long as two and a half batches take.
    pub max_wait: Duration,
    /// The most bytes that may wait, [`Weight::overhead`](super::Weight::overhead) included.
    /// An entry that finds nothing of its kind waiting is let in whatever its size.
    pub max_bytes: usize,
}

impl Default for QueueSettings {
    fn default() -> Self {
        Self {
            max_wait: Duration::from_secs(1),
            max_bytes: 64 << 20,
        }
    }
}

/// `span` after `moment`, or a century after it if that cannot be represented.
pub(super) fn after(moment: Instant, span: Duration) -> Instant {
    const FAR: Duration = Duration::from_secs(100 * 365 * 24 * 3_600);
    moment.checked_add(span).unwrap_or_else(|| moment + FAR)
}

/// The earlier of two moments; `None` is later than any.
pub(super) fn earlier(a: Option<Instant>, b: Option<Instant>) -> Option<Instant> {
    match (a, b) {
        (Some(a), Some(b)) => Some(a.min(b)),
        (a, b) => a.or(b),
    }
}
