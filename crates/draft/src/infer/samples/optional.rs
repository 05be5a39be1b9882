//! Drafts the `optional` values of a sample: further texts and numbers that a write can safely
//! carry. The second sample of each create and update gets them.
//!
//! A call stays unbatched if it sets a field that no sample has tested. So omitting a field here
//! costs speed, while including a wrong one may change somebody else's record.

use prost_reflect::{FieldDescriptor, Kind, MessageDescriptor, MethodDescriptor};
use serde_json::{Map, Value, json};

use super::{
    creator, readers,
    request::{DEPTH, Filled, Purpose, Request, insert, is_integer, is_mask, numbered, text_for},
};
use crate::infer::{
    effect::{Effect, noun},
    fields::{is_output_only, is_single, name},
};
use crate::vocabulary::{Name, Verb};

/// Creates and updates write different numbers, so that a read reveals a lost update.
const CREATED_NUMBER: u32 = 2;
const UPDATED_NUMBER: u32 = 3;
/// The id that is most likely to exist in a lookup table, such as one of categories.
const FIRST_ROW: u32 = 1;

/// Adds the optional values to `filled`, which is the write that was built from `request`.
pub(super) fn add(request: &Request<'_>, filled: &mut Filled) {
    let plan = request.rule.map(|rule| &rule.plan);
    let mut apart = Vec::new();
    if let Some(plan) = plan {
        apart.extend(plan.shared_names());
        apart.extend(plan.alone_if().iter().map(|(path, _)| path.clone()));
    }
    apart.extend(request.list_form.iter().map(|list| list.name().to_owned()));
    let input = &request.form;
    // Add nothing if the batch shares the update mask or has columns. `verify` extends the mask by
    // the optional fields, and calls whose masks or columns differ do not merge.
    let shares_mask = input.fields().any(|field| {
        is_mask(&field)
            && filled.request.get(field.name()).is_some()
            && apart.iter().any(|path| path == field.name())
    });
    if shares_mask || plan.is_some_and(|plan| plan.shape().table.is_some()) {
        return;
    }
    let mut extras = Extras {
        request,
        apart,
        read_by: read_by(request.method),
        names_record: filled.names_record,
        around: Vec::new(),
        uses: Vec::new(),
        words: filled.invented.len(),
    };
    filled.optional = extras.message(input, "", &filled.request);
    filled.uses.extend(extras.uses);
}

/// Returns the names of the fields by which the service's read finds the record of `write`.
pub(super) fn read_by(write: &MethodDescriptor) -> Vec<String> {
    let readers = readers(write);
    let get = readers
        .iter()
        .find(|reader| Name::of(reader.name()).has_verb(Verb::Get));
    let Some(input) = get.map(|reader| reader.input()) else {
        return Vec::new();
    };
    // Skip a read whose request is the record's own type, since it ignores most fields.
    if get.is_some_and(|reader| reader.output() == input) {
        return Vec::new();
    }
    input
        .fields()
        .map(|field| field.name().to_owned())
        .collect()
}

/// Generates the optional values for one sample.
struct Extras<'a> {
    request: &'a Request<'a>,

    /// The paths of the fields that would keep the sample unbatched, or put it into another
    /// partition.
    apart: Vec<String>,
    /// The fields by which the record is read. If one were set here, the samples that read the
    /// record would not find it.
    read_by: Vec<String>,
    /// Whether the request, without optional values, has a key that is unique to the run.
    names_record: bool,
    /// The messages that enclose the field being filled. Used to limit depth and to stop at
    /// recursion.
    around: Vec<MessageDescriptor>,
    /// The labels of the records that the values refer to.
    uses: Vec<String>,
    /// The last variant of the sample's word that may be in use.
    words: usize,
}

