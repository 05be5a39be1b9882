//! Whether the batches of a write are sorted, so that they cannot deadlock on row locks.

use ferry_layers::wire::rules::{Matching, Rules};
use prost_reflect::MethodDescriptor;

use super::{draft::Draft, entries::Entries, fields::name, keys::SUFFICIENT, names::Name};

/// Words for entries whose order may matter, and for the methods that take them.
pub(super) const SEQUENCES: &[&str] = &[
    "message",
    "msg",
    "event",
    "log",
    "span",
    "metric",
    "sample",
    "command",
    "operation",
    "mutation",
    "transaction",
    "task",
    "job",
    "journal",
    "stream",
    "topic",
    "queue",
    "append",
    "publish",
    "produce",
    "send",
    "push",
    "enqueue",
    "emit",
    "export",
    "ingest",
    "track",
    "report",
];

/// `draft` with `sort`, if it is a write with a key. `rules` are what the loader made of it.
pub(super) fn sorted(
    draft: &Draft,
    rules: &Rules,
    single: &MethodDescriptor,
    entries: &Entries,
) -> Option<Draft> {
    let element = entries
        .kind
        .as_message()
        .map(|message| Name::of(message.name()));
    let own = Name::of(single.name());
    let mut names = entries.names.iter().chain(&element).chain([&own]);
    if rules.read || own.only_gets() || names.any(|name| name.has(SEQUENCES)) {
        return None;
    }
    let mut draft = draft.clone();
    if !matches!(rules.matching, Matching::Key(_)) || rules.generated_id.is_some() {
        let named = |key: &&str| {
            let key = Name::of(key);
            let of_element = element.as_ref().map(|element| key.of_owner(element));
            entries.fields.iter().find(|field| {
                of_element
                    .iter()
                    .chain([&key])
                    .any(|key| name(field).is_like(key))
            })
        };
        draft = draft.key(
            "entry_key",
            format!("[{}]", SUFFICIENT.iter().find_map(named)?.name()),
        );
    }
    let why =
        "Sorted batches do not deadlock on row locks. Remove it if the order of entries matters.";
    Some(draft.comment(why).key("sort", "true"))
}
