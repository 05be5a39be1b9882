//! What a wholly empty part of a read stands for, as single calls have shown.
//!
//! It is an answer with some servers, and a placeholder for an absent record with others. A server may
//! use it for both, so each such read is resent as long as the server keeps up with that.

use std::time::{Duration, Instant};

use ferry_layers::wire::rules::Missing;

use super::proof::Proof;
use crate::{breaker::BACKLOGGED_AFTER, gated::Gated};

/// Once the meaning is known, one such read in this number is still resent. Nothing else could refute it.
const RECHECK_ONE_IN: u32 = 64;
/// This many failed resends are strain. Fewer may be a passing fault.
const FAILURES: u32 = 8;
/// This many confirmations make up for one failure.
const FAILURE_WEIGHT: u32 = 8;
const MAX_DEBT: u32 = FAILURES * FAILURE_WEIGHT;
/// Strain stops the resends for this long.
const FIRST_RELIEF: Duration = Duration::from_secs(2);
/// That time grows by this factor if the strain returns soon after it.
const RELIEF_GROWTH: u32 = 8;
const RELAPSE_WITHIN: Duration = Duration::from_secs(60);
const MAX_RELIEF: Duration = Duration::from_secs(24 * 3_600);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Meaning {
    /// The caller's own method gives the same.
    Answer,
    /// It gives the status under `reply.missing`.
    Absence,
}

/// What a read with an empty part got when it was resent.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Confirmation {
    Of(Meaning),
    OtherError,
}

#[derive(Debug)]
pub(crate) struct EmptyParts(Gated<State>);

#[derive(Debug, Default)]
struct State {
    /// The policy gives absent records a status, and no resend has shown another meaning.
    expects_absences: bool,
    /// The weight of the failed resends, less the confirmations since.
    debt: u32,
    answers: Proof,
    absences: Proof,
    /// The end and the length of the latest time without resends.
    relief: Option<(Instant, Duration)>,
    unchecked: u32,
}

impl State {
    const fn likely(&self) -> Option<Meaning> {
        // The policy alone decides only if the server answers no resend.
        let has_asked = self.absences.has_begun() || self.debt == MAX_DEBT;
        if self.answers.holds() {
            Some(Meaning::Answer)
        } else if self.absences.holds() || self.expects_absences && has_asked {
            Some(Meaning::Absence)
        } else {
            None
        }
    }

    fn next_meaning(&mut self, now: Instant) -> Option<Meaning> {
        let (until, _) = self.relief?;
        // Each new attempt at resending can fail calls, which an undisputed key does not justify.
        let meaning = self
            .likely()
            .filter(|_| now < until || self.expects_absences)?;
        self.unchecked = (self.unchecked + 1) % RECHECK_ONE_IN;
        (self.unchecked > 0).then_some(meaning)
    }

    fn confirm(&mut self, confirmation: Confirmation) {
        self.debt = self.debt.saturating_sub(1);
        self.expects_absences &= confirmation == Confirmation::Of(Meaning::Absence);
        let proofs = [
            (Meaning::Answer, &mut self.answers),
            (Meaning::Absence, &mut self.absences),
        ];
        for (meaning, proof) in proofs {
            if confirmation == Confirmation::Of(meaning) {
                proof.agree();
            } else {
                proof.refute();
            }
        }
    }

    fn fail(&mut self, is_overload: bool, now: Instant) -> Option<Meaning> {
        self.debt = (self.debt + FAILURE_WEIGHT).min(MAX_DEBT);
        // Resends that exceed a quota fail batches too, so few of the refusals are their own.
        if self.debt < MAX_DEBT && !is_overload {
            return None;
        }
        self.strain(now)
    }

    fn strain(&mut self, now: Instant) -> Option<Meaning> {
        let meaning = self.likely()?;
        let length = match self.relief {
            Some((until, _)) if now < until => return Some(meaning),
            Some((until, length)) if now < until + RELAPSE_WITHIN => {
                (RELIEF_GROWTH * length).min(MAX_RELIEF)
            }
            _ => FIRST_RELIEF,
        };
        self.relief = Some((now + length, length));
        Some(meaning)
    }
}

