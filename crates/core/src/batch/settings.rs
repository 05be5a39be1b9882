//! The bounds of a window, and of the queue of entries that wait. PURE.

use std::{
    num::NonZeroU32,
    time::{Duration, Instant},
};

use crate::limit::Profile;

/// When a partial window may close.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Close {
    /// At once when the upstream is idle, otherwise at the upstream's pace, and after the
    /// linger at the latest. The algorithm `little` ignores the linger.
    Adaptive,
    /// Only when it is full, when the linger has elapsed, when an entry's deadline is near, or
    /// when intake has ended. The algorithm `little` may hold it longer while the upstream queues.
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

/// How long the requests of a kind may wait.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Wait {
    /// For [`QueueSettings::max_wait`], which is a default for a queue that moves.
    #[default]
    Default,
    /// For `max_wait`, which the operator has chosen.
    Written,
    /// As long as their callers do. `max_wait` is only the interval at which those who left are removed.
    WhileCallerWaits,
}

/// When a batch is given up.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Timeout {
    /// After this time, whatever its callers' deadlines.
    Always(Duration),
    /// After this time, or at its callers' last deadline if that is later.
    WithoutDeadline(Duration),
    /// At its callers' deadlines only.
    Never,
}

impl Timeout {
    /// How long a batch may take if its callers have no deadline.
    #[must_use]
    pub const fn without_deadline(self) -> Option<Duration> {
        match self {
            Self::Always(time) | Self::WithoutDeadline(time) => Some(time),
            Self::Never => None,
        }
    }
}

/// How the partitions of one [kind](super::Coalesce::kinds) are scheduled. In the proxy, a kind is a method.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct KindSettings {
    /// How long its requests may wait.
    pub wait: Wait,
    /// With `None`, [`Coalesce::timeout`](super::Coalesce::timeout) decides.
    pub timeout: Option<Timeout>,
    /// The highest goes first.
    pub priority: u8,
    /// Whether a batch costs about what one request does.
    pub cheap_entries: bool,
    /// The estimates with which the default rule starts.
    #[doc(hidden)]
    pub profile: Option<Profile>,
    /// Whether a batch is one request that all of its callers have made.
    #[doc(hidden)]
    pub merges_equal: bool,
}

impl KindSettings {
    /// Settings with the lowest priority and no timeout of their own.
    #[must_use]
    pub const fn new(wait: Wait, cheap_entries: bool) -> Self {
        Self {
            wait,
            timeout: None,
            priority: 0,
            cheap_entries,
            profile: None,
            merges_equal: false,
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