impl Extras<'_> {
    /// Returns values for the fields of `message` that are unset in `bare`, the sample's minimal
    /// value for it. `prefix` is the message's path, ending in a dot unless it is empty.
    fn message(
        &mut self,
        message: &MessageDescriptor,
        prefix: &str,
        bare: &Value,
    ) -> Option<Value> {
        if self.around.len() == DEPTH || self.around.contains(message) {
            return None;
        }
        self.around.push(message.clone());
        let mut set = Map::new();
        for field in message.fields() {
            let path = format!("{prefix}{}", field.name());
            if self.apart.contains(&path) {
                continue;
            }
            let value = match (bare.get(field.name()), own_message(&field)) {
                (Some(given), Some(inner)) => {
                    self.message(&inner, &format!("{path}."), given.get(0).unwrap_or(given))
                }
                (Some(_), None) => None,
                (None, _) if has_rival(&field, bare) || !self.may_add(&field) => None,
                (None, Some(_))
                    if name(&field).is_owner() || name(&field).mentions_permission() =>
                {
                    None
                }
                (None, Some(inner)) => self.message(&inner, &format!("{path}."), &Value::Null),
                (None, None) => self.value(&field),
            };
            if let Some(value) = value {
                insert(&mut set, &field, value);
            }
        }
        self.around.pop();
        (!set.is_empty()).then_some(Value::Object(set))
    }

    /// Returns whether `field` is safe to set: it neither selects records nor controls the call,
    /// and is not output only.
    fn may_add(&self, field: &FieldDescriptor) -> bool {
        let words = name(field);
        let stores = matches!(
            Effect::of(self.request.method),
            Effect::Create | Effect::Store
        );
        let selects = words.is_scope_of_sample()
            || self.read_by.iter().any(|own| own == field.name())
            || self
                .request
                .address
                .read_by
                .iter()
                .any(|slot| slot.field == *field)
            || !stores && words.may_bound_range();
        !selects
            && !is_output_only(field)
            && !self.request.is_control(field)
            && !words.may_affect_behaviour()
    }

    /// Returns a value for a scalar, a wrapper or a map, or one element for a list.
    fn value(&mut self, field: &FieldDescriptor) -> Option<Value> {
        let scalar = scalar_in(field)?;
        if name(field).is_key_of_sample()
            && !self.request.is_own_key(field)
            && let Some((record, key)) = self.request.referred(field)
        {
            self.uses.push(record.label.clone());
            return Some(key);
        }
        let value = match scalar.kind() {
            Kind::Message(_) | Kind::Bool | Kind::Enum(_) => return None,
            Kind::String | Kind::Bytes => text_for(&scalar, &self.text(field)?),
            _ => json!(self.number(field, &scalar)?),
        };
        Some(if field.is_map() {
            json!({"sample": value})
        } else {
            value
        })
    }

    fn text(&mut self, field: &FieldDescriptor) -> Option<String> {
        let words = name(field);
        let is_key = words.is_key_of_sample();
        let is_update = self.request.purpose == Purpose::Update;
        // With another key, an update would miss its record.
        if is_update && self.is_entry_key(field) {
            return None;
        }
        if words.is_email() {
            return Some(self.request.email());
        }
        let word = ["{{run}}-", self.request.label].concat();
        // Keys, tags and labels seldom allow spaces. Other texts include their field's name, which
        // reveals swapped fields.
        Some(if is_update && !is_key {
            format!("changed {} {word}", field.name())
        } else if is_key || !is_single(field) {
            // The record's own key has the bare word.
            self.words += 1;
            numbered(&word, self.words)
        } else {
            format!("{} {word}", field.name())
        })
    }

    fn number(&self, field: &FieldDescriptor, scalar: &FieldDescriptor) -> Option<u32> {
        let words = name(field);
        if words.mentions_permission() || self.is_entry_key(field) {
            return None;
        }
        if words.is_key_of_sample() {
            return self.may_name_first_row(field).then_some(FIRST_ROW);
        }
        if is_integer(scalar) && (words.is_owner() || words.may_number_record()) {
            return None;
        }
        Some(match self.request.purpose {
            Purpose::Update => UPDATED_NUMBER,
            _ => CREATED_NUMBER,
        })
    }

    /// Returns whether `field` may be set to [`FIRST_ROW`]. It must be a reference that only
    /// classifies the sample's own record, such as `category_id`, to a kind of record that the
    /// service cannot create.
    fn may_name_first_row(&self, field: &FieldDescriptor) -> bool {
        let method = self.request.method;
        let words = name(field);
        let kind = words.keyed_record();
        let record = field.parent_message();
        let is_own_key = kind.is_empty()
            || kind.has_end_of(&noun(method))
            || Name::of(record.name()).ends_in(&kind);
        let is_reference =
            words.has(&["id"]) && !is_own_key && !words.is_alias() && !words.is_control();
        // A message's first field may be its key under any name.
        let is_first = record.fields().next().as_ref() == Some(field);
        let has_own_record =
            Name::of(method.name()).makes_new_record() || self.names_record && !is_first;
        let can_be_created =
            creator(method, &kind).is_some_and(|maker| noun(&maker).is_like(&kind));
        is_reference
            && has_own_record
            && !can_be_created
            && !words.mentions_owner()
            && kind.only_classifies()
    }

    fn is_entry_key(&self, field: &FieldDescriptor) -> bool {
        let mut paths = self
            .request
            .rule
            .iter()
            .flat_map(|rule| rule.plan.entry_key());
        paths.any(|path| path.rsplit('.').next() == Some(field.name()))
    }
}

/// Returns the type of `field`, if that is a message other than a map or a well-known type.
fn own_message(field: &FieldDescriptor) -> Option<MessageDescriptor> {
    let message = field.kind().as_message()?.clone();
    (!field.is_map() && message.package_name() != "google.protobuf").then_some(message)
}

/// Returns the field that holds the value of `field`: itself for a scalar, or the `value` of a
/// wrapper type or of a map with string keys.
fn scalar_in(field: &FieldDescriptor) -> Option<FieldDescriptor> {
    let Kind::Message(inner) = field.kind() else {
        return Some(field.clone());
    };
    let holds_value = if field.is_map() {
        inner.map_entry_key_field().kind() == Kind::String
    } else {
        inner.fields().len() == 1
    };
    holds_value.then(|| inner.get_field_by_name("value"))?
}

/// Returns whether `bare` already sets a member of the oneof that `field` belongs to.
fn has_rival(field: &FieldDescriptor, bare: &Value) -> bool {
    field
        .containing_oneof()
        .is_some_and(|oneof| oneof.fields().any(|rival| bare.get(rival.name()).is_some()))
}
