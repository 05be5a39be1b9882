//! Ranks the samples of a method by how useful they are for its trials. `Lab` makes its calls from
//! the best ones.

use std::cmp::Reverse;

use ferry_policy::Method;

use super::{
    Sample, relations,
    run::Run,
    sharing::{mergeable, repeats_key},
    template::Needs,
};

/// The most samples of a method that are ranked. Ranking compares every pair of them.
const MAX_RANKED: usize = 48;

/// Returns the `own` samples of `rule`, the most useful first. `all` are the samples of any method
/// that may be sent.
///
/// Samples with placeholders come before those without. Within each kind, recordings come first,
/// and then the samples that can share a batch with the most others.
pub(crate) fn ranked<'a>(rule: &Method, own: &[&'a Sample], all: &[&'a Sample]) -> Vec<&'a Sample> {
    let mut own = own.to_vec();
    // Test a read with its recordings alone, unless some sample reads a record that an earlier
    // sample creates. A drafted read is otherwise unlikely to find anything.
    let has_records =
        |sample: &&Sample| !relations::setups(sample, all, &Needs::default()).is_empty();
    if rule.plan.shape().read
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
    // Drop a recording, or a duplicate of a read, that repeats the key of an earlier sample.
    // Clients repeat keys by chance, and two such calls could not share a batch of valid calls.
    let mut places = Vec::new();
    for (place, sample) in own.iter().enumerate() {
        let repeats = |earlier: &usize| {
            pair(*earlier, place).is_some_and(|(one, other)| repeats_key(rule, one, other))
        };
        let is_equal_read = rule.plan.shape().read
            && sample.needs.is_empty()
            && own[..place]
                .iter()
                .any(|earlier| earlier.request == sample.request);
        if !(sample.is_recorded || is_equal_read) || !places.iter().any(repeats) {
            places.push(place);
        }
    }
    // Counts the samples that can share a batch with this one. A sample with a placeholder yields
    // distinct calls of its own, and needs no others. The exception is a recording, whose
    // placeholder may only be in its scope.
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
