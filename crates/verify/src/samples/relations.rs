//! Finds the samples that concern the same record, so that the trials can create a call's records
//! first and read them back afterwards. Pure.
//!
//! Two samples are related if one uses the other's reply, or if both have the same word, such as
//! `{{run}}-a`. The *setups* of a sample are the earlier samples that create the records it needs.
//! For example, a `CreateBook` with the id `{{run}}-a` is a setup of a later `GetBook` with that
//! id.

use std::{
    cmp::Reverse,
    collections::{BTreeMap, BTreeSet},
};

use ferry_draft::Effect;
use serde_json::Value;

use super::{Sample, oddity::leaves, run::as_text, template::Needs};

/// The most reads that are used to check what one write has stored.
const MAX_READS: usize = 2;

/// Returns the setups of `sample`, direct and indirect. `all` must be in the order in which the
/// samples are sent. The records behind the `shared` placeholders exist already, and need no setup.
pub(crate) fn setups<'a>(sample: &Sample, all: &[&'a Sample], shared: &Needs) -> Vec<&'a Sample> {
    let earlier = all.iter().take_while(|it| it.line != sample.line);
    let earlier = Vec::from_iter(earlier.copied());
    let needs = sample.needs.without(shared);
    let is_used = |it: &&&Sample| {
        it.name
            .as_ref()
            .is_some_and(|name| needs.replies.contains(name))
    };
    let mut direct = Vec::from_iter(earlier.iter().filter(is_used).copied());

    // Take the rarest words first. A common word, such as a parent's id, is then usually covered by
    // the setup of a rarer one.
    let mut words = Vec::from_iter(&needs.words);
    words.sort_by_key(|word| {
        all.iter()
            .filter(|it| it.needs.words.contains(*word))
            .count()
    });
    for word in words {
        let has_word = |it: &&&Sample| it.needs.words.contains(word);
        if !direct.iter().any(|it| has_word(&it)) {
            let first = earlier
                .iter()
                .filter(has_word)
                .find(|it| it.effect != Effect::Read);
            let is_sibling = |it: &&&Sample| {
                it.selector == sample.selector
                    || sample.effect == Effect::Create && is_alike(it, sample)
            };
            direct.extend(first.filter(|first| !is_sibling(first)));
        }
    }

    let mut lines = Vec::new();
    for setup in direct {
        lines.extend(setups(setup, all, shared).iter().map(|it| it.line));
        lines.push(setup.line);
    }
    let mut found = earlier;
    found.retain(|it| lines.contains(&it.line));
    found
}

/// Returns whether `earlier` creates a sibling of the record of `sample`, and not its parent. A
/// sibling has a word that `sample` lacks. A word such as `{{run}}-a-x2`, which `ferry init` drafts
/// for a record's further fields, counts as `{{run}}-a`.
fn is_alike(earlier: &Sample, sample: &Sample) -> bool {
    let has = |word: &str| sample.needs.words.contains(word);
    let has_stem = |word: &str| {
        word.rsplit_once('x').is_some_and(|(stem, number)| {
            number.parse::<u8>().is_ok() && has(stem.trim_end_matches('-'))
        })
    };
    !earlier
        .needs
        .words
        .iter()
        .all(|word| has(word) || has_stem(word))
}

/// Returns up to `MAX_READS` reads among `all` that name only records of `write` or of its
/// `setups`. The `shared` placeholders are ignored.
pub(crate) fn reads<'a>(
    write: &Sample,
    setups: &[&Sample],
    all: &[&'a Sample],
    shared: &Needs,
) -> Vec<&'a Sample> {
    let mut known = Needs::default();
    for sample in setups.iter().chain([&write]) {
        known.extend(&sample.needs);
        known.replies.extend(sample.name.clone());
    }
    let mut reads = all.to_vec();
    reads.retain(|read| {
        let own = read.needs.without(shared);
        let is_about_it = !own.is_empty() && own.without(&known).is_empty();
        read.effect == Effect::Read && read.selector != write.selector && is_about_it
    });
    // Prefer reads of the write's own record to reads of its parents.
    let mut own = write.needs.clone();
    own.replies.extend(write.name.clone());
    reads.sort_by_key(|read| !read.needs.without(&own).is_empty());
    reads.truncate(MAX_READS);
    reads
}

