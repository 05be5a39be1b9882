//! Finds the fields by which a write may name a record that exists already, such as the
//! `customer_id` of a charge. `ferry verify` and `ferry record` use this.

use prost_reflect::{FieldDescriptor, Kind, MethodDescriptor};

use super::{address::Slot, record::is_same_field, relatives, request::is_key};
use crate::infer::{
    effect::{Effect, noun},
    fields::{is_call_id, name},
};
use crate::vocabulary::{Name, Verb};

/// The fields of a write that one read of its service could take as a key.
#[derive(Debug)]
pub struct ReadKey {
    /// The fields' dotted paths in the write's request.
    pub paths: Vec<String>,
    /// Whether the read's reply has a field such as `balance`, outside its lists.
    pub has_balance: bool,
}

/// Returns the keys that the reads of its service could take from `write`. The key that the write
/// most likely changes comes first.
pub fn read_keys(write: &MethodDescriptor) -> Vec<ReadKey> {
    let slots = Slot::all(&write.input(), &|_, _| false);
    let mut reads = relatives(write, &Name::of(""));
    reads.retain(|read| Effect::of(read) == Effect::Read);
    let mut keys = Vec::from_iter(reads.iter().filter_map(|read| {
        let key = key_of(read, write, &slots)?;
        let position = slots.iter().position(|slot| slot == key[0]);
        let is_scope = key
            .iter()
            .all(|slot| name(&slot.field).is_scope_of_sample());
        let replied = Slot::all(&read.output(), &|_, field| field.is_list());
        let key = ReadKey {
            paths: key.into_iter().map(Slot::path).collect(),
            has_balance: replied.iter().any(|slot| may_hold_balance(&slot.field)),
        };
        Some(((is_scope, !is_of_same_kind(read, write), position), key))
    }));
    keys.sort_by_key(|(rank, _)| *rank);
    keys.into_iter().map(|(_, key)| key).collect()
}

/// Returns whether `field` may be a balance or a stock. A text may hold a decimal number, but a text
/// called `unit` holds a word such as "kg".
fn may_hold_balance(field: &FieldDescriptor) -> bool {
    let words = name(field);
    match field.kind() {
        Kind::Bool | Kind::Enum(_) => false,
        Kind::String => words.without(&["unit"]).may_be_balance(),
        _ => words.may_be_balance(),
    }
}

/// Returns whether `read` returns one record by its key, as `GetAccount` does with an `Account`. That
/// record may have lists of its own.
pub fn gets_record(read: &MethodDescriptor) -> bool {
    let is_kind = |field: &FieldDescriptor| name(field).is_like(&noun(read));
    // `GetOrders` and `GetHistory` return their subject as a list.
    let lists_subject = read
        .output()
        .fields()
        .any(|it| it.is_list() && is_kind(&it));
    let has_own_field = read.output().fields().any(|field| {
        !field.is_list() && (is_key(&field) || is_kind(&field) || name(&field).may_be_balance())
    });
    Name::of(read.name()).has_verb(Verb::Get) && has_own_field && !lists_subject
}

fn is_of_same_kind(read: &MethodDescriptor, write: &MethodDescriptor) -> bool {
    noun(read).is_empty() || noun(read).shares_word_with(&noun(write))
}

/// Returns those `slots` of `write` by which `read` selects records, or `None` if there are none.
fn key_of<'a>(
    read: &MethodDescriptor,
    write: &MethodDescriptor,
    slots: &'a [Slot],
) -> Option<Vec<&'a Slot>> {
    // A read whose request is the record's own type ignores most fields.
    let gets_one = Name::of(read.name()).has_verb(Verb::Get) && read.input() != read.output();
    let selects = |field: &FieldDescriptor| {
        let words = name(field);
        let is_option = matches!(field.kind(), Kind::Bool | Kind::Enum(_))
            || words.is_control()
            || words.is_projection();
        !is_call_id(field) && (is_key(field) || gets_one && !is_option)
    };
    let (mut key, mut is_whole) = (Vec::new(), true);
    for taken in Slot::all(&read.input(), &|_, _| false) {
        if !selects(&taken.field) {
            continue;
        }
        let sources = slots
            .iter()
            .filter(|slot| supplies(write, &slot.field, read, &taken.field));
        match sources.min_by_key(|slot| slot.depth()) {
            Some(slot) => key.push(slot),
            None => is_whole &= !is_key(&taken.field),
        }
    }
    // A scope such as `project_id` is a key only for a read that gets a record by it alone.
    let has_own_field = key
        .iter()
        .any(|slot| !name(&slot.field).is_scope_of_sample());
    (has_own_field || gets_one && is_whole && !key.is_empty()).then_some(key)
}

/// Returns whether the field `written` of `write` has the value for the field `taken` of `read`.
fn supplies(
    write: &MethodDescriptor,
    written: &FieldDescriptor,
    read: &MethodDescriptor,
    taken: &FieldDescriptor,
) -> bool {
    // The `name` of a new event is not the `name` by which a project is read.
    let is_namesake_only = written.name() == "name"
        && Effect::of(write) == Effect::Create
        && !is_of_same_kind(read, write);
    // A `customer`, a `source_customer_id` or a `parent` may hold the `name` or the `id` of a customer.
    let (kind, taken_kind) = (noun(read), name(taken).keyed_record());
    let is_parent =
        written.name() == "parent" && taken.name() == "name" && !is_of_same_kind(read, write);
    let refers = (is_parent || name(written).keyed_record().ends_in(&kind))
        && is_key(taken)
        && (taken_kind.is_empty() || taken_kind.is_like(&kind))
        && written.kind() == taken.kind();
    refers || is_same_field(&noun(read), written, taken) && !is_namesake_only
}
