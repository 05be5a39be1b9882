//! Fills the request of one drafted sample. It sets the keys, the scope, the required fields, and
//! one *content* value by which records differ. All other fields stay unset.

use std::collections::BTreeSet;

use ferry_policy::{Method, is_of_edition};
use ferry_wire::{FieldState, Require};
use prost_reflect::{
    Cardinality, FieldDescriptor, Kind, MessageDescriptor, MethodDescriptor, Syntax,
};
use serde_json::{Map, Value, json};

use super::{
    address::Address,
    record::{Record, Written, is_same_field},
    relatives,
};
use crate::infer::{
    effect::{Effect, noun},
    fields::{holds_uuid, is_call_id, is_optional, is_required, name, path_pattern, two_levels},
};
use crate::vocabulary::{Name, names_attempt};

/// The number of message levels of a request that are filled.
pub(super) const DEPTH: usize = 4;
/// The most scopes of one request whose values later creates reuse.
const MAX_SCOPES: usize = 8;

/// The operation that a sample performs on its record.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Purpose {
    Create,
    Read,
    Update,
    Delete,
}

/// The inputs from which a sample's request is filled.
pub(super) struct Request<'a> {
    pub(super) method: &'a MethodDescriptor,
    pub(super) rule: Option<&'a Method>,
    /// The message type to fill: the method's request, or its legacy form.
    pub(super) form: MessageDescriptor,
    /// The list of entries in `form`, if that is a legacy form. The sample leaves it empty.
    pub(super) list_form: Option<FieldDescriptor>,
    /// The address of the record that the request creates. It is empty for other purposes.
    pub(super) address: Address<'a>,
    pub(super) purpose: Purpose,
    /// A label, such as `a`, that makes this sample's values differ from those of other records.
    pub(super) label: &'a str,
    /// The existing record that the sample acts on. `None` for a create, or if no method creates
    /// one.
    pub(super) record: Option<&'a Record>,
    pub(super) records: &'a [Record],
}

/// A filled request, and the facts about it that decide its `todo` notes.
#[derive(Default)]
pub(super) struct Filled {
    pub(super) request: Value,
    /// Further values in the shape of the request, from `optional.rs`.
    pub(super) optional: Option<Value>,
    /// The keys and scopes that the request sets.
    pub(super) values: Vec<Written>,
    /// The labels of the records that the request refers to.
    pub(super) uses: BTreeSet<String>,
    /// Whether the request has a key of the record that it acts on.
    pub(super) names_record: bool,
    /// Whether the request has a key field, but no key of a known record.
    pub(super) lacks_key: bool,
    /// The JSON name of the field that has the content value.
    content: Option<String>,
    /// The values that were invented for the request, with their fields.
    pub(super) invented: Vec<(FieldDescriptor, Value)>,
}

impl Filled {
    /// Returns the first of `variant(0)`, `variant(1)`, … that no other field of the request has.
    /// If two fields had the same value, `verify` could not tell which of them a reply repeats.
    /// `kind` is the kind of record, whose fields may have several spellings.
    pub(super) fn invent(
        &mut self,
        kind: &Name,
        field: &FieldDescriptor,
        variant: impl Fn(usize) -> Value,
    ) -> Value {
        let is_free = |value: &Value| {
            let mut others = self.invented.iter();
            others.all(|(other, taken)| taken != value || is_same_field(kind, field, other))
        };
        let value = (0..=self.invented.len())
            .map(&variant)
            .find(is_free)
            .unwrap_or_else(|| variant(0));
        self.invented.push((field.clone(), value.clone()));
        value
    }
}

