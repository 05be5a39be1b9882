//! What an idle server showed of one method. PURE.

use std::{num::NonZeroU16, time::Duration};

/// Fractions are kept in these parts, so that profiles compare exactly.
const PARTS: f64 = 10_000.0;
/// Entries are cheap if each adds at most this fraction of a single call's time.
pub(super) const CHEAP: f64 = 0.03;
/// From this cost of an entry, merging saves a serial server little, and would slow a parallel one a lot.
const COSTLY: f64 = 0.25;
/// A few sidecars can flood a server of at most this concurrency, so they start with care.
pub(super) const NARROW: u16 = 8;
/// Fleet size that a sidecar assumes at its start, in front of a server whose concurrency exceeds
/// `NARROW`.
const FLEET: f64 = 16.0;

/// The estimates with which the default rule starts. A [`Survey`](super::Survey) measures them.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Profile {
    concurrency: NonZeroU16,
    latency_us: u32,
    entry_cost_parts: u16,
    has_entry_cost: bool,
    jitter_parts: u16,
}

impl Profile {
    /// Each number is clamped to its range.
    #[must_use]
    pub fn new(concurrency: u16, latency: Duration, entry_cost: f64, jitter: f64) -> Self {
        let parts = |fraction: f64| (fraction.clamp(0.0, 1.0) * PARTS).round() as u16;
        Self {
            concurrency: NonZeroU16::new(concurrency).unwrap_or(NonZeroU16::MIN),
            latency_us: latency.as_micros().clamp(1, u32::MAX.into()) as u32,
            entry_cost_parts: parts(entry_cost),
            has_entry_cost: true,
            jitter_parts: parts(jitter),
        }
    }

    /// This profile for a method whose cost of an entry is unknown, which differs from a cost of zero.
    #[doc(hidden)]
    #[must_use]
    pub const fn without_entry_cost(self) -> Self {
        Self {
            entry_cost_parts: 0,
            has_entry_cost: false,
            ..self
        }
    }

    /// How many requests can be in flight before they queue.
    #[must_use]
    pub const fn concurrency(self) -> u16 {
        self.concurrency.get()
    }

    /// What a single call takes.
    #[must_use]
    pub const fn latency(self) -> Duration {
        Duration::from_micros(self.latency_us as u64)
    }

    /// What each further entry adds to a batch, as a fraction of the latency.
    #[must_use]
    pub fn entry_cost(self) -> f64 {
        f64::from(self.entry_cost_parts) / PARTS
    }

    /// The standard deviation of the latency, as a fraction of it.
    #[must_use]
    pub fn jitter(self) -> f64 {
        f64::from(self.jitter_parts) / PARTS
    }

    /// What each further entry adds to a batch, in seconds.
    pub(super) fn entry_seconds(self) -> f64 {
        self.entry_cost() * self.latency().as_secs_f64()
    }

    /// Whether the cost of an entry is known.
    #[doc(hidden)]
    #[must_use]
    pub const fn has_entry_cost(self) -> bool {
        self.has_entry_cost
    }

    pub(super) fn is_cheap(self) -> bool {
        self.entry_cost() <= CHEAP
    }

    pub(super) fn is_costly(self) -> bool {
        self.entry_cost() >= COSTLY
    }

    /// Whether large batches serve better than a search for parallel workers. A method without
    /// batches has no entry cost.
    pub(super) fn is_serial(self) -> bool {
        self.concurrency() == 1 && self.entry_cost_parts > 0 && !self.is_costly()
    }

    /// The limit before the first reply, unless the server is narrow.
    pub(super) fn first_limit(self) -> Option<f64> {
        (self.concurrency() > NARROW).then(|| f64::from(self.concurrency()) / FLEET)
    }

    /// Two requests in flight may be one at a single worker, and one on the network.
    pub(super) const fn is_parallel(self) -> bool {
        self.concurrency() > 2
    }
}
