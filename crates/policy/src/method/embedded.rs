//! Adds the constraints that a write to the embedded store needs, whatever its rule says. They are
//! applied when the rule's plan is compiled.

use ferry_base::command::Kind as Write;
use ferry_wire::{Condition, FieldState, Require};
use prost_reflect::FieldDescriptor;

use super::{descriptors::Types, request::form::Form};
use crate::{
    sections::MethodFile,
    yaml::{At, Found},
};

/// The longest key in bytes. The store keeps a key's length in 16 bits, as MQTT does.
const MAX_KEY: usize = 65_535;

/// Reports a `batched_field` other than the one from which the store reads the entries of `write`.
pub(super) fn check_list(
    write: Option<Write>,
    file: &MethodFile,
    form: &Form,
    found: &mut Found,
) -> Option<()> {
    let Some(write) = write.filter(|write| write.batched_field() != form.batched.number()) else {
        return Some(());
    };
    let At { value: name, at } = &file.batched_field;
    let what = format!(
        "{}.batched_field: {name}: is field {}; the embedded group reads entries from field {}",
        file.path,
        form.batched.number(),
        write.batched_field()
    );
    found.add(*at, what)
}

/// Limits the key fields of an entry to `MAX_KEY` bytes, and requires the fields that name its
/// record. A record with an empty or over-long name could be written, but never read.
pub(super) fn bound_names(
    write: Write,
    keys: &[Vec<FieldDescriptor>],
    types: &mut Types,
    entry_type: usize,
) -> Option<()> {
    // For a nested key, bound the top-level field that holds it, which bounds the key too.
    let keys = keys.iter().filter_map(|steps| steps.first());
    let keys = keys.map(FieldDescriptor::number);
    for key in keys.chain(write.names().iter().chain(write.group_key()).copied()) {
        let field = types.field_mut(entry_type, key)?;
        field.max_len = Some(field.max_len.map_or(MAX_KEY, |bound| bound.min(MAX_KEY)));
        if write.names().contains(&key) {
            field.require = Require::Filled;
        }
    }
    Some(())
}

/// Returns the condition that keeps a conditional write unbatched, if `write` can be conditional.
/// In a batch, the write's condition would be evaluated together with calls that have none.
pub(super) fn condition(write: Write) -> Option<Condition> {
    write.condition().map(|path| Condition {
        path: path.to_vec(),
        is: FieldState::Present,
    })
}
