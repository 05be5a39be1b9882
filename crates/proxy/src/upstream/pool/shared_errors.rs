//! Decides whether two addresses return the same errors about as often. Callers cause such errors, as
//! when they look up absent keys, so they count against neither address. PURE.
//!
//! An overloaded address answers seldom. Its few answers are a noisy sample, and most of them may be
//! from before the callers changed their requests. So shares are compared by likelihood ratios, and
//! the latest answers overrule older ones that they contradict.

use tonic::Code;

use crate::call::codes::Topic;

/// Shares of errors that differ by less than this fraction of all answers are about equal.
const SIMILAR_SHARE: f64 = 0.15;
/// Answers favour one share over another if they are this many times as likely under it.
const DECISIVE_RATIO: f64 = 20.0;
/// The highest share of errors that is assumed, so that one success never decides alone.
const MAX_SHARE: f64 = 0.99;

/// Whether an address with the answers `rival` now returns the errors in `own` about as often. Both
/// lists begin with the oldest answer.
pub(super) fn are_shared(own: &[Code], rival: &[Code]) -> bool {
    let errors = || own.iter().filter(|code| **code != Code::Ok);
    let statuses = errors().fold(0, |bits, code| bits | bit(*code));
    // A timeout or a refusal does not show that the rival would have served the call.
    let is_alike = |code: &&Code| statuses & bit(**code) != 0 || Topic::of(**code).is_transient();
    let all = Sample {
        errors: rival.iter().filter(is_alike).count(),
        answers: rival.len(),
    };
    if statuses == 0 || all.errors == 0 {
        return false;
    }
    let share = (errors().count() as f64 / own.len() as f64).min(MAX_SHARE);
    if all.share() > share - SIMILAR_SHARE || !all.favours(all.share(), share) {
        return true;
    }
    let (mut latest, mut earlier) = (Sample::default(), all);
    rival.iter().rev().any(|code| {
        let error = usize::from(is_alike(&code));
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
