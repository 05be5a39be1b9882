//! Whether UNIMPLEMENTED has put a write's batch method in doubt. PURE.
//!
//! Only a real call ends that doubt: a generated stub differs from a handler in nothing else. So one
//! call at a time tries the method, and a stub fails no further shared batch.

use std::time::{Duration, Instant};

use crate::breaker::{Level, Scope};

/// A trial that has not ended after this time no longer keeps the next one from starting. It may hang.
const TRIAL_HOLDS: Duration = Duration::from_secs(2);

#[derive(Debug, Default)]
pub(super) struct Presence {
    /// The calls that share no batch until a trial succeeds: those of the method, or of one partition.
    doubted: Option<Level>,
    trial_began: Option<Instant>,
}

impl Presence {
    pub(super) const fn is_shown(&self) -> bool {
        self.doubted.is_none()
    }

    pub(super) fn needs_trial(&self, scope: Scope) -> bool {
        self.doubted == Some(Level::Method)
            || self.doubted == Some(Level::Partition(scope.partition))
    }

    /// Returns `false` if another trial is in flight.
    pub(super) fn begin_trial(&mut self, now: Instant) -> bool {
        if self.trial_began.is_some_and(|at| now < at + TRIAL_HOLDS) {
            return false;
        }
        self.trial_began = Some(now);
        true
    }

    pub(super) const fn end_trial(&mut self) {
        self.trial_began = None;
    }

    /// The method has succeeded. Unless that was a trial, another replica may still lack it.
    pub(super) fn on_success(&mut self, is_trial: bool) {
        if is_trial || self.doubted != Some(Level::Method) {
            self.doubted = None;
        }
    }

    pub(super) const fn doubt_all(&mut self) {
        self.doubted = Some(Level::Method);
    }

    /// Calls of `scope` got UNIMPLEMENTED on a connection where the method has succeeded. Their entries
    /// may be the cause, so others are concerned only once a second partition agrees. Returns who is.
    pub(super) fn doubt(&mut self, scope: Scope) -> Level {
        let own = Level::Partition(scope.partition);
        let level = match self.doubted {
            Some(other) if other != own => Level::Method,
            _ => own,
        };
        self.doubted = Some(level);
        level
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const fn scope(partition: u64) -> Scope {
        Scope {
            identity: 0,
            partition,
        }
    }

    #[test]
    fn one_trial_runs_at_a_time_unless_it_hangs() {
        let (mut presence, now) = (Presence::default(), Instant::now());
        assert!(presence.begin_trial(now));
        assert!(!presence.begin_trial(now));
        presence.end_trial();
        assert!(presence.begin_trial(now));
        assert!(presence.begin_trial(now + TRIAL_HOLDS));
    }

    #[test]
    fn only_a_trial_clears_the_whole_method() {
        let mut presence = Presence::default();
        presence.doubt_all();
        presence.on_success(false);
        assert!(presence.needs_trial(scope(1)));
        presence.on_success(true);
        assert!(presence.is_shown());
    }

    #[test]
    fn one_partition_puts_no_other_in_doubt() {
        let mut presence = Presence::default();
        for _ in 0..2 {
            assert_eq!(presence.doubt(scope(1)), Level::Partition(1));
            assert!(presence.needs_trial(scope(1)) && !presence.needs_trial(scope(2)));
        }
        presence.on_success(false);
        assert_eq!(presence.doubt(scope(2)), Level::Partition(2));
        assert_eq!(presence.doubt(scope(1)), Level::Method);
    }
}
