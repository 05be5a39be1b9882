//! Fills the request of one drafted sample: its keys, its scope, what is declared as required, and
//! one value by which records differ. All other fields stay unset.

use std::collections::BTreeSet;

use ferry_layers::wire::{FieldState, Require};
use prost_reflect::{
    Cardinality, FieldDescriptor, Kind, MessageDescriptor, MethodDescriptor, Syntax,
};
use serde_json::{Map, Value, json};

use super::{
    address::Address,
    record::{Record, Written},
};
use crate::{
    infer::{
        effect::noun,
        fields::{holds_uuid, is_call_id, is_optional, is_required, name, path_pattern},
    },
    method::is_of_edition,
    sections::Method,
    vocabulary::Name,
};

/// How many messages deep a request is filled.
pub(super) const DEPTH: usize = 4;

/// What a sample is for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Purpose {
    Create,
    Read,
    Update,
    Delete,
}

/// What a request is filled from.
pub(super) struct Request<'a> {
    pub(super) method: &'a MethodDescriptor,
    pub(super) rule: Option<&'a Method>,
    /// The method's request, or its legacy form.
    pub(super) form: MessageDescriptor,
    /// The field of `form` that only the list form has.
    pub(super) list_form: Option<FieldDescriptor>,
    /// The address of the record that the request creates. It is empty for other purposes.
    pub(super) address: Address<'a>,
    pub(super) purpose: Purpose,
    /// It makes this sample's values differ from those of others.
    pub(super) label: &'a str,
    /// The record that it is about, unless it creates one.
    pub(super) record: Option<&'a Record>,
    pub(super) records: &'a [Record],
}

#[derive(Default)]
pub(super) struct Filled {
    pub(super) request: Value,
    /// Further values in the shape of the request, if it is a full sample.
    pub(super) optional: Option<Value>,
    /// Its keys and scopes.
    pub(super) values: Vec<Written>,
    /// The labels of the records that it refers to.
    pub(super) uses: BTreeSet<String>,
    /// Whether it has a key of the record that it is about.
    pub(super) names_record: bool,
    /// Whether it has a field for a key, and no value for any such field.
    pub(super) lacks_key: bool,
    /// The name of the field by which records differ.
    content: Option<String>,
}

pub(super) fn is_key(field: &FieldDescriptor) -> bool {
    let words = name(field);
    let can_be_key = matches!(field.kind(), Kind::String | Kind::Bytes) || is_integer(field);
    can_be_key && words.is_key_of_sample()
}

pub(super) fn is_integer(field: &FieldDescriptor) -> bool {
    !matches!(
        field.kind(),
        Kind::Message(_)
            | Kind::Enum(_)
            | Kind::String
            | Kind::Bytes
            | Kind::Bool
            | Kind::Float
            | Kind::Double
    )
}

fn is_scope(field: &FieldDescriptor) -> bool {
    field.kind() == Kind::String && name(field).is_scope_of_sample()
}

pub(super) fn is_mask(field: &FieldDescriptor) -> bool {
    let kind = field.kind();
    kind.as_message()
        .is_some_and(|it| it.full_name() == "google.protobuf.FieldMask")
}

fn must_be_set(field: &FieldDescriptor) -> bool {
    field.cardinality() == Cardinality::Required
        || is_required(field.parent_message(), field.name())
}

/// `text` as a value of `field`, which holds strings or bytes.
pub(super) fn text_for(field: &FieldDescriptor, text: &str) -> Value {
    match field.kind() {
        Kind::Bytes => json!(["{{base64:", text, "}}"].concat()),
        _ if holds_uuid(field) => {
            let words = text.split(|letter: char| !letter.is_ascii_alphanumeric());
            let label = Vec::from_iter(words.filter(|word| !word.is_empty())).join("-");
            json!(["{{uuid:", label.trim_start_matches("run-"), "}}"].concat())
        }
        _ => json!(text),
    }
}

