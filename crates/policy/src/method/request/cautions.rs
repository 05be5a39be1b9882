//! Finds the fields beside a request's entries that keep a call unbatched until the rule explains
//! them. A batch has each such field only once.
//!
//! - A second list may have one value for each entry. A batch would then have too few values.
//! - An idempotency key is equal in a write and its retry. Both could join one batch, in which the
//!   server cannot recognize the retry.

use ferry_wire::{Caution, FieldState, Shape};
use prost_reflect::{Kind, MessageDescriptor};

use super::form::Form;
use crate::{
    method::descriptors::{Place, fields, single},
    sections::{Answer, Gap, GapKind, Line, Meaning, MethodFile},
    vocabulary::loader,
};

/// How deep in the messages beside the entries ferry looks.
const MAX_DEPTH: usize = 4;
/// Bounds the search, since types that refer to each other have very many paths.
const MAX_FIELDS: usize = 1024;

/// Returns the cautions of the rule `file`, whose callers send a `request`.
pub(crate) fn of(
    file: &MethodFile,
    request: &MessageDescriptor,
    form: &Form,
    shape: &Shape,
) -> Vec<Gap> {
    let mut cautions = Vec::new();
    for place in beside_entries(file, request, form) {
        let path = place.path().name;
        let encloses = |name: &str| path == name || path.starts_with(&format!("{name}."));
        let mut conditions = file.form.alone_if.iter();
        if conditions.any(|(name, is)| *is == FieldState::Present && encloses(&name.value)) {
            continue;
        }
        if place.steps.last().is_some_and(|field| field.is_list()) {
            let mut equal = file.form.discriminators.iter();
            let is_covered = form.wrap.is_some()
                || equal.any(|name| encloses(&name.value))
                || is_of_table(file, &place, shape);
            cautions.extend((!is_covered).then(|| second_list(&place)));
        } else if file.form.read.is_none()
            && loader::may_identify_write(place.name())
            && !matches!(place.kind, Kind::Bool | Kind::Enum(_))
            && file.form.call_id.iter().all(|name| name.value != path)
        {
            cautions.push(idempotency_key(&place, form));
        }
    }
    cautions
}

/// Returns `caution` in the form by which a plan keeps its calls unbatched.
pub(crate) fn compile(caution: &Gap) -> Caution {
    Caution {
        path: fields::numbers(&caution.fields[0].steps),
        advice: caution.in_one_line(),
    }
}

/// Returns the fields of `request` that a batch has once for all of its calls, at any depth.
fn beside_entries(file: &MethodFile, request: &MessageDescriptor, form: &Form) -> Vec<Place> {
    let list = [&form.around[..], std::slice::from_ref(&form.batched)].concat();
    // With `lift.from`, the lifted fields belong to another message.
    let lifts = file.lift.iter().filter(|lift| {
        let mut from = lift.from.iter();
        from.all(|name| [request.name(), request.full_name()].contains(&&*name.value))
    });
    let lifted = Vec::from_iter(lifts.flat_map(|lift| &lift.fields));
    let root = Place::root(Kind::Message(request.clone()));
    let mut all = Vec::from_iter(request.fields().map(|field| root.child(&field)));
    all.retain(|place| match &form.wrap {
        Some(wrap) => wrap.share.iter().any(|shared| shared.name == place.name()),
        None => lifted.iter().all(|(from, _)| from.value != place.name()),
    });
    let mut next = 0;
    while next < all.len() && all.len() < MAX_FIELDS {
        let place = all[next].clone();
        // A standard type, such as a field mask, has no values for single entries, unless it is a
        // mere list.
        let own = place
            .message()
            .filter(|own| own.package_name() != "google.protobuf" || own.name() == "ListValue");
        if place.steps.iter().all(single) && place.steps.len() < MAX_DEPTH.max(list.len()) {
            let inner = own.into_iter().flat_map(MessageDescriptor::fields);
            all.extend(inner.map(|field| place.child(&field)));
        }
        next += 1;
    }
    all.retain(|place| !list.starts_with(&place.steps));
    all
}

/// Returns whether `columns` or `tensors` describes the list at `place`.
fn is_of_table(file: &MethodFile, place: &Place, shape: &Shape) -> bool {
    // KServe's `outputs` selects tensors by name, for all rows alike.
    let is_selection = file.form.tensors.is_some() && place.path().name == "outputs";
    let mut tables = shape.table.iter();
    is_selection || tables.any(|table| super::columns::describes(&table.request, &place.steps))
}

fn second_list(place: &Place) -> Gap {
    let name = place.path().name;
    Gap {
        kind: GapKind::SecondList,
        setting: "discriminator_fields",
        fields: vec![place.field_path()],
        question: format!(
            "Calls that set {name} stay unbatched. Is that list about the whole call, rather than \
             a value for each entry?"
        ),
        answers: vec![Answer::new(
            Meaning::PerCall,
            "it is about the whole call",
            [Line::add("discriminator_fields", format!("[{name}]"))],
        )],
        cost: "With a wrong answer, a batch has the values of only its first call.",
    }
}

fn idempotency_key(place: &Place, form: &Form) -> Gap {
    let name = place.path().name;
    let mut when = "it only names the call".to_owned();
    if form.wrap.is_some() {
        when += " (also remove it from share)";
    }
    let answer = Answer::new(Meaning::CallId, when, [Line::set("call_id", &name)]);
    let can_be_call_id = matches!(place.kind, Kind::String | Kind::Bytes);
    Gap {
        kind: GapKind::IdempotencyKey,
        setting: "call_id",
        fields: vec![place.field_path()],
        question: format!(
            "Writes that set {name} stay unbatched. Does the server recognize a retry by it?"
        ),
        answers: Vec::from_iter(can_be_call_id.then_some(answer)),
        cost: "With a wrong answer, a retried write is applied twice.",
    }
}
