//! Whether a method that declares nothing is a read. ferry resends reads, so any sign of an effect says no.

use prost_reflect::{Kind, MethodDescriptor};

use super::{
    fields::{is_call_id, name, two_levels},
    replies::Pairing,
};
use crate::vocabulary::Name;

/// `is_keyed` says whether the results repeat their requests' keys.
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
    only_answers(single) && only_answers(batch) && !may_count && !fields.iter().any(is_call_id)
}

fn only_answers(method: &MethodDescriptor) -> bool {
    let reply = method.output();
    Name::of(method.name()).only_answers()
        && reply.fields().len() > 0
        && !reply.name().ends_with("Operation")
}
