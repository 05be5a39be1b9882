//! What a write to the embedded groups needs, whatever the policy says.

use ferry_base::command::Kind as Write;
use ferry_layers::wire::{Condition, FieldState, Require};
use prost_reflect::FieldDescriptor;

use super::{descriptors::Types, request::form::Form};
use crate::{
    sections::MethodFile,
    yaml::{At, Found},
};

/// The embedded group keeps a key's length in 16 bits, as MQTT does.
const MAX_KEY: usize = 65_535;

/// Refuses a `batched_field` from which the groups do not read the entries of this `write`.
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

/// Requires and bounds the names of a record. One without a name, or with one that is too long, would be
/// written and could not be read.
pub(super) fn bound_names(
    write: Write,
    keys: &[Vec<FieldDescriptor>],
    types: &mut Types,
    entry_type: usize,
) -> Option<()> {
    // A bound on the message that holds a key bounds the key.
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

/// Keeps a conditional write unbatched. Its condition would be judged together with calls that have none.
pub(super) fn condition(write: Write) -> Option<Condition> {
    write.condition().map(|path| Condition {
        path: path.to_vec(),
        is: FieldState::Present,
    })
}
