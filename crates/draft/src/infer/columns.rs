//! Drafts the rule for a columnar method, such as Feast's `GetOnlineFeatures`. Its request holds
//! the rows in a map of columns, and its reply consists of columns too.

use prost_reflect::{FieldDescriptor, MethodDescriptor};
use serde_json::{Value, json};

use super::{
    draft::Draft,
    fields::{has_no_side_effects, is_single, name},
};
use crate::edit::Key;
use crate::vocabulary::Name;

/// Returns the items of the `columns.values` setting for `field`, which is a list or a map. Returns
/// `None` unless its values are messages whose fields are all lists.
fn values(field: &FieldDescriptor) -> Option<Vec<Value>> {
    let (mut column, mut path) = (field.kind().as_message()?.clone(), field.name().to_owned());
    if field.is_map() {
        (column, path) = (
            column.map_entry_value_field().kind().as_message()?.clone(),
            path + ".value",
        );
    }
    let lists = column.fields().map(|it| {
        it.is_list()
            .then(|| json!({"field": format!("{path}.{}", it.name())}))
    });
    lists
        .collect::<Option<Vec<_>>>()
        .filter(|all| !all.is_empty())
}

/// Returns the draft for `method`, or `None` if its request and reply do not both hold columns.
pub(super) fn draft(method: &MethodDescriptor) -> Option<Draft> {
    let (request, reply) = (method.input(), method.output());
    let maps = request
        .fields()
        .filter(|it| it.is_map() && !name(it).is_qualifying_map());
    let (maps, asked): (Vec<_>, Vec<_>) = maps
        .filter_map(|it| values(&it).map(|all| (it, all)))
        .unzip();
    let given = reply
        .fields()
        .filter(|it| !is_single(it))
        .map(|it| values(&it));
    let given = given
        .collect::<Option<Vec<_>>>()
        .filter(|all| !all.is_empty())?;
    let draft = Draft::default()
        .set(Key::BatchedField, maps.first()?.name())
        .set(Key::Columns, json!({"values": asked.concat()}))
        .set(Key::ReplyColumns, json!({"values": given.concat()}));
    let is_declared = has_no_side_effects(method);
    Some(match is_declared || Name::of(method.name()).only_gets() {
        true => draft.read(is_declared),
        false => draft.doubt("its rows must not affect each other's results"),
    })
}
