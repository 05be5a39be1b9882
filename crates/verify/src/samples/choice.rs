//! Chooses the samples from which the trials of a method make their calls.

use std::cmp::Reverse;

use ferry_policy::Method;

use super::{
    Sample, relations,
    run::Run,
    sharing::{mergeable, repeats_key},
    template::Needs,
};

/// The most samples of a method that are scanned for company.
const MAX_RANKED: usize = 48;

/// The `own` samples of `rule`, the most useful first. `all` are those that may be sent.
pub(crate) fn ranked<'a>(rule: &Method, own: &[&'a Sample], all: &[&'a Sample]) -> Vec<&'a Sample> {
    let mut own = own.to_vec();
    // A draft makes better trials than a recorded read only if it reads records of its own.
    let has_records =
        |sample: &&Sample| !relations::setups(sample, all, &Needs::default()).is_empty();
    if rule.plan.rules().read
        && own.iter().filter(|sample| sample.is_recorded).count() > 1
        && !own.iter().any(has_records)
    {
        own.retain(|sample| sample.is_recorded);
    }
    let rank = |sample: &Sample| (sample.needs.is_empty(), !sample.is_recorded);
    own.sort_by_key(|sample| rank(sample));
    own.truncate(MAX_RANKED);

    let mut run = Run::fresh();
    let pieces = Vec::from_iter(
        own.iter()
            .map(|sample| mergeable(rule, &sample.message(&mut run).ok()?)),
    );
    let pair = |one: usize, other: usize| {
        let both = pieces[one].as_ref().zip(pieces[other].as_ref())?;
        (both.0.partition() == both.1.partition() && own[one].metadata == own[other].metadata)
            .then_some(both)
    };
    // Clients repeat keys by chance, and two such calls would spoil the batches of valid ones.
    let mut places = Vec::new();
    for (place, sample) in own.iter().enumerate() {
        let repeats = |earlier: &usize| {
            pair(*earlier, place).is_some_and(|(one, other)| repeats_key(rule, one, other))
        };
        let is_equal_read = rule.plan.rules().read
            && sample.needs.is_empty()
            && own[..place]
                .iter()
                .any(|earlier| earlier.request == sample.request);
        if !(sample.is_recorded || is_equal_read) || !places.iter().any(repeats) {
            places.push(place);
        }
    }
    // A sample with a placeholder makes its own company, unless recordings have that in their scope.
    let company = |place: usize| {
        let needs = &own[place].needs;
        let needs_company =
            |other: usize| needs.is_empty() || own[place].is_recorded && *needs == own[other].needs;
        places
            .iter()
            .filter(|other| needs_company(**other) && pair(place, **other).is_some())
            .count()
    };
    let mut sorted = places.clone();
    sorted.sort_by_cached_key(|place| (rank(own[*place]), Reverse(company(*place))));
    sorted.into_iter().map(|place| own[place]).collect()
}
