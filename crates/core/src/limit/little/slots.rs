//! When to probe, so that all who share an upstream probe together. PURE.
//!
//! If one of eight sidecars sends less for a moment, it sees the queue of the seven others,
//! and takes it for the length of the network path. If all eight send less at the same
//! moment, each sees the upstream unloaded. They know nothing of each other but the time of
//! day, so each probes at whole multiples of a period, counted from one origin on which all
//! of them agree. Clocks that differ by less than a probe's length are good enough, and
//! nothing else depends on them.

use std::time::{Duration, Instant};

/// Slots are a second apart, and the longest period is `2^LEVELS` seconds.
const LEVELS: u32 = 6;
/// The longest period.
pub(super) const LONGEST: Duration = Duration::from_secs(1 << LEVELS);

/// The slots, and which of them have passed.
#[derive(Debug, Default)]
pub(super) struct Slots {
    /// The moment agreed on. If there is none, the first sample, which still spaces our own
    /// probes evenly.
    origin: Option<Instant>,
    /// The slot in which [`Slots::has_begun`] was last asked.
    last: Option<u64>,
}

impl Slots {
    /// A moment that all who share the upstream agree on, at or before any
    /// sample.
    pub(super) fn align(&mut self, origin: Instant) {
        (self.origin, self.last) = (Some(origin), None);
    }

    /// The number of the latest slot, and the seconds since. It begins anew with each longest
    /// period, so all who agree on the slots have the same.
    pub(super) fn latest(&self, now: Instant) -> (u64, f64) {
        let origin = self.origin.unwrap_or(now);
        let past = now.saturating_duration_since(origin);
        let slot = past.as_secs();
        let since = past - Duration::from_secs(slot);
        (slot % (1 << LEVELS), since.as_secs_f64())
    }

    /// If a slot has begun since the last call, returns the longest period that ends with it.
    /// Every slot ends a period of one second, every other slot also one of two seconds, and
    /// so on. So a sidecar that probes seldom does so together with those that probe often.
    pub(super) fn has_begun(&mut self, now: Instant) -> Option<Duration> {
        let origin = *self.origin.get_or_insert(now);
        let slot = now.saturating_duration_since(origin).as_secs();
        let last = self.last.replace(slot)?;
        let level = (0..=LEVELS).rev().find(|k| slot >> k != last >> k)?;
        Some(Duration::from_secs(1 << level))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn all_who_agree_on_an_origin_probe_in_the_same_moments() {
        let origin = Instant::now();
        let at = |ms| origin + Duration::from_millis(ms);
        let every = |seconds: u64, first: u64| {
            let mut slots = Slots::default();
            slots.align(origin);
            let looks = (first..9_000).step_by(7);
            let begun = looks.filter(|ms| {
                let period = slots.has_begun(at(*ms));
                period.is_some_and(|period| period.as_secs() >= seconds)
            });
            begun.map(|ms| ms / 1_000).collect::<Vec<_>>()
        };
        assert_eq!(every(1, 0), [1, 2, 3, 4, 5, 6, 7, 8]);
        assert_eq!(every(2, 0), [2, 4, 6, 8]);
        assert_eq!(every(2, 1_333), [2, 4, 6, 8]);
        assert_eq!(every(4, 333), [4, 8]);
    }
}