/// Returns `word` for `variant` 0, and otherwise `word` with a suffix: `a`, `a-x2`, `a-x3`,  …
pub(super) fn numbered(word: &str, variant: usize) -> String {
    if variant == 0 {
        word.to_owned()
    } else {
        format!("{word}-x{}", variant + 1)
    }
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

/// Returns `text` as a value for the string or bytes `field`. For bytes or a UUID, that is a
/// placeholder which `verify` expands.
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
        // Every value that refers to a record has a placeholder, so a request without one does not
        // use the record.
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
        // Use a request id as the key only if the message has no other key and no list.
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
        // Skip numbers such as a role: 1 may mean ADMIN, as an enum's first value may.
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

    /// Returns the field number in an entry to which this `field` of a legacy form is lifted.
    fn lifted_to(&self, field: &FieldDescriptor) -> Option<u32> {
        let rule = self.rule?;
        if rule.path != rule.target || *field.parent_message() != self.form {
            return None;
        }
        let mut fields = rule.plan.lift()?.fields.iter();
        Some(fields.find(|lifted| lifted.from == field.number())?.to)
    }

    /// Returns whether the rule's `require` demands a value in this `field` of a legacy form.
    fn rule_requires(&self, field: &FieldDescriptor) -> bool {
        if self
            .rule
            .is_some_and(|rule| rule.plan.shape().lifts_element)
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

    /// Returns whether `field` holds a part of the record's key or scope, whatever its name.
    fn locates(&self, field: &FieldDescriptor) -> bool {
        if let Some(record) = self.record {
            return record.written(field).is_some();
        }
        // Only shared fields in front of the key are scopes. A shared text after the key is more
        // likely an option, such as a locale.
        let parts = self.address.parts();
        let mut scopes = parts.take_while(|slot| self.address.is_shared(slot));
        !self.address.is_partial && scopes.any(|slot| slot.field == *field && slot.is_text())
            || self.is_implied_key(field)
    }

    /// Returns whether `field` serves as the record's key although it is not named like one, as the
    /// `client_id` of a session does.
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

    /// Returns whether `field` controls the call or points outside its record, as an etag or a
    /// callback URL does.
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

    /// Returns the one list among `fields` that gets an element. That list must not be sent empty,
    /// since an empty list may mean "all".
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

    /// Returns whether `field` is the key of this method's kind of record, and not the key of an
    /// owner.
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

    /// Returns the value for `field`, which is a key or a scope, and records it in `filled`.
    fn key(
        &self,
        field: &FieldDescriptor,
        siblings: &[FieldDescriptor],
        filled: &mut Filled,
    ) -> Option<Value> {
        let is_own = self.is_own_key(field);
        // An update must repeat the create's value, which may be part of the record's key.
        let is_of_record = self.purpose == Purpose::Update
            && self.record.is_some_and(|it| it.written(field).is_some());
        let needs_own_id = !is_own && !is_of_record && self.names_write(field);
        let written = match (self.purpose, self.record) {
            (Purpose::Create, _) if is_own => self.new_key(field, siblings, filled),
            // Two writes with the same id of their own would be one write and its retry.
            (Purpose::Create | Purpose::Update, _) if needs_own_id => Some(Written {
                field: field.clone(),
                value: self.own_value(field, filled),
                is_own: false,
            }),
            (Purpose::Create, _) => self.new_scope(field, filled),
            (_, Some(record)) => record.value_for(field),
            (_, None) => None,
        };
        let written = match written {
            Some(written) => written,
            None if self.purpose == Purpose::Create => return None,
            None if is_own || field.is_list() => {
                filled.lacks_key = true;
                // If no sample creates the record, use a key that no record has. The user must
                // replace it.
                return self.record.is_none().then(|| self.own_value(field, filled));
            }
            // The create left this scope unset, so the record is in the default scope.
            None if self.purpose == Purpose::Read
                && !must_be_set(field)
                && self.record.is_some_and(|record| record.takes(field)) =>
            {
                return None;
            }
            None => self.scope(field, self.earlier_variant(field).unwrap_or(0))?,
        };
        // The create's reply may also name the record's owner. That key does not count for a write,
        // which must not touch the owner's other records.
        filled.names_record |= written.is_own && (is_own || self.purpose == Purpose::Read);
        filled.values.push(written.clone());
        Some(written.value)
    }

    /// Returns whether `field` identifies the write itself, as `transaction_id` does, or the `charge_id` of
    /// a `Charge`.
    fn names_write(&self, field: &FieldDescriptor) -> bool {
        let subject = field.name().strip_suffix("_id");
        let is_namesake =
            subject.is_some_and(|word| Name::of(self.method.name()).begins_with(&[word]));
        (is_namesake || names_attempt(field.name()))
            && self.referred(field).is_none()
            && !self.is_shared(field)
    }

    /// Returns a new key for a create, or `None` if the server should assign the key.
    fn new_key(
        &self,
        field: &FieldDescriptor,
        siblings: &[FieldDescriptor],
        filled: &mut Filled,
    ) -> Option<Written> {
        // If the request has a `task_id`, the server derives the task's `name`:
        // https://google.aip.dev/133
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
        // In proto2 services, setting an id often turns a put into an update.
        let is_assigned = is_integer(field)
            && field.parent_file().syntax() == Syntax::Proto2
            && !is_of_edition(&field.parent_file());
        let is_given = must_be_set(field) || !is_made && !is_assigned;
        is_given.then(|| Written {
            field: field.clone(),
            value: self.own_value(field, filled),
            is_own: true,
        })
    }

    /// Returns a key that is unique to this record and this run. A 32-bit key has room for only one
    /// digit of the record's index, and so repeats every ten records.
    fn own_value(&self, field: &FieldDescriptor, filled: &mut Filled) -> Value {
        let place = self.records.len();
        filled.invent(&noun(self.method), field, |variant| match field.kind() {
            Kind::String if !is_key(field) && name(field).is_email() => json!(self.email()),
            Kind::String | Kind::Bytes => text_for(
                field,
                &["{{run}}-", &numbered(self.label, variant)].concat(),
            ),
            Kind::Int64 | Kind::Uint64 | Kind::Sint64 | Kind::Fixed64 | Kind::Sfixed64 => {
                json!(["{{number}}", &format!("{}{place:04}", variant % 10)].concat())
            }
            _ => json!(["{{number}}", &((place + 5 * variant) % 10).to_string()].concat()),
        })
    }

    /// Returns the record whose kind `field` names, such as a project for `project_id`, with its
    /// key.
    pub(super) fn referred(&self, field: &FieldDescriptor) -> Option<(&Record, Value)> {
        let owner = name(field).keyed_record();
        let mut records = self.records.iter();
        let record = records.find(|it| !owner.is_empty() && noun(&it.creator).is_like(&owner))?;
        Some((record, record.value_for(field)?.value))
    }

    /// Returns the value for a scope of a create. It is that of an earlier record's field of the same
    /// name, so that the records lie in one scope, or else one that the request does not have yet.
    fn new_scope(&self, field: &FieldDescriptor, filled: &mut Filled) -> Option<Written> {
        let mut scope = self.scope(field, 0)?;
        if self.referred(field).is_none() {
            let variants = |variant| {
                self.scope(field, variant)
                    .map_or(Value::Null, |scope| scope.value)
            };
            // A read gives the first variant to a scope whose name it does not find in the create.
            let reused = self.earlier_variant(field);
            let reused = reused.or(self.may_be_renamed_by_read(field).then_some(0));
            scope.value = filled.invent(&noun(self.method), field, |variant| {
                variants(reused.unwrap_or(variant))
            });
        }
        Some(scope)
    }

    /// Returns whether a read of this create's records may call its `scope` by another word, such as
    /// `org_id` for `organization_id`. That read has no field of this name, but has a key or a scope
    /// that the create lacks.
    fn may_be_renamed_by_read(&self, scope: &FieldDescriptor) -> bool {
        let kind = noun(self.method);
        let fields = |method: &MethodDescriptor| two_levels(&Kind::Message(method.input()));
        let has = |method: &MethodDescriptor, field: &FieldDescriptor| {
            fields(method).iter().any(|own| {
                is_same_field(&kind, own, field)
                    || name(own).referent().is_like(&name(field).referent())
            })
        };
        let is_unmatched = |field: &FieldDescriptor| {
            (is_key(field) || is_scope(field)) && !has(self.method, field)
        };
        relatives(self.method, &kind).iter().any(|read| {
            Effect::of(read) == Effect::Read
                && !has(read, scope)
                && fields(read).iter().any(is_unmatched)
        })
    }

    /// Returns the variant that an earlier create gave to the scope `field`, also under another
    /// spelling, such as `project_id` for `project`.
    fn earlier_variant(&self, field: &FieldDescriptor) -> Option<usize> {
        let kind = name(field).referent();
        let mut earlier = self.records.iter().flat_map(|record| &record.values);
        let known = earlier.find(|it| !it.is_own && name(&it.field).referent().is_like(&kind))?;
        (0..MAX_SCOPES).find(|variant| {
            self.scope(&known.field, *variant)
                .is_some_and(|scope| scope.value == known.value)
        })
    }

    /// Returns this `variant` of the value for a scope. All samples get the same value, so that they
    /// can merge.
    fn scope(&self, field: &FieldDescriptor, variant: usize) -> Option<Written> {
        let value = match self.referred(field) {
            Some((_, key)) => key,
            None if is_integer(field) => return None,
            None => {
                let pattern = path_pattern(self.method, field.name());
                let pattern = pattern.unwrap_or_else(|| "*".into()).replace("**", "*");
                // Many servers allow no hyphen in the name of a table or a dataset.
                let word = numbered("{{run}}", variant).replace('-', "");
                text_for(field, &pattern.replace('*', &word))
            }
        };
        Some(Written {
            field: field.clone(),
            value,
            is_own: false,
        })
    }

    /// Returns an email address that reaches nobody:
    /// <https://www.rfc-editor.org/rfc/rfc2606#section-2>
    pub(super) fn email(&self) -> String {
        let host = match self.purpose {
            Purpose::Update => "@changed.example.invalid",
            _ => "@example.invalid",
        };
        ["{{run}}-", self.label, host].concat()
    }

    /// Returns a value for a `field` that is not a key, and records it in `filled`.
    fn content(&self, field: &FieldDescriptor, filled: &mut Filled) -> Option<Value> {
        let is_update = self.purpose == Purpose::Update;
        let letter = self.label.bytes().next().unwrap_or(b'a');
        let number = 1 + u32::from(letter - b'a') + u32::from(is_update);
        let value = match field.kind() {
            Kind::Message(_) => return None,
            Kind::Bool => return Some(json!(false)),
            // Use the default, since any other value may mean ADMIN. The line gets a `todo` note.
            Kind::Enum(values) if self.purpose != Purpose::Read => {
                return Some(json!(values.default_value().name()));
            }
            Kind::Enum(values) => return values.values().nth(1).map(|it| json!(it.name())),
            Kind::String | Kind::Bytes => {
                filled.invent(&noun(self.method), field, |variant| {
                    let text = match (self.purpose, self.record) {
                        _ if name(field).is_email() => self.email(),
                        // Search for the record's key, which should find that record.
                        (Purpose::Read, Some(_)) => ["{{run}}-", self.label].concat(),
                        (Purpose::Read, None) => format!("sample {}", self.label),
                        (Purpose::Update, _) => {
                            [&numbered("changed", variant), " {{run}}-", self.label].concat()
                        }
                        _ => [&numbered("sample", variant), " {{run}}-", self.label].concat(),
                    };
                    text_for(field, &text)
                })
            }
            _ if self.purpose == Purpose::Read => json!(number),
            _ => filled.invent(&noun(self.method), field, |variant| {
                json!(number as usize + variant)
            }),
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

/// Sets `field` in `set`, unless another member of its oneof is set. For a list, `value` becomes
/// the only element.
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