impl EmptyParts {
    pub(super) fn new(missing: Option<Missing>) -> Self {
        let state = State {
            expects_absences: matches!(missing, Some(Missing::Status(_))),
            ..State::default()
        };
        Self(Gated::new(state, |state| state.likely().is_none()))
    }

    /// That of one empty part; `None` if its read is to be resent.
    pub(crate) fn next_meaning(&self) -> Option<Meaning> {
        self.0.with(State::next_meaning)
    }

    pub(crate) fn on_confirmation(&self, confirmation: Confirmation) {
        self.0.with(|state, _| state.confirm(confirmation));
    }

    /// A resend got no answer about its record. Returns the meaning that holds instead.
    pub(crate) fn on_failure(&self, is_overload: bool) -> Option<Meaning> {
        self.0.with(|state, now| state.fail(is_overload, now))
    }

    /// The server does not keep up with the resends.
    pub(crate) fn on_strain(&self) {
        self.0.with(State::strain);
    }

    /// The first call of a batch has `waited`.
    pub(super) fn on_wait(&self, waited: Duration) {
        if waited >= BACKLOGGED_AFTER && !self.0.is_clear() {
            self.on_strain();
        }
    }
}

#[cfg(test)]
mod tests {
    use ferry_layers::clock::now;

    use super::*;

    fn after(count: usize, meaning: Meaning) -> State {
        let mut state = State::default();
        (0..count).for_each(|_| state.confirm(Confirmation::Of(meaning)));
        state
    }

    #[test]
    fn a_known_meaning_is_still_checked_and_can_be_refuted() {
        let (mut state, now) = (after(32, Meaning::Answer), now());
        state.strain(now);
        let resent = (0..128).filter(|_| state.next_meaning(now).is_none());
        assert_eq!(resent.count(), 2);
        state.confirm(Confirmation::OtherError);
        assert_eq!(state.next_meaning(now), None);
    }

    #[test]
    fn only_strain_ends_the_resends_and_for_longer_if_it_returns_soon() {
        for meaning in [Meaning::Answer, Meaning::Absence] {
            let (mut state, mut now) = (after(32, meaning), now());
            for (calm, relief) in [(0, 2), (1, 16), (1, 128), (60, 2)] {
                now += Duration::from_secs(calm);
                assert_eq!(state.next_meaning(now), None);
                state.strain(now);
                now += Duration::from_secs(relief - 1);
                assert_eq!(state.next_meaning(now), Some(meaning));
                now += Duration::from_secs(1);
                assert_eq!(state.next_meaning(now), None);
            }
        }
    }

    #[test]
    fn only_frequent_failures_end_the_resends() {
        for (answers_between, ends) in [(0, true), (3, true), (20, false)] {
            let (mut state, now) = (after(32, Meaning::Answer), now());
            for _ in 0..100 {
                state.fail(false, now);
                (0..answers_between).for_each(|_| state.confirm(Confirmation::Of(Meaning::Answer)));
            }
            assert_eq!(state.next_meaning(now).is_some(), ends);
        }
    }

    #[test]
    fn strain_applies_the_policys_status_only_after_a_confirmation() {
        let (mut state, now) = (State::default(), now());
        state.expects_absences = true;
        assert_eq!(state.next_meaning(now), None);
        assert_eq!(state.strain(now), None);
        assert_eq!(state.fail(true, now), None);
        state.confirm(Confirmation::Of(Meaning::Absence));
        assert_eq!(state.fail(true, now), Some(Meaning::Absence));
        assert_eq!(state.strain(now), Some(Meaning::Absence));
    }

    #[test]
    fn strain_alone_proves_nothing() {
        let mut state = after(31, Meaning::Absence);
        state.strain(now());
        assert_eq!(state.next_meaning(now()), None);
    }
}
