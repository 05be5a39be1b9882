//! The settings of batching: the bounds of a window and of the queue, and how each kind of request
//! is scheduled. The user supplies them through `Coalesce` and `BatchLayer`. PURE.

use std::{
    num::NonZeroU32,
    time::{Duration, Instant},
};

use crate::limit::Profile;

/// When a window that is not full may close, that is, become ready to be sent.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Close {
    /// Close at once if the upstream is idle, otherwise at the upstream's pace, and after the
    /// linger at the latest. The algorithm `little` ignores the linger.
    Adaptive,
    /// Close only when the window is full, the linger has elapsed, an entry's deadline is near, or
    /// the service is draining. The algorithm `little` may hold the window longer while requests
    /// queue at the upstream.
    Fixed,
}

/// The bounds of one window.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct WindowSettings {
    /// The most entries that a batch may hold.
    pub max_entries: NonZeroU32,
    /// The most payload bytes that a batch may hold.
    pub max_bytes: usize,
    /// How long a window's first entry waits for further entries, at most. It must be shorter than
    /// [`QueueSettings::max_wait`], or entries are shed before their window closes.
    pub linger: Duration,
    /// When the window may close although it is not full.
    pub close: Close,
}

impl Default for WindowSettings {
    /// Returns generous bounds, so that the load decides how large batches get.
    fn default() -> Self {
        Self {
            max_entries: NonZeroU32::new(500).expect("500 is not zero"),
            max_bytes: 1 << 20,
            linger: Duration::from_millis(2),
            close: Close::Adaptive,
        }
    }
}

/// The bounds of the queue of entries that wait for one upstream.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct QueueSettings {
    /// The longest that an entry may wait, unless its deadline is earlier. If batches are slow, the
    /// bound rises to 2.5 times a batch's latency.
    pub max_wait: Duration,
    /// The most bytes that the waiting entries of one kind may hold,
    /// [`Weight::overhead`](super::Weight::overhead) included. In the proxy, a flow of
    /// callers that uses at most half of its fair share may exceed this by a quarter. If no entry of its kind is
    /// waiting, an entry is admitted whatever its size.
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
    /// Up to [`QueueSettings::max_wait`], which the operator has left at its default. A wait for
    /// the pace may last longer.
    #[default]
    Default,
    /// Up to `max_wait`, which the operator has set explicitly. It also bounds a wait for the pace.
    Written,
    /// As long as their callers wait. `max_wait` is only the interval at which cancelled and
    /// expired requests are removed.
    WhileCallerWaits,
}

/// When a batch that has been sent times out.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Timeout {
    /// After this time, even if its callers' deadlines are later.
    Always(Duration),
    /// Only at its callers' deadlines.
    Never,
}

impl Timeout {
    /// Returns how long a batch may take if its callers have no deadline, or `None` for no limit.
    #[must_use]
    pub const fn without_deadline(self) -> Option<Duration> {
        match self {
            Self::Always(time) => Some(time),
            Self::Never => None,
        }
    }
}

/// How the partitions of one [kind](super::Scheduling::kinds) are scheduled. In the proxy, a kind is a method.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct KindSettings {
    /// How long its requests may wait.
    pub wait: Wait,
    /// The timeout of its batches. With `None`, [`Scheduling::timeout`](super::Scheduling::timeout)
    /// decides.
    pub timeout: Option<Timeout>,
    /// Batches of a higher priority are sent first.
    pub priority: u8,
    /// Whether a batch costs the upstream about as much as a single request.
    pub cheap_entries: bool,
    /// The estimates from which the default limit algorithm starts.
    pub profile: Option<Profile>,
    /// Whether only equal requests are merged. A batch is then one request, whose reply all of its
    /// callers share.
    pub merges_equal: bool,
}

impl KindSettings {
    /// Returns settings with the lowest priority and no timeout of their own.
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

/// Returns `moment + span`, or a century after `moment` if the sum overflows.
pub(super) fn after(moment: Instant, span: Duration) -> Instant {
    const FAR: Duration = Duration::from_secs(100 * 365 * 24 * 3_600);
    moment.checked_add(span).unwrap_or_else(|| moment + FAR)
}

/// Returns the earlier of two instants. `None` stands for never.
pub(super) fn earlier(a: Option<Instant>, b: Option<Instant>) -> Option<Instant> {
    match (a, b) {
        (Some(a), Some(b)) => Some(a.min(b)),
        (a, b) => a.or(b),
    }
}
