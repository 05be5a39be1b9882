//! Resolves `reply.counts`: the counts in a write's reply that sum up its parts.
//! `classify` uses this.

use ferry_wire::Tally;
use prost_reflect::Kind;

use super::{
    dropped::can_count,
    no_failure::locate,
    table::{Role, Rows, Table},
};
use crate::{
    method::descriptors::{Place, single},
    sections::{MethodFile, RoleSource},
    yaml::Found,
};

/// Adds a [`Role::Tally`] row for each path under `reply.counts`. Returns a warning for each path
/// that `reply` lacks. That is not an error, since one policy must fit the releases with and
/// without the field.
pub(super) fn classify(file: &MethodFile, reply: &Place, rows: &mut Rows) -> Vec<String> {
    let keys = &file.form.reply;
    let mut unknown = Vec::new();
    for (path, of) in &keys.counts {
        let place = match locate(reply, &path.value) {
            Ok(place) => place,
            Err(why) => {
                unknown.push(format!("reply.counts: {}: {why}", path.value));
                continue;
            }
        };
        let releases = keys.in_releases.iter().cloned();
        let mut replies = releases.map(|reply| Place::root(Kind::Message(reply)));
        let is_optional = place.steps.last().is_some_and(|it| it.supports_presence());
        let tally = Tally {
            in_own_reply: None,
            at: place.path(),
            of: *of,
            may_be_absent: is_optional || replies.any(|reply| locate(&reply, &path.value).is_err()),
        };
        rows.add(place, Role::Tally(tally), RoleSource::Policy);
    }
    unknown
}

/// Rejects a count that ferry cannot compare with the parts, or that callers receive.
pub(super) fn check(file: &MethodFile, table: &Table, found: &mut Found) -> Option<()> {
    for (path, _) in &file.form.reply.counts {
        let Ok(place) = locate(&table.layout.reply, &path.value) else {
            continue;
        };
        let is_single_call = |stream: Option<_>| stream.is_none() && file.form.read.is_none();
        let mut splits = table.layout.split.iter();
        let what = if !splits.any(|split| is_single_call(split.parts.stream)) {
            "is for a write whose reply is one message with parts; leave the key out"
        } else if !can_count(&place.kind) || !place.steps.iter().all(single) {
            "must be a single integer beside the parts, of a type other than sint32 and sint64"
        } else if table.is_passed_on(&place) {
            "is for fields that no caller gets; leave this one out"
        } else {
            continue;
        };
        return path.fault(format_args!("{}.reply.counts", file.path), what, found);
    }
    Some(())
}
