//! A method's [`Profile`]: its latency and concurrency, as measured at an idle server.
//! `ferry verify` writes it into the policy, and the default rule starts from it. PURE (no clock,
//! IO or async).

use std::{num::NonZeroU16, time::Duration};

/// Fractions are stored as integers, in units of one over this number, so that profiles compare
/// exactly.
const PARTS: f64 = 10_000.0;
/// Entries are cheap if each adds at most this fraction of a single call's latency.
pub(super) const CHEAP: f64 = 0.03;
/// Entries are costly if each adds at least this fraction of a single call's latency. Merging then
/// saves a serial server little, and would slow a parallel one a lot.
const COSTLY: f64 = 0.25;
/// A server is *narrow* if its concurrency is at most this. A few sidecars can flood such a server,
/// so they start cautiously.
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
    /// Creates a profile. `concurrency` is raised to at least 1 and `latency` to at least 1 µs.
    /// `entry_cost` and `jitter` are fractions of the latency, and are clamped to between 0 and 1.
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

    /// Returns this profile with its entry cost marked as unknown, which differs from a cost of
    /// zero.
    #[must_use]
    pub const fn without_entry_cost(self) -> Self {
        Self {
            entry_cost_parts: 0,
            has_entry_cost: false,
            ..self
        }
    }

    /// Returns how many requests can be in flight before they queue.
    #[must_use]
    pub const fn concurrency(self) -> u16 {
        self.concurrency.get()
    }

    /// Returns the latency of a single call.
    #[must_use]
    pub const fn latency(self) -> Duration {
        Duration::from_micros(self.latency_us as u64)
    }

    /// Returns the time that each further entry adds to a batch, as a fraction of the latency.
    #[must_use]
    pub fn entry_cost(self) -> f64 {
        f64::from(self.entry_cost_parts) / PARTS
    }

    /// Returns the standard deviation of the latency, as a fraction of the latency.
    #[must_use]
    pub fn jitter(self) -> f64 {
        f64::from(self.jitter_parts) / PARTS
    }

    /// Returns the time that each further entry adds to a batch, in seconds.
    pub(super) fn entry_seconds(self) -> f64 {
        self.entry_cost() * self.latency().as_secs_f64()
    }

    /// Returns whether the cost of an entry is known.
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

    /// Returns whether the server has one worker and entries are not costly, so that large batches
    /// serve better than a search for parallel workers. An entry cost of zero does not qualify,
    /// since that is also the value for a method without batches.
    pub(super) fn is_serial(self) -> bool {
        self.concurrency() == 1 && self.entry_cost_parts > 0 && !self.is_costly()
    }

    /// Returns the limit before the first reply, which is one sidecar's share of the concurrency.
    /// Returns `None` if the server is narrow.
    pub(super) fn first_limit(self) -> Option<f64> {
        (self.concurrency() > NARROW).then(|| f64::from(self.concurrency()) / FLEET)
    }

    /// Returns whether the server works in parallel. A concurrency of 2 does not show that: one
    /// request may be at a single worker while the other is on the network.
    pub(super) const fn is_parallel(self) -> bool {
        self.concurrency() > 2
    }
}
