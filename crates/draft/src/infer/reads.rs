//! Guesses whether a method is a read when its descriptors do not say so. ferry may resend a read,
//! so the guess is cautious: a sign of a side effect overrules the method's verb.

use prost_reflect::{Kind, MethodDescriptor};

use super::{
    fields::{is_call_id, name, two_levels},
    replies::Pairing,
};
use crate::vocabulary::Name;

/// Returns whether the paired methods seem to be reads. `is_keyed` says whether the parts are
/// matched with their entries by a field, and not by position.
pub(super) fn is_read(pairing: &Pairing<'_>, is_keyed: bool) -> bool {
    let Pairing {
        single,
        batch,
        entries,
    } = pairing;
    let own = Name::of(single.name());
    let kinds = [
        Kind::Message(single.input()),
        Kind::Message(batch.input()),
        entries.kind.clone(),
    ];
    let fields: Vec<_> = kinds.iter().flat_map(two_levels).collect();
    let has_field = |fits: fn(&Name) -> bool| fields.iter().any(|field| fits(&name(field)));
    if has_field(Name::is_step) {
        return false;
    }
    if is_keyed && own.only_gets() && !(own.has(&["check"]) && own.counts_calls()) {
        return true;
    }
    let takes_amount =
        has_field(Name::is_amount) || fields.iter().any(|field| field.name() == "tokens");
    let may_count = own.counts_calls()
        || Name::of(single.parent_service().name()).counts_calls()
        || own.only_gets() && takes_amount;
    looks_like_read(single)
        && looks_like_read(batch)
        && !may_count
        && !fields.iter().any(is_call_id)
}

/// Returns whether the name of `method` suggests a read, and its reply is neither empty nor a
/// long-running operation.
fn looks_like_read(method: &MethodDescriptor) -> bool {
    let reply = method.output();
    Name::of(method.name()).looks_like_read()
        && reply.fields().len() > 0
        && !reply.name().ends_with("Operation")
}
