//! Completes a recorded write for `ferry record`. It finds the field that needs a new value on each
//! replay, and builds the reads that fetch the written record.

use ferry_policy::{Descriptors, Method};
use prost_reflect::{FieldDescriptor, Kind, MessageDescriptor, MethodDescriptor};
use serde_json::{Map, Value};

use super::{
    address::{Address, Slot},
    legacy_form, read_keys, readers, relatives,
    request::{DEPTH, insert, is_key},
};
use crate::infer::{effect::Effect, fields::name};
use crate::vocabulary::{Name, is_idempotency_key, is_request_id, names_attempt};

/// Returns the message type that legacy clients send, if `rule` has a `lift` and sends its
/// batches to the callers' own method.
pub fn legacy_request(descriptors: &Descriptors, rule: &Method) -> Option<MessageDescriptor> {
    legacy_form(rule, descriptors)
}

/// Finds the field in which a new value makes `request` write a new record. Returns the field's
/// dotted path, and whether all calls of a batch must have the same value in it.
pub fn field_to_renew(
    descriptors: &Descriptors,
    write: &MethodDescriptor,
    rule: Option<&Method>,
    request: &Value,
) -> Option<(String, bool)> {
    let address = address(descriptors, write, rule, request);
    let may_create = match Effect::of(write) {
        // With a new key, an update or a delete would find no record.
        Effect::Update | Effect::Delete => false,
        Effect::Create | Effect::Store => true,
        _ => !address.keys.is_empty() || !address.read_by.is_empty(),
    };
    if !may_create || rule.is_none() {
        return None;
    }
    let is_set = |slot: &Slot| request.pointer(&slot.pointer).is_some();
    let mut own = address.own();
    own.retain(|slot| !matches!(slot.field.kind(), Kind::Enum(_) | Kind::Bool));
    // One field of a composite key is enough. Take the last that is not named like a scope,
    // since earlier ones may be scopes too.
    let last = own.into_iter().max_by_key(|slot| !is_scope(slot))?;
    if is_scope(last) && !address.keys.contains(last) {
        return None;
    }
    let slot = instead_of_ordinal(&address, last, is_set).unwrap_or(last);
    Some((slot.path(), address.is_shared(slot)))
}

/// Returns the dotted paths of the fields of `request` that are named like idempotency keys.
/// Omits those that the calls of a batch must share, those that may refer to a record, and
/// bytes, whose length the server may check.
pub fn idempotency_keys(
    descriptors: &Descriptors,
    write: &MethodDescriptor,
    rule: Option<&Method>,
    request: &Value,
) -> Vec<String> {
    let address = address(descriptors, write, rule, request);
    let read_by = Vec::from_iter(read_keys(write).into_iter().flat_map(|key| key.paths));
    // A create with a new key is a new write, whose `transaction_id` may name a real record.
    let is_new = Effect::of(write) == Effect::Create
        && field_to_renew(descriptors, write, rule, request).is_some();
    let mut slots = address.slots.clone();
    slots.retain(|slot| {
        let field = slot.field.name();
        let is_reference = !is_idempotency_key(field)
            && (read_by.contains(&slot.path()) || is_new && !is_request_id(field));
        let can_renew = !address.is_shared(slot) && slot.field.kind() != Kind::Bytes;
        names_attempt(field) && can_renew && !is_reference
    });
    slots.iter().map(Slot::path).collect()
}

/// Returns the reads that may return the record which `request` stores, the most likely first.
/// Each is a method and a request, filled with the record's key and scope as far as the method
/// takes them. A `drafted` read comes first, and keeps its placeholders.
pub fn read_backs(
    descriptors: &Descriptors,
    write: &MethodDescriptor,
    rule: Option<&Method>,
    request: &Value,
    drafted: Option<(MethodDescriptor, Value)>,
) -> Vec<(MethodDescriptor, Value)> {
    let address = address(descriptors, write, rule, request);
    // A read of another kind of record is the last resort. `verify` notices if it does not
    // return the written data.
    let mut others = relatives(write, &Name::of(""));
    others.retain(|other| Effect::of(other) == Effect::Read);
    let derived = readers(write).into_iter().chain(others);
    let derived = derived.map(|reader| (reader, Value::Object(Map::new())));
    let mut reads = Vec::from_iter(drafted.into_iter().chain(derived));
    for (reader, read) in &mut reads {
        let mut completion = Completion {
            address: &address,
            written: request,
            // If the read takes the record's own type, copy only the address. The read might
            // echo other values, and so hide a lost write.
            keys_only: [reader.output(), write.input()].contains(&reader.input()),
            used: Vec::new(),
        };
        completion.message(&reader.input(), read, DEPTH);
    }
    reads
}