impl Request<'_> {
    pub(super) fn fill(&self) -> Filled {
        let mut filled = Filled::default();
        let request = self.message(&self.form, "", DEPTH, &mut filled);
        filled.lacks_key &= !filled.names_record;
        filled.request = Value::Object(request);
        // A request without a placeholder has nothing of its record.
        if let Some(record) = self.record
            && filled.request.to_string().contains("{{")
        {
            filled.uses.insert(record.label.clone());
        }
        let scopes = filled.values.iter().filter(|written| !written.is_own);
        let owners = scopes.filter_map(|scope| self.referred(&scope.field));
        filled
            .uses
            .extend(owners.map(|(record, _)| record.label.clone()));
        filled
    }

    fn message(
        &self,
        message: &MessageDescriptor,
        path: &str,
        depth: usize,
        filled: &mut Filled,
    ) -> Map<String, Value> {
        let mut fields: Vec<_> = message.fields().collect();
        fields.retain(|field| self.may_set(field, path));
        // A request id is the key only where nothing else is.
        if fields
            .iter()
            .any(|it| !is_call_id(it) && (is_key(it) || it.is_list()))
        {
            fields.retain(|field| !is_call_id(field) || must_be_set(field));
        }
        let list = self.list_among(&fields);
        fields.retain(|field| !field.is_list() || Some(field) == list.as_ref());

        let mut set = Map::new();
        let mut others = Vec::new();
        for field in &fields {
            let value = match field.kind() {
                Kind::Message(inner) if depth > 1 && inner.package_name() != "google.protobuf" => {
                    let path = format!("{path}{}.", field.name());
                    let inner = self.message(&inner, &path, depth - 1, filled);
                    let is_needed = !inner.is_empty() || field.is_list() || must_be_set(field);
                    is_needed.then_some(Value::Object(inner))
                }
                Kind::Message(_) => None,
                _ if is_key(field) || is_scope(field) || self.locates(field) => {
                    self.key(field, &fields, filled)
                }
                _ if must_be_set(field) || field.is_list() || self.rule_requires(field) => {
                    self.content(field, filled)
                }
                _ => {
                    others.push(field);
                    None
                }
            };
            if let Some(value) = value {
                insert(&mut set, field, value);
            }
        }
        let needs_content = match self.purpose {
            Purpose::Create | Purpose::Update => true,
            Purpose::Read => !filled.names_record && !filled.lacks_key,
            Purpose::Delete => false,
        };
        others.retain(|field| !matches!(field.kind(), Kind::Bool | Kind::Enum(_)));
        // A role of 1 is as much a guess as the first value of an enum.
        others.retain(|field| !is_integer(field) || !name(field).mentions_permission());
        others.sort_by_key(|field| {
            let is_text = matches!(field.kind(), Kind::String | Kind::Bytes);
            (self.is_shared(field), self.address.has(field), !is_text)
        });
        if let Some(field) = others.first()
            && needs_content
            && filled.content.is_none()
            && let Some(value) = self.content(field, filled)
        {
            insert(&mut set, field, value);
        }
        let mask = message.fields().find(is_mask);
        if let (Purpose::Update, Some(mask), Some(content)) = (self.purpose, mask, &filled.content)
        {
            set.insert(mask.name().into(), json!(content));
        }
        set
    }

    fn may_set(&self, field: &FieldDescriptor, path: &str) -> bool {
        if Some(field) == self.list_form.as_ref() {
            return false;
        }
        if must_be_set(field) || self.rule_requires(field) {
            return !field.is_map();
        }
        let path = format!("{path}{}", field.name());
        let mut conditions = self.rule.iter().flat_map(|rule| rule.plan.alone_if());
        let keeps_apart = conditions.any(|(own, is)| *own == path && *is == FieldState::Present);
        // The fields of a legacy form are optional only because the list can take their place.
        let is_optional = is_optional(field)
            && (self.purpose == Purpose::Create || !is_key(field) && !self.locates(field))
            && self.lifted_to(field).is_none();
        !keeps_apart && !self.is_control(field) && !is_optional && !field.is_map()
    }

    /// The number in an entry of this `field` of a legacy form.
    fn lifted_to(&self, field: &FieldDescriptor) -> Option<u32> {
        let rule = self.rule?;
        if rule.path != rule.target || *field.parent_message() != self.form {
            return None;
        }
        let mut fields = rule.plan.lift()?.fields.iter();
        Some(fields.find(|lifted| lifted.from == field.number())?.to)
    }

    /// Whether this `field` of a legacy form is under `require`.
    fn rule_requires(&self, field: &FieldDescriptor) -> bool {
        if self
            .rule
            .is_some_and(|rule| rule.plan.rules().lifts_element)
        {
            return false;
        }
        let number = self.lifted_to(field);
        let mut fields = self.rule.iter().flat_map(|rule| rule.plan.entry_fields());
        fields.any(|own| Some(own.number) == number && own.require == Require::Filled)
    }

    fn is_shared(&self, field: &FieldDescriptor) -> bool {
        let mut shared = self.rule.iter().flat_map(|rule| rule.plan.shared_names());
        shared.any(|path| path == field.name())
    }

    /// Whether `field` gets a part of the record's key or scope, whatever its name.
    fn locates(&self, field: &FieldDescriptor) -> bool {
        if let Some(record) = self.record {
            return record.written(field).is_some();
        }
        // A shared text after the key is more likely an option, such as a locale.
        let parts = self.address.parts();
        let mut scopes = parts.take_while(|slot| self.address.is_shared(slot));
        !self.address.is_partial && scopes.any(|slot| slot.field == *field && slot.is_text())
            || self.is_implied_key(field)
    }

    /// Whether `field` serves as the record's key although it is not named so: the `client_id` of a session.
    fn is_implied_key(&self, field: &FieldDescriptor) -> bool {
        if let Some(record) = self.record {
            return record.written(field).is_some_and(|written| written.is_own)
                && !self.is_shared(field);
        }
        let mut own = self.address.own();
        if self.address.is_partial || own.iter().any(|slot| self.is_named_key(&slot.field)) {
            return false;
        }
        own.retain(|slot| {
            slot.is_text() && !is_scope(&slot.field) && self.referred(&slot.field).is_none()
        });
        let best = own.into_iter().max_by_key(|slot| is_key(&slot.field));
        best.is_some_and(|slot| slot.field == *field)
    }

    /// Whether `field` steers the call, or points outside its record.
    pub(super) fn is_control(&self, field: &FieldDescriptor) -> bool {
        let words = name(field);
        !is_key(field)
            && words.is_control()
            && !words.is_like(&noun(self.method))
            && field
                .kind()
                .as_message()
                .is_none_or(|_| !words.has(&["order"]))
            || words.holds_options()
    }

    /// The one list among `fields` that gets an element. It is never empty, since that may mean "all".
    fn list_among(&self, fields: &[FieldDescriptor]) -> Option<FieldDescriptor> {
        let lists = || fields.iter().filter(|field| field.is_list());
        let batched = self.rule.filter(|rule| rule.target == rule.path);
        let batched = batched.map(|rule| rule.plan.batched_name());
        let is_batched = |field: &&FieldDescriptor| {
            batched.is_some_and(|path| path.rsplit('.').next() == Some(field.name()))
        };
        let has_key = fields.iter().any(|it| !it.is_list() && self.is_own_key(it));
        let holds_records = |field: &&FieldDescriptor| !has_key && !name(field).is_qualifier();
        let found = lists().find(is_batched);
        let found = found.or_else(|| lists().find(|field| must_be_set(field)));
        found.or_else(|| lists().find(holds_records)).cloned()
    }

    /// Whether `field` is the key of this method's kind of record, and not of an owner.
    pub(super) fn is_own_key(&self, field: &FieldDescriptor) -> bool {
        self.is_named_key(field) || self.is_implied_key(field)
    }

    fn is_named_key(&self, field: &FieldDescriptor) -> bool {
        let rest = name(field).keyed_record();
        let owner = Name::of(field.parent_message().name());
        let is_own = rest.is_empty()
            || rest.is_like(&noun(self.method))
            || owner.ends_in(&rest)
            || is_call_id(field)
            || name(field).ends_in_one_of(&["name"]) && !is_scope(field);
        is_key(field) && is_own && !self.is_shared(field)
    }

    fn key(
        &self,
        field: &FieldDescriptor,
        siblings: &[FieldDescriptor],
        filled: &mut Filled,
    ) -> Option<Value> {
        let is_own = self.is_own_key(field);
        let written = match (self.purpose, self.record) {
            (Purpose::Create, _) if is_own => self.new_key(field, siblings),
            (Purpose::Create, _) => self.scope(field),
            (_, Some(record)) => record.value_for(field),
            (_, None) => None,
        };
        let written = match written {
            Some(written) => written,
            None if self.purpose == Purpose::Create => return None,
            None if is_own || field.is_list() => {
                filled.lacks_key = true;
                // The user has to fill it in. No record has this key.
                return self.record.is_none().then(|| self.own_value(field));
            }
            // The record lies in the default scope.
            None if self.purpose == Purpose::Read
                && !must_be_set(field)
                && self.record.is_some_and(|record| record.takes(field)) =>
            {
                return None;
            }
            None => self.scope(field)?,
        };
        // A reply also names the record's owner, whose other records a write must not touch.
        filled.names_record |= written.is_own && (is_own || self.purpose == Purpose::Read);
        filled.values.push(written.clone());
        Some(written.value)
    }

    fn new_key(&self, field: &FieldDescriptor, siblings: &[FieldDescriptor]) -> Option<Written> {
        // Beside a `task_id`, the server makes the task's name: https://google.aip.dev/133
        let own_id = Name::of("id").of_owner(&Name::of(field.parent_message().name()));
        let request = self.method.input();
        let wrappers = request
            .fields()
            .filter_map(|it| it.kind().as_message().cloned());
        let around = wrappers.filter(|it| it != field.parent_message());
        let mut around = around
            .chain([request.clone()])
            .flat_map(|it| Vec::from_iter(it.fields()));
        let is_made = field.name() == "name"
            && !siblings.iter().any(|it| name(it).is_like(&own_id))
            && around.any(|it| name(&it).is_like(&own_id));
        // In proto2, an id that is set often turns a put into an update.
        let is_assigned = is_integer(field)
            && field.parent_file().syntax() == Syntax::Proto2
            && !is_of_edition(&field.parent_file());
        let is_given = must_be_set(field) || !is_made && !is_assigned;
        is_given.then(|| Written {
            field: field.clone(),
            value: self.own_value(field),
            is_own: true,
        })
    }

    /// A key that no other sample and no other run has.
    fn own_value(&self, field: &FieldDescriptor) -> Value {
        let place = self.records.len();
        match field.kind() {
            Kind::String if !is_key(field) && name(field).is_email() => json!(self.email()),
            Kind::String | Kind::Bytes => text_for(field, &["{{run}}-", self.label].concat()),
            Kind::Int64 | Kind::Uint64 | Kind::Sint64 | Kind::Fixed64 | Kind::Sfixed64 => {
                json!(["{{number}}", &format!("{place:05}")].concat())
            }
            _ => json!(["{{number}}", &(place % 10).to_string()].concat()),
        }
    }

    /// The record of another kind that `field` refers to, and its key.
    pub(super) fn referred(&self, field: &FieldDescriptor) -> Option<(&Record, Value)> {
        let owner = name(field).keyed_record();
        let mut records = self.records.iter();
        let record = records.find(|it| !owner.is_empty() && noun(&it.creator).is_like(&owner))?;
        Some((record, record.value_for(field)?.value))
    }

    /// A value that all samples share, so that they can merge.
    fn scope(&self, field: &FieldDescriptor) -> Option<Written> {
        let value = match self.referred(field) {
            Some((_, key)) => key,
            None if is_integer(field) => return None,
            None => {
                let pattern = path_pattern(self.method, field.name());
                let pattern = pattern.unwrap_or_else(|| "*".into()).replace("**", "*");
                text_for(field, &pattern.replace('*', "{{run}}"))
            }
        };
        Some(Written {
            field: field.clone(),
            value,
            is_own: false,
        })
    }

    /// An address that reaches nobody: <https://www.rfc-editor.org/rfc/rfc2606#section-2>
    pub(super) fn email(&self) -> String {
        let host = match self.purpose {
            Purpose::Update => "@changed.example.invalid",
            _ => "@example.invalid",
        };
        ["{{run}}-", self.label, host].concat()
    }

    /// A value that is no key.
    fn content(&self, field: &FieldDescriptor, filled: &mut Filled) -> Option<Value> {
        let is_update = self.purpose == Purpose::Update;
        let letter = self.label.bytes().next().unwrap_or(b'a');
        let number = 1 + u32::from(letter - b'a') + u32::from(is_update);
        let value = match field.kind() {
            Kind::Message(_) => return None,
            Kind::Bool => return Some(json!(false)),
            // The line gets a todo, since any other value may mean ADMIN.
            Kind::Enum(values) if self.purpose != Purpose::Read => {
                return Some(json!(values.default_value().name()));
            }
            Kind::Enum(values) => return values.values().nth(1).map(|it| json!(it.name())),
            Kind::String | Kind::Bytes => {
                let text = match (self.purpose, self.record) {
                    _ if name(field).is_email() => self.email(),
                    // A search for a record's key should find that record.
                    (Purpose::Read, Some(_)) => ["{{run}}-", self.label].concat(),
                    (Purpose::Read, None) => format!("sample {}", self.label),
                    (Purpose::Update, _) => ["changed {{run}}-", self.label].concat(),
                    _ => ["sample {{run}}-", self.label].concat(),
                };
                text_for(field, &text)
            }
            _ => json!(number),
        };
        if self.address.has(field) {
            filled.values.push(Written {
                field: field.clone(),
                value: value.clone(),
                is_own: false,
            });
        } else {
            filled.content.get_or_insert(field.json_name().to_owned());
        }
        Some(value)
    }
}

/// Sets `field`, unless another member of its oneof is set.
pub(super) fn insert(set: &mut Map<String, Value>, field: &FieldDescriptor, value: Value) {
    let oneof = field.containing_oneof();
    let mut rivals = oneof.iter().flat_map(|oneof| oneof.fields());
    if !rivals.any(|rival| set.contains_key(rival.name())) {
        let value = if field.is_list() {
            json!([value])
        } else {
            value
        };
        set.insert(field.name().to_owned(), value);
    }
}
