//! Which samples are about the same record: one uses the other's reply, or both have the same word. Pure.

use std::collections::{BTreeMap, BTreeSet};

use ferry_policy::Effect;
use serde_json::Value;

use super::{Sample, oddity::leaves, run::as_text, template::Needs};

/// The most reads that show what one write has stored.
const MAX_READS: usize = 2;

/// The samples among `all`, which are in the order of a pass, that create what `sample` needs.
/// What is `shared` exists already.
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

    // A word that many samples have, such as a parent, is mostly covered by the record of a rarer one.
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

/// Whether `earlier` creates a record of its own beside that of `sample`, and not its parent.
fn is_alike(earlier: &Sample, sample: &Sample) -> bool {
    !earlier.needs.words.is_subset(&sample.needs.words)
}

/// The reads among `all` that name a record of `write` or of its `setups`, and no other.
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
    // The reads of its own record come before those of its parents.
    let mut own = write.needs.clone();
    own.replies.extend(write.name.clone());
    reads.sort_by_key(|read| !read.needs.without(&own).is_empty());
    reads.truncate(MAX_READS);
    reads
}

/// `shared`, and all that the samples need whose replies are in it.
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

/// The writes among `all` that update or delete the records which the samples `made` create, and need no others.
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

/// The reads among `all` that name the record of `write`, which has a fixed key in a new scope.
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
        // A sample leaves out a field that is zero, so the key has the fields of all such reads.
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
    let values = leaves(&sample.request).into_iter();
    values
        .filter_map(|(pointer, value)| Some((plain_name(&pointer), as_text(value)?)))
        .collect()
}

/// Gives a `read` without placeholders those that the user has since put into its `write`.
pub(crate) fn follow_key(read: &mut Value, write: &Value) {
    if !Needs::of(read).is_empty() {
        return;
    }
    let mut written = leaves(write);
    written.retain(|(_, value)| !Needs::of(value).is_empty());
    for (pointer, _) in leaves(&read.clone()) {
        let namesake = written
            .iter()
            .find(|(own, _)| plain_name(own) == plain_name(&pointer));
        if let Some(((_, value), slot)) = namesake.zip(read.pointer_mut(&pointer)) {
            slot.clone_from(value);
        }
    }
}

pub(crate) fn last_step(path: &str) -> &str {
    path.rsplit(['.', '/'])
        .find(|step| *step != "0")
        .unwrap_or(path)
}

/// The last name in `path`, whatever its spelling and number.
pub(crate) fn plain_name(path: &str) -> String {
    let name = last_step(path).replace('_', "").to_lowercase();
    name.trim_end_matches('s').to_owned()
}