/// Returns the address of the record that `request` writes, in the request's own form: list or
/// legacy.
fn address<'a>(
    descriptors: &Descriptors,
    write: &MethodDescriptor,
    rule: Option<&'a Method>,
    request: &Value,
) -> Address<'a> {
    let has_list = rule.is_some_and(|rule| request.get(rule.plan.batched_name()).is_some());
    let legacy = rule.and_then(|rule| legacy_form(rule, descriptors));
    let form = legacy
        .filter(|_| !has_list)
        .unwrap_or_else(|| write.input());
    // Keep an unset scalar, whose default may be part of the key, as partition 0 is. Skip it
    // only if it lies beside the list of entries.
    let skips = |pointer: &str, field: &FieldDescriptor| {
        let is_beside = has_list && *field.parent_message() == form;
        request.pointer(pointer).is_none()
            && (is_beside || field.is_list() || field.kind().as_message().is_some())
    };
    Address::of(write, rule, Slot::all(&form, &skips))
}

fn is_scope(slot: &Slot) -> bool {
    name(&slot.field).is_scope_of_sample()
}

/// Returns a text field of the address to renew in place of `last`, if `last` is a 32-bit integer.
/// Such a number is often an ordinal within the preceding field, as a partition is within its
/// topic, and a server may reject a new value for either of the two.
fn instead_of_ordinal<'a>(
    address: &'a Address<'_>,
    last: &Slot,
    is_set: impl Fn(&Slot) -> bool,
) -> Option<&'a Slot> {
    if !matches!(
        last.field.kind(),
        Kind::Int32 | Kind::Uint32 | Kind::Sint32 | Kind::Fixed32 | Kind::Sfixed32
    ) {
        return None;
    }
    let parent = address.parts().take_while(|slot| *slot != last).last()?;
    if is_key(&last.field) && address.is_shared(parent) {
        return None;
    }
    let texts = address
        .parts()
        .filter(|slot| slot.is_text() && is_set(slot) && !is_scope(slot));
    texts
        .filter(|slot| *slot != parent || !address.is_shared(slot))
        .max_by_key(|slot| (*slot != parent, !address.is_shared(slot)))
}

/// Copies the address of a write into the request of a read.
struct Completion<'a> {
    address: &'a Address<'a>,
    written: &'a Value,
    keys_only: bool,
    /// The slots that have been copied. Each is copied only once, so a read with both `id` and
    /// `ids` gets just one of them.
    used: Vec<&'a Slot>,
}

impl Completion<'_> {
    fn message(&mut self, message: &MessageDescriptor, read: &mut Value, depth: usize) {
        let Some(set) = read.as_object_mut() else {
            return;
        };
        let mut fields = Vec::from_iter(message.fields().filter(|field| !field.is_map()));
        for field in &fields {
            if let Some(value) = set.remove(field.json_name()) {
                set.insert(field.name().into(), value);
            }
        }
        fields.sort_by_key(|field| !set.contains_key(field.name()));
        for field in fields {
            let drafted = set.remove(field.name());
            let drafted = match drafted {
                Some(Value::Array(all)) if field.is_list() => {
                    if all.len() > 1 {
                        set.insert(field.name().into(), all.into());
                        continue;
                    }
                    all.into_iter().next()
                }
                one => one,
            };
            if let Some(value) = self.value(&field, drafted, depth) {
                insert(set, &field, value);
            }
        }
    }

    fn value(
        &mut self,
        field: &FieldDescriptor,
        drafted: Option<Value>,
        depth: usize,
    ) -> Option<Value> {
        if let Kind::Message(inner) = field.kind() {
            if depth == 1 || inner.package_name() == "google.protobuf" {
                return drafted;
            }
            let empty = Value::Object(Map::new());
            let mut value = drafted.clone().unwrap_or_else(|| empty.clone());
            self.message(&inner, &mut value, depth - 1);
            return (drafted.is_some() || value != empty).then_some(value);
        }
        let source = self.address.source(field).filter(|slot| {
            let is_address = is_key(field)
                || is_scope(slot)
                || self.address.has(&slot.field)
                || self.address.is_shared(slot);
            !self.used.contains(slot) && (is_address || !self.keys_only)
        });
        let Some(source) = source else {
            return drafted;
        };
        self.used.push(source);
        drafted
            .filter(|value| value.as_str().is_some_and(|text| text.contains("{{")))
            .or_else(|| self.written.pointer(&source.pointer).cloned())
    }
}
