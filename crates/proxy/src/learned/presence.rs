//! Tracks whether UNIMPLEMENTED has made it doubtful that the server implements a write's batch
//! method. `methods.rs` drives it. Pure logic, with no clock or IO.
//!
//! Only a real call can end the doubt, because nothing else distinguishes a generated stub from a
//! handler. So the affected calls stop merging, and one at a time is sent to the batch method as a
//! *trial*. A stub thus fails no further shared batch.
//!
//! No trial is sent before the first UNIMPLEMENTED. Batches would have to wait for it, and at a
//! slow server that wait would fail calls under a load that the server can handle.

use std::time::{Duration, Instant};

use crate::breaker::{Level, Scope};

/// How long a trial in flight blocks the next one. The bound is needed because a trial may hang.
const TRIAL_HOLDS: Duration = Duration::from_secs(2);

#[derive(Debug, Default)]
pub(super) struct Presence {
    /// Which calls may not merge until a trial succeeds: all of the method, or those of one
    /// partition.
    doubted: Option<Level>,
    trial_began: Option<Instant>,
}

impl Presence {
    /// Returns whether the batch method is in doubt for no call.
    pub(super) const fn has_no_doubts(&self) -> bool {
        self.doubted.is_none()
    }

    pub(super) fn needs_trial(&self, scope: Scope) -> bool {
        self.doubted == Some(Level::Method)
            || self.doubted == Some(Level::Partition(scope.partition))
    }

    /// Claims the right to send a trial. Returns `false` if another trial began less than
    /// `TRIAL_HOLDS` ago and has not ended.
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

    /// Records a success of the batch method. Only a trial ends a doubt about the whole method,
    /// since another success may come from a different replica.
    pub(super) fn on_success(&mut self, is_trial: bool) {
        if is_trial || self.doubted != Some(Level::Method) {
            self.doubted = None;
        }
    }

    pub(super) const fn doubt_all(&mut self) {
        self.doubted = Some(Level::Method);
    }

    /// Records that calls of `scope` got UNIMPLEMENTED on a connection where the method has
    /// succeeded, and returns which calls are in doubt as a result. The entries may be the cause,
    /// so the doubt covers only their partition until a second partition fails too.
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
        assert!(presence.has_no_doubts());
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
