//! Decides whether two addresses return the same errors about as often. Callers cause such errors,
//! for example by looking up absent keys, so the load balancer holds them against neither address.
//! This file uses no clock or IO.
//!
//! An overloaded address responds seldom. Its few responses are a noisy sample, and most of them
//! may predate a change in the callers' requests. So error rates (*shares*) are compared by
//! likelihood ratios, and the latest responses overrule older ones that they contradict. Responses
//! from the same period are compared first, since a difference between those cannot be due to such
//! a change.
//!
//! For example, an address fails 90 % of its calls. All of its rival's responses are older: 10
//! successes, and then 3 of the same errors. Those 3 errors are far more likely at a rate of 90 %
//! than at the rival's earlier rate, so the errors count as shared.
//!
//! If most lookups are for absent keys, a replica that has lost its data looks much like the
//! others, and may get more than its share of the calls.

use tokio::time::Instant;
use tonic::Code;

use crate::call::codes::Topic;

/// Two error rates are about equal if they differ by less than this (15 percentage points).
const SIMILAR_SHARE: f64 = 0.15;
/// The likelihood ratio at which a sample decides between two error rates.
const DECISIVE_RATIO: f64 = 20.0;
/// The cap on an assumed error rate. At a rate of 1, a single success would be impossible, and so
/// always decisive.
const MAX_SHARE: f64 = 0.99;
/// How many successes a rival needs in the same period to prove that it serves the calls that the
/// other address fails.
const MIN_SUCCESSES: usize = 3;

/// The status of one response, and when it arrived.
#[derive(Clone, Copy, Debug)]
pub(super) struct Answer {
    pub(super) code: Code,
    pub(super) at: Instant,
}

/// Returns whether the address with the responses `rival` currently returns the errors in `own`
/// about as often. Both lists are ordered oldest first.
pub(super) fn are_shared(own: &[Answer], rival: &[Answer]) -> bool {
    let errors = || own.iter().filter(|answer| answer.code != Code::Ok);
    let statuses = errors().fold(0, |bits, answer| bits | bit(answer.code));
    // Count the rival's timeouts and refusals as the same error, since they do not show that it
    // would have served the call.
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
    // The rival's overall rate is clearly lower. Check whether some run of its latest responses
    // fits `share` decisively better than the rate before that run.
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

/// The counts for a run of consecutive responses of one address.
#[derive(Clone, Copy, Debug, Default)]
struct Sample {
    errors: usize,
    answers: usize,
}

impl Sample {
    fn share(self) -> f64 {
        self.errors as f64 / self.answers as f64
    }

    /// Returns whether this sample decisively shows an error rate below `share`.
    fn is_below(self, share: f64) -> bool {
        self.share() < share && self.favours(self.share(), share)
    }

    /// Returns the probability that the next response is an error, by Laplace's rule of succession.
    fn expected_share(self) -> f64 {
        (self.errors + 1) as f64 / (self.answers + 2) as f64
    }

    /// Returns whether this sample is decisively more likely at the error rate `share` than at
    /// `other`.
    fn favours(self, share: f64, other: f64) -> bool {
        let (errors, successes) = (self.errors as i32, (self.answers - self.errors) as i32);
        let likelihood = |share: f64| share.powi(errors) * (1.0 - share).powi(successes);
        likelihood(share) >= DECISIVE_RATIO * likelihood(other)
    }
}

#[cfg(test)]
mod tests;
