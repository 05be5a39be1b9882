//! Bounds the records that a run writes, which it announces before it starts.

use ferry_layers::limit::Survey;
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

/// How often the samples go through the proxy at most, and how often one method's keys are revised.
pub(crate) const MAX_ROUNDS: usize = 3;

/// The most records that a run with these `flags` writes.
pub(crate) fn max_records(flags: &Options, samples: &Samples, policy: &Policy) -> usize {
    if !flags.allow_writes {
        return 0;
    }
    let rules = policy.methods.iter();
    let trials = rules.map(|rule| evidence::max_records(samples, rule, !flags.skip_timing));
    let limited = timed_limited(flags, samples, policy).into_iter();
    let limited = limited
        .map(|method| Survey::MAX_CALLS * evidence::records_a_call(samples, &method.path[1..]));
    let rounds = if flags.write { MAX_ROUNDS } else { 1 };
    // One more round covers the first pass, which finds refused samples.
    trials.chain(limited).sum::<usize>()
        + lag::max_records(samples)
        + unordered::max_records(samples)
        + (rounds + 1) * Passes::max_records(samples, flags.orders)
}

/// The `limited` methods that a run times.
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

/// The `limited` methods that have samples, and no rule under `methods`.
fn with_samples<'a>(policy: &'a Policy, samples: &Samples) -> Vec<&'a Limited> {
    let is_timed = |method: &&Limited| {
        let selector = &method.path[1..];
        samples.of(selector).next().is_some() && rule_of(policy, selector).is_none()
    };
    policy.resolve().limited.iter().filter(is_timed).collect()
}
