//! Whether the calls of one method, or of one model, may merge. PURE.

use std::{
    fmt,
    time::{Duration, Instant},
};

/// So many agreeing replies to single calls end the test of a guess.
const PROOF_REPLIES: u32 = 32;
/// So many failed batches in a row open the breaker, and as many failed single calls close it again.
const STRIKES: u32 = 3;
/// How long a suspension lasts. That doubles unless calls have merged for as long in between.
const FIRST_HOLD: Duration = Duration::from_secs(2);
const MAX_HOLD: Duration = Duration::from_secs(32);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Phase {
    /// Calls leave as batches of one, whose replies test the guess.
    Unproven,
    Merging,
    /// Calls are forwarded as they came.
    Suspended(Trigger),
}

/// What opens a breaker.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Trigger {
    Doubt,
    Guess,
    Failures,
    Conflict,
    Audit,
    Model,
}

impl Trigger {
    pub(super) const fn label(self) -> &'static str {
        match self {
            Self::Doubt => "doubt",
            Self::Guess => "guess",
            Self::Failures => "failures",
            Self::Conflict => "conflict",
            Self::Audit => "audit",
            Self::Model => "model",
        }
    }
}

/// Why a breaker is open.
#[derive(Clone, Debug)]
pub(crate) struct Cause {
    pub(crate) trigger: Trigger,
    pub(crate) what: String,
    /// The key of the policy that would help.
    pub(crate) key: Option<&'static str>,
    /// Another try could give a wrong answer, so it holds until a reload.
    pub(crate) is_final: bool,
}

impl fmt::Display for Cause {
    fn fmt(&self, to: &mut fmt::Formatter<'_>) -> fmt::Result {
        let end = if self.is_final {
            "until the policy is reloaded"
        } else {
            "for a while"
        };
        write!(to, "merging is suspended {end}: {}", self.what)?;
        self.key
            .map_or(Ok(()), |key| write!(to, "; see {key} in the policy"))
    }
}

#[derive(Debug, Default)]
pub(super) struct State {
    /// Whether there is a guess to test, and how many more agreeing replies that needs.
    pub(super) tests: bool,
    unproven: u32,
    /// The model's configuration is not known yet.
    pub(super) lacks_config: bool,
    pub(super) cause: Option<Cause>,
    /// When the latest suspension ends or ended, and how long it is.
    hold: Option<(Instant, Duration)>,
    strikes: u32,
    /// The batch method has succeeded, so the failure of a batch of one is its caller's own.
    has_worked: bool,
    /// Single calls that have failed during a suspension; `None` once one has succeeded.
    failed_singles: Option<u32>,
}

impl State {
    pub(super) const fn begin_test(&mut self) {
        (self.tests, self.unproven) = (true, PROOF_REPLIES);
    }

    pub(super) fn phase(&mut self, now: Instant) -> Phase {
        let is_over = self.hold.is_none_or(|(until, _)| until <= now);
        self.cause.take_if(|cause| is_over && !cause.is_final);
        match &self.cause {
            Some(cause) => Phase::Suspended(cause.trigger),
            None if self.unproven > 0 || self.lacks_config => Phase::Unproven,
            None => Phase::Merging,
        }
    }

    /// Whether the next agreeing reply is the first of a test.
    pub(super) const fn is_untested(&self) -> bool {
        self.unproven == PROOF_REPLIES
    }

    pub(super) const fn agree(&mut self) {
        self.unproven = self.unproven.saturating_sub(1);
    }

    /// Returns whether that is news.
    pub(super) fn suspend(&mut self, now: Instant, cause: Cause) -> bool {
        self.phase(now);
        if self
            .cause
            .as_ref()
            .is_some_and(|it| it.is_final || !cause.is_final)
        {
            return false;
        }
        let recent = self.hold.filter(|(ended, hold)| now < *ended + *hold);
        let hold = recent.map_or(FIRST_HOLD, |(_, hold)| (2 * hold).min(MAX_HOLD));
        if self.tests && matches!(cause.trigger, Trigger::Doubt | Trigger::Guess) {
            self.begin_test();
        }
        self.failed_singles = (cause.trigger == Trigger::Failures).then_some(0);
        (self.hold, self.cause) = (Some((now + hold, hold)), Some(cause));
        true
    }

    pub(super) const fn on_success(&mut self, is_shared: bool) {
        if is_shared || !self.has_worked {
            self.strikes = 0;
        }
        self.has_worked = true;
    }

    /// Returns whether batches keep failing. After a suspension, one more failure is enough.
    pub(super) fn on_failure(&mut self, is_shared: bool) -> bool {
        let counts = is_shared || !self.has_worked;
        self.strikes = self.strikes.saturating_add(counts.into());
        counts && self.strikes >= STRIKES
    }

    /// A forwarded call has ended. If those fail too, merging was not the cause.
    pub(super) fn on_single(&mut self, has_failed: bool) {
        self.failed_singles = self.failed_singles.filter(|_| has_failed).map(|it| it + 1);
        if self.failed_singles == Some(STRIKES) {
            (self.cause, self.hold, self.failed_singles, self.strikes) = (None, None, None, 0);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn cause(trigger: Trigger, is_final: bool) -> Cause {
        Cause {
            trigger,
            what: String::new(),
            key: None,
            is_final,
        }
    }

    #[test]
    fn a_doubt_repeats_the_test() {
        let (mut state, now) = (State::default(), Instant::now());
        state.begin_test();
        for _ in 0..32 {
            assert_eq!(state.phase(now), Phase::Unproven);
            state.agree();
        }
        assert_eq!(state.phase(now), Phase::Merging);
        assert!(state.suspend(now, cause(Trigger::Doubt, false)));
        assert!(!state.suspend(now, cause(Trigger::Doubt, false)));
        assert_eq!(state.phase(now + FIRST_HOLD), Phase::Unproven);
    }

    #[test]
    fn suspensions_back_off_and_recover() {
        let (mut state, mut now) = (State::default(), Instant::now());
        for (merged, held) in [(0, 2), (0, 4), (3, 8), (0, 16), (0, 32), (0, 32), (32, 2)] {
            now += Duration::from_secs(merged);
            state.suspend(now, cause(Trigger::Failures, false));
            now += Duration::from_secs(held);
            assert_ne!(state.phase(now - Duration::from_millis(1)), Phase::Merging);
            assert_eq!(state.phase(now), Phase::Merging);
        }
    }

    #[test]
    fn a_final_cause_stays() {
        let (mut state, now) = (State::default(), Instant::now());
        state.suspend(now, cause(Trigger::Failures, false));
        assert!(state.suspend(now, cause(Trigger::Audit, true)));
        (0..9).for_each(|_| state.on_single(true));
        assert_eq!(
            state.phase(now + 99 * MAX_HOLD),
            Phase::Suspended(Trigger::Audit)
        );
    }

    #[test]
    fn failures_of_single_calls_do_not_count() {
        let (mut state, now) = (State::default(), Instant::now());
        state.on_success(false);
        assert!(!(0..9).any(|_| state.on_failure(false)));
        assert_eq!(
            [true; 3].map(|it| state.on_failure(it)),
            [false, false, true]
        );
        state.suspend(now, cause(Trigger::Failures, false));
        (0..3).for_each(|_| state.on_single(true));
        assert_eq!(state.phase(now), Phase::Merging);
    }
}
