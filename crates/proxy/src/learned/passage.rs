//! Combines the breaker's admission with the open tests and trials into two decisions: how large a
//! batch may be, for the windows, and how a batch of one is sent, for `pipeline/deliver.rs`.

use std::time::Duration;

use ferry_wire::Guess;

use super::{guesses::GuessState, knowledge::Knowledge};
use crate::breaker::{Admission, Event, Scope, Trigger};

/// How a batch of one is sent.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum SendMode {
    /// As the policy's `lone_call` specifies.
    #[default]
    Usual,
    /// In the batch form, so that its reply tests a guess.
    Test,
    /// In the batch form, so that its reply shows whether the batch method is implemented and
    /// permitted. The reply also tests any guess.
    Trial,
    /// As the caller's own call.
    Unchanged,
    /// As the caller's own call, because merging is suspended or the rule is stopped.
    Suspended(Trigger),
}

/// Whether the method has other calls, in flight or waiting, when a batch of one is sent.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum OtherCalls {
    None,
    InFlight,
    Waiting,
}

impl Knowledge {
    /// Returns the most entries that a batch of `scope` may have, if its first call has waited for
    /// `waited`. A result of 1 means that calls may not merge.
    pub(crate) fn max_entries(&self, scope: impl Fn() -> Scope, waited: Duration) -> u32 {
        if self.subject.stop.is_some() {
            return 1;
        }
        let standing = self.standing(waited);
        match self.breaker.admit(&scope, waited) {
            Admission::Probe | Admission::Trial | Admission::Suspended(_) => 1,
            _ if self.methods.needs_trial(scope) => 1,
            Admission::Free | Admission::InDebt | Admission::Waived(_) => {
                standing.max_entries.unwrap_or(1)
            }
        }
    }

    /// Decides how a batch of one of `scope` is sent now. After [`SendMode::Trial`], the caller must
    /// call `end_trial` when the batch has finished.
    pub(crate) fn passage(&self, scope: impl Fn() -> Scope, company: OtherCalls) -> SendMode {
        if self.subject.stop.is_some() {
            return SendMode::Suspended(Trigger::Descriptors);
        }
        let admission = self.breaker.admit(&scope, Duration::ZERO);
        let otherwise = match admission {
            Admission::Suspended(cause) | Admission::Waived(cause) => {
                return SendMode::Suspended(cause);
            }
            Admission::Probe => {
                self.breaker.on(scope, &Event::Probing);
                return SendMode::Unchanged;
            }
            Admission::InDebt | Admission::Trial => SendMode::Unchanged,
            Admission::Free => SendMode::Usual,
        };
        let standing = self.standing(Duration::ZERO);
        let has_lone_path = self.subject.plan.shape().lone_path.is_some();
        if admission == Admission::Trial || self.methods.needs_trial(scope) {
            // A trial may fail its call, so risk one only if batches are needed. Fixed batching
            // needs them even if no other call waits: its windows gather no calls until the trial
            // has succeeded.
            let needs_batches = company == OtherCalls::Waiting
                || !has_lone_path
                || admission == Admission::Trial && self.subject.is_fixed;
            return if needs_batches && self.methods.begin_trial() {
                SendMode::Trial
            } else {
                SendMode::Unchanged
            };
        }
        let keeps_lone_path = has_lone_path && self.may_skip_test(&standing, company);
        let is_test = !standing.is_proven && !keeps_lone_path;
        if !is_test {
            return otherwise;
        }
        if let Some(objection) = standing.objection {
            self.subject.count_suspended(objection.trigger);
        }
        SendMode::Test
    }

    /// Returns whether a batch of one may go to its own method although the guess is unproven.
    /// Fields that are only clues to the parts' order need no test if the method has no other
    /// calls, or if its calls already merge as reads or under fixed batching. A dispute always
    /// needs tests.
    fn may_skip_test(&self, standing: &GuessState, company: OtherCalls) -> bool {
        let needs_no_test = self.subject.is_fixed || self.subject.plan.shape().read;
        self.subject.guess == Some(Guess::Clues)
            && (company == OtherCalls::None || needs_no_test && standing.max_entries.is_some())
            && !standing.is_disputed
    }
}
