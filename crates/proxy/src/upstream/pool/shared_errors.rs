//! Decides whether two addresses return the same errors about as often. Callers cause such errors, as
//! when they look up absent keys, so they count against neither address. PURE.
//!
//! An overloaded address answers seldom. Its few answers are a noisy sample, and most of them may be
//! from before the callers changed their requests. So shares are compared by likelihood ratios, and
//! the latest answers overrule older ones that they contradict. Answers from the same period show a
//! difference whatever the callers did, so they decide first.

use tokio::time::Instant;
use tonic::Code;

use crate::call::codes::Topic;

/// Shares of errors that differ by less than this fraction of all answers are about equal.
const SIMILAR_SHARE: f64 = 0.15;
/// Answers favour one share over another if they are this many times as likely under it.
const DECISIVE_RATIO: f64 = 20.0;
/// The highest share of errors that is assumed, so that one success never decides alone.
const MAX_SHARE: f64 = 0.99;
/// A rival needs this many successes to show that it serves what another address fails.
const MIN_SUCCESSES: usize = 3;

/// The status of one answer, and when it came.
#[derive(Clone, Copy, Debug)]
pub(super) struct Answer {
    pub(super) code: Code,
    pub(super) at: Instant,
}

/// Whether an address with the answers `rival` now returns the errors in `own` about as often. Both
/// lists begin with the oldest answer.
pub(super) fn are_shared(own: &[Answer], rival: &[Answer]) -> bool {
    let errors = || own.iter().filter(|answer| answer.code != Code::Ok);
    let statuses = errors().fold(0, |bits, answer| bits | bit(answer.code));
    // A timeout or a refusal does not show that the rival would have served the call.
    let is_alike = |it: &&Answer| statuses & bit(it.code) != 0 || Topic::of(it.code).is_transient();
    let sample = |answers: &[Answer]| Sample {
        errors: answers.iter().filter(is_alike).count(),
        answers: answers.len(),
    };
    let all = sample(rival);
    if statuses == 0 || all.errors == 0 {
        return false;
    }
    let share = (errors().count() as f64 / own.len() as f64).min(MAX_SHARE);
    let same_period = sample(&rival[rival.partition_point(|answer| answer.at < own[0].at)..]);
    if same_period.answers - same_period.errors >= MIN_SUCCESSES && same_period.is_below(share) {
        return false;
    }
    if all.share() > share - SIMILAR_SHARE || !all.is_below(share) {
        return true;
    }
    let (mut latest, mut earlier) = (Sample::default(), all);
    rival.iter().rev().any(|answer| {
        let error = usize::from(is_alike(&answer));
        latest.errors += error;
        latest.answers += 1;
        earlier.errors -= error;
        earlier.answers -= 1;
        earlier.expected_share() < share && latest.favours(share, earlier.expected_share())
    })
}

const fn bit(code: Code) -> u32 {
    1 << code as u32
}

/// Consecutive answers of one address.
#[derive(Clone, Copy, Debug, Default)]
struct Sample {
    errors: usize,
    answers: usize,
}

impl Sample {
    fn share(self) -> f64 {
        self.errors as f64 / self.answers as f64
    }

    /// Whether these answers decisively show a lower share of errors than this one.
    fn is_below(self, share: f64) -> bool {
        self.share() < share && self.favours(self.share(), share)
    }

    /// The chance that the next answer is an error, by Laplace's rule of succession.
    fn expected_share(self) -> f64 {
        (self.errors + 1) as f64 / (self.answers + 2) as f64
    }

    /// Whether these answers are decisively more likely with this `share` of errors than with the `other`.
    fn favours(self, share: f64, other: f64) -> bool {
        let (errors, successes) = (self.errors as i32, (self.answers - self.errors) as i32);
        let likelihood = |share: f64| share.powi(errors) * (1.0 - share).powi(successes);
        likelihood(share) >= DECISIVE_RATIO * likelihood(other)
    }
}

#[cfg(test)]
mod tests;
