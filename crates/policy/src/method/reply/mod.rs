//! Resolves the `reply` key, from names to field numbers: how a batch's reply is split among
//! its callers, and where it reports failures.
//!
//! `classify` gives each field of the reply its role in a `table`. It is the only step that interprets
//! names. `compile`, `warnings` and `listing` derive from that table the rules for `wire`, what
//! `ferry check` warns of, and what `ferry check -v` shows.
//!
//! Rows are added in this order, and a later step may read the rows of an earlier one:
//!
//! 1. `classify`, `no_failure` and `tallies`: the fields that the policy lists.
//! 2. `dropped`: the fields that a reply without parts loses.
//! 3. `parts`: the list of parts. Within it come `matching`, the written `statuses`, `legacy`, then
//!    `conversion` or the guessed statuses, and last `summary`.
//! 4. The written errors outside the parts, in `statuses`.
//! 5. `envelope` and `silence`: the guesses about each other field outside the parts.

mod accounts;
mod classify;
mod compile;
mod conversion;
mod dropped;
mod envelope;
mod fit;
mod legacy;
mod listing;
mod lists;
mod matching;
mod no_failure;
mod parts;
pub(super) mod reported;
mod silence;
mod status_type;
mod statuses;
mod summary;
mod table;
mod tallies;
mod warnings;

use ferry_layers::wire::{ReplyShape, rules::Rules};
use prost_reflect::{FieldDescriptor, Kind, MessageDescriptor, MethodDescriptor};

use super::{
    descriptors::{Place, field},
    request::form::Form,
};
use crate::{
    sections::{MethodFile, ReplyField, ReplyFile},
    yaml::{At, Found, Position},
};

/// What follows from the table of a reply.
#[derive(Default)]
pub(super) struct Reply {
    pub(super) shape: ReplyShape,
    pub(super) rules: Rules,
    pub(super) fields: Vec<ReplyField>,
}

/// Resolves the `reply` of `method`, whose batches have this `form`. Faults of the reply as a whole
/// are reported `at`.
pub(super) fn check(
    whole: &MethodFile,
    at: Position,
    method: &MethodDescriptor,
    form: &Form,
    found: &mut Found,
) -> Option<Reply> {
    if whole.form.reply.is_passed_whole {
        let rules = Rules {
            read: whole.form.read.is_some(),
            keeps_equal: true,
            has_default_bound: whole.form.reply.max_bytes.is_none(),
            ..Rules::default()
        };
        return Some(Reply {
            rules,
            ..Reply::default()
        });
    }
    let table = classify::Subject {
        whole,
        at,
        method,
        form,
    }
    .classify(found)?;
    let rules = Rules {
        warnings: warnings::of(&table, whole),
        ..compile::rules(&table, whole)
    };
    Some(Reply {
        shape: compile::shape(&table),
        rules,
        fields: listing::of(&table, whole),
    })
}

/// Whether `kind` is `google.rpc.Status`, or a copy of that type.
pub(crate) fn is_rpc_status_type(kind: Kind) -> bool {
    status_type::is_rpc_status(&Place::root(kind))
}

/// Refuses the first of these `keys` that is set. All of them are about the parts of a reply.
fn none_of(
    keys: &[&str],
    (path, file): (&str, &ReplyFile),
    what: &str,
    found: &mut Found,
) -> Option<()> {
    let names = [
        ("unwrap", file.unwrap.as_ref().map(|name| name.at)),
        ("wrap", file.wrap.as_ref().map(|name| name.at)),
        ("legacy", file.legacy.as_ref().map(|name| name.at)),
        ("fill", file.fill.first().map(|(from, _)| from.at)),
        ("status_field", file.status.as_ref().map(|name| name.at)),
        ("status", file.status_type.place.as_ref().map(|key| key.at)),
        ("match", file.matching.as_ref().map(|key| key.at)),
        ("missing", file.missing.as_ref().map(|key| key.at)),
        ("require", file.require.first().map(|held| held.field.at)),
        ("errors", file.errors.first().map(|error| error.field.at)),
    ];
    let mut refused = names.into_iter().filter(|(key, _)| keys.contains(key));
    match refused.find_map(|(key, at)| Some((key, at?))) {
        None => Some(()),
        Some((key, at)) => found.add(at, format!("{path}.reply.{key}: {what}")),
    }
}

fn named(
    message: &MessageDescriptor,
    name: &At<String>,
    path: &str,
    found: &mut Found,
) -> Option<FieldDescriptor> {
    match field(message, &name.value) {
        Ok(field) => Some(field),
        Err(why) => name.fault(path, why, found),
    }
}