/// Extends `shared` with the needs of every sample whose reply it contains, transitively.
pub(crate) fn with_sources(mut shared: Needs, all: &[&Sample]) -> Needs {
    for sample in all.iter().rev() {
        if sample
            .name
            .as_ref()
            .is_some_and(|it| shared.replies.contains(it))
        {
            shared.extend(&sample.needs);
        }
    }
    shared
}

/// Returns the writes among `all` that update or delete records which the samples `made` create,
/// and that have no other setups.
pub(crate) fn later_writes<'a>(
    made: &[&Sample],
    all: &[&'a Sample],
    shared: &Needs,
) -> Vec<&'a Sample> {
    let is_made = |sample: &&Sample| made.iter().any(|own| own.line == sample.line);
    let mut writes = all.to_vec();
    writes
        .retain(|write| !matches!(write.effect, Effect::Read | Effect::Create) && !is_made(write));
    writes.retain(|write| {
        let needed = setups(write, all, shared);
        !needed.is_empty() && needed.iter().all(is_made)
    });
    writes
}

/// Returns up to `MAX_READS` reads among `all` that name the record of `write`, which has a fixed
/// key and placeholders only in its scope (see `trials/baseline.rs`). Words cannot identify such a
/// record, so this compares the values of fields of the same name.
pub(crate) fn reads_in_scope<'a>(write: &Sample, all: &[&'a Sample]) -> Vec<&'a Sample> {
    let own = named_values(write);
    let in_scope = |method: &str| {
        let samples = all
            .iter()
            .filter(|other| other.selector == method && other.needs == write.needs);
        Vec::from_iter(samples.map(|other| named_values(other)))
    };
    let writes = in_scope(&write.selector);
    let names_record = |read: &&Sample| {
        // A sample omits a field that is zero, so collect the key's fields from all reads of this
        // method in the scope.
        let mut key = BTreeSet::from_iter(
            in_scope(&read.selector)
                .into_iter()
                .flat_map(BTreeMap::into_keys),
        );
        key.retain(|name| writes.iter().any(|values| values.contains_key(name)));
        let asked = named_values(read);
        let fits = |values: &BTreeMap<String, String>| {
            key.iter().all(|name| values.get(name) == asked.get(name))
        };
        fits(&own) && !writes.iter().all(fits)
    };
    let reads = all
        .iter()
        .copied()
        .filter(|read| read.effect == Effect::Read && read.needs == write.needs);
    reads.filter(names_record).take(MAX_READS).collect()
}

fn named_values(sample: &Sample) -> BTreeMap<String, String> {
    // Of two fields with one name, such as `account.id` and `id`, the outer one comes last and stays.
    let mut values = leaves(&sample.request);
    values.sort_by_key(|(pointer, _)| Reverse(depth(pointer)));
    values
        .into_iter()
        .filter_map(|(pointer, value)| Some((plain_name(&pointer), as_text(value)?)))
        .collect()
}

fn depth(pointer: &str) -> usize {
    pointer.matches('/').count()
}

/// Copies the placeholders of `write` to the fields of the same name in `read`, unless the read has
/// some already. The user then only has to edit a recorded write, and not its read too.
pub(crate) fn follow_key(read: &mut Value, write: &Value) {
    if !Needs::of(read).is_empty() {
        return;
    }
    let mut written = leaves(write);
    written.retain(|(_, value)| !Needs::of(value).is_empty());
    for (pointer, _) in leaves(&read.clone()) {
        let namesake = written
            .iter()
            .filter(|(own, _)| plain_name(own) == plain_name(&pointer))
            .min_by_key(|(own, _)| (!own.ends_with(&pointer), depth(own)));
        if let Some(((_, value), slot)) = namesake.zip(read.pointer_mut(&pointer)) {
            slot.clone_from(value);
        }
    }
}

/// Returns whether the dotted `path` is `outer`, or lies inside it.
pub(crate) fn is_within(path: &str, outer: &str) -> bool {
    outer.is_empty()
        || path
            .strip_prefix(outer)
            .is_some_and(|rest| rest.is_empty() || rest.starts_with('.'))
}

pub(crate) fn last_step(path: &str) -> &str {
    path.rsplit(['.', '/'])
        .find(|step| *step != "0")
        .unwrap_or(path)
}

/// Returns the last field name in `path`, normalized so that case, underscores and a plural `s` do
/// not matter.
pub(crate) fn plain_name(path: &str) -> String {
    let name = last_step(path).replace('_', "").to_lowercase();
    name.trim_end_matches('s').to_owned()
}
