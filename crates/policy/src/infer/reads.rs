//! Whether a method that declares nothing is a read. ferry resends reads, so any sign of an effect says no.

use prost_reflect::{Kind, MethodDescriptor};

use super::{
    fields::{is_call_id, name, two_levels},
    names::Name,
    replies::Pairing,
};

/// Words of methods and services that count their calls, and of the fields by which they do.
const COUNTERS: &[&str] = &[
    "limit",
    "limiter",
    "ratelimit",
    "quota",
    "throttle",
    "rate",
    "sequence",
    "nonce",
    "ticket",
    "otp",
    "password",
    "captcha",
];
const STEPS: &[&str] = &[
    "hit",
    "increment",
    "decrement",
    "addend",
    "consume",
    "delta",
];
/// Fields that may be such a step if nothing else identifies the method as a read.
const AMOUNTS: &[&str] = &[
    "cost", "amount", "count", "quantity", "permit", "quota", "ack", "lease", "lock",
];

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
    let has_field = |words: &[&str]| fields.iter().any(|field| name(field).has(words));
    if has_field(STEPS) {
        return false;
    }
    if is_keyed && own.only_gets() && !(own.has(&["check"]) && own.has(COUNTERS)) {
        return true;
    }
    let takes_amount = has_field(AMOUNTS) || fields.iter().any(|field| field.name() == "tokens");
    let may_count = own.has(COUNTERS)
        || Name::of(single.parent_service().name()).has(COUNTERS)
        || own.only_gets() && takes_amount;
    only_answers(single) && only_answers(batch) && !may_count && !fields.iter().any(is_call_id)
}

fn only_answers(method: &MethodDescriptor) -> bool {
    let reply = method.output();
    Name::of(method.name()).only_answers()
        && reply.fields().len() > 0
        && !reply.name().ends_with("Operation")
}
