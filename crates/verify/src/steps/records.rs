//! Computes an upper bound on the records that `ferry verify` writes. The bound is announced before
//! the first call, and `Server::charge` enforces it.

use ferry_layers::internal::Survey;
use ferry_policy::{Limited, Policy};

use crate::{
    edit::draft::rule_of,
    options::Options,
    samples::Samples,
    steps::{passes::Passes, unordered},
    trials::{
        evidence::{self},
        lag::{self},
    },
};

/// The most times that `--write` repeats its comparison through the proxy, and the most times that
/// it revises one method's settings.
pub(crate) const MAX_ROUNDS: usize = 3;

/// Returns the most records that the main steps write under these `flags`. `filling` and `lifts`
/// have their own bounds.
pub(crate) fn max_records(flags: &Options, samples: &Samples, policy: &Policy) -> usize {
    if !flags.allow_writes {
        return 0;
    }
    let rules = policy.methods.iter();
    let trials = rules.map(|rule| evidence::max_records(samples, rule, !flags.skip_timing));
    let limited = timed_limited(flags, samples, policy).into_iter();
    let limited = limited
        .map(|method| Survey::MAX_CALLS * evidence::records_per_call(samples, &method.path[1..]));
    let rounds = if flags.write { MAX_ROUNDS } else { 1 };
    // The extra round covers the first direct pass, which finds the refused samples.
    trials.chain(limited).sum::<usize>()
        + lag::max_records(samples)
        + unordered::max_records(samples)
        + (rounds + 1) * Passes::max_records(samples, flags.orders)
}

/// Returns the `limited` methods that are timed.
pub(crate) fn timed_limited<'a>(
    flags: &Options,
    samples: &Samples,
    policy: &'a Policy,
) -> Vec<&'a Limited> {
    if flags.skip_timing {
        return Vec::new();
    }
    with_samples(policy, samples)
}

/// Returns the `limited` methods that have samples, and no rule under `methods`.
fn with_samples<'a>(policy: &'a Policy, samples: &Samples) -> Vec<&'a Limited> {
    let is_timed = |method: &&Limited| {
        let selector = &method.path[1..];
        samples.of(selector).next().is_some() && rule_of(policy, selector).is_none()
    };
    policy.limited.iter().filter(is_timed).collect()
}
