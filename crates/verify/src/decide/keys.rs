//! Finds the fields that can serve as keys, from one batch of distinct valid calls and its reply.
//! The checks use them for `reply.match` and `entry_key`.

use std::{
    cmp::Reverse,
    collections::{BTreeMap, BTreeSet},
};

use ferry_draft::Effect;
use ferry_draft::edit::{Key, PolicyFile};
use ferry_policy::{
    compare::in_json,
    is_key_name,
    vocabulary::{
        key_rank, names_attempt, names_holder, names_key_of, names_scope, names_withdrawal,
    },
};
use prost_reflect::{Kind, MessageDescriptor, MethodDescriptor};
use serde_json::{Value, json};

use crate::{
    samples::{
        Sample,
        oddity::leaves,
        relations::{last_step, plain_name},
        run::{as_text, field_at},
        template::Needs,
    },
    trials::{
        baseline::{Baseline, Template},
        trial::{Reply, Trial},
    },
};

/// The most candidate keys that are tried for `reply.match`.
const MAX_MATCHES: usize = 3;

/// Maps the path of a field to its values in the entries, or in the parts.
type Distinct = BTreeMap<String, BTreeSet<String>>;
/// Maps the path of a field to the field numbers along that path.
type Numbers = BTreeMap<String, Vec<u32>>;

/// The key by which the service reads a record that existed before the write, such as the customer
/// of a charge. Writes of that record can affect each other, whatever ids they have themselves.
struct RecordKey {
    /// The names of the key's fields.
    names: BTreeSet<String>,
    /// The path of the entries' field that best distinguishes such records.
    field: String,
}

/// The signs that a field names the record which a write draws on. The greater value is the more
/// likely one.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct DrawnOn {
    /// Whether an earlier sample creates the record.
    is_created: bool,
    /// Whether the field is named like `account_id`.
    is_holder: bool,
}

/// The evidence about which fields of a method are keys.
#[derive(Default)]
pub(crate) struct Keys {
    /// The fields that have a different value in each entry.
    entries: Distinct,
    /// The fields that have a different value in each part.
    parts: Distinct,
    /// The field numbers of `entries`, which decide between keys that are otherwise equally likely.
    entry_numbers: Numbers,
    part_numbers: Numbers,
    /// The names of the request fields that have a placeholder in the first sample.
    renewed: BTreeSet<String>,
    /// The names of the fields by which the samples read records back.
    read_by: BTreeSet<String>,
    /// The names of the request fields in which the first two samples agree, such as a tenant.
    scopes: BTreeSet<String>,
    creates: bool,
    /// The request fields that may name a record whose balance the write changes, by their names.
    /// It is empty if a sample reads the write's records, which is better evidence.
    drawn_on: BTreeMap<String, DrawnOn>,
    /// The record that the write changes, if it existed before the write.
    record: Option<RecordKey>,
    /// For a write that replaces its record: the entry's fields that every read of the first
    /// sample's record accepts. Together they address the record.
    address: BTreeSet<String>,
}

impl Keys {
    /// Collects the evidence from `trial`. `file` has the method's rule, and `batch` is its batch
    /// method.
    pub(crate) fn of(
        baseline: &Baseline<'_>,
        trial: &Trial,
        file: &PolicyFile,
        batch: &MethodDescriptor,
    ) -> Self {
        let Reply::Batch(Ok(reply)) = &trial.reply else {
            return Self::default();
        };
        let written = |key| as_text(&file.get(&baseline.rule.path[1..], key)?);
        let pieces = Vec::from_iter(trial.entries.iter().map(|it| &it.call.piece));
        let request = in_json(
            &baseline.rule.plan.rewritten(&pieces, false),
            &batch.input(),
        );
        let reply = in_json(reply, &batch.output());
        let wrap = written(Key::Wrap).unwrap_or_default();
        let reads = baseline
            .templates
            .iter()
            .flat_map(|template| &template.reads);
        let read_by = Vec::from_iter(reads.flat_map(|read| leaves(&read.request)));
        let first = baseline.templates[0].sample;
        let mut names = BTreeSet::from_iter(read_by.iter().map(|(pointer, _)| plain_name(pointer)));
        // A read may call the key by another name. If no name is common to the write and its reads,
        // find the key by its value, which has a placeholder.
        let mut values = leaves(&first.request);
        let has_namesake = values
            .iter()
            .any(|(pointer, _)| names.contains(&plain_name(pointer)));
        values.retain(|(_, value)| {
            !has_namesake
                && !Needs::of(value).is_empty()
                && read_by.iter().any(|(_, key)| key == value)
        });
        names.extend(values.iter().map(|(pointer, _)| plain_name(pointer)));
        let second = baseline.templates.get(1).map(|it| &it.sample.request);
        let mut scopes = leaves(&first.request);
        scopes.retain(|(pointer, value)| second.and_then(|it| it.pointer(pointer)) == Some(*value));
        let mut address = BTreeSet::new();
        if first.effect == Effect::Store {
            let fields = values_of(&request, written(Key::BatchedField), &wrap).0;
            let reads = &baseline.templates[0].reads;
            address.extend(fields.into_keys().filter(|path| {
                let takes = |read: &&Sample| read.method.input().get_field_by_name(path).is_some();
                !reads.is_empty() && reads.iter().all(takes) && names.contains(&plain_name(path))
            }));
        }
        let entries = distinct(&request, written(Key::BatchedField), &wrap);
        let parts = distinct(&reply, written(Key::SubresponseField), "");
        let all_fields = values_of(&request, written(Key::BatchedField), &wrap).0;
        let to_entry = [written(Key::BatchedField).unwrap_or_default(), wrap].join(".");
        let to_part = written(Key::SubresponseField).unwrap_or_default();
        let mut renewed = leaves(&first.request);
        renewed.retain(|(_, value)| !Needs::of(value).is_empty());
        let mut keys = Self {
            record: None,
            entry_numbers: numbers(&batch.input(), &to_entry, &all_fields),
            part_numbers: numbers(&batch.output(), &to_part, &parts),
            renewed: renewed
                .iter()
                .map(|(pointer, _)| plain_name(pointer))
                .collect(),
            address,
            scopes: scopes
                .iter()
                .map(|(pointer, _)| plain_name(pointer))
                .collect(),
            creates: first.effect == Effect::Create,
            drawn_on: BTreeMap::new(),
            entries,
            parts,
            read_by: names,
        };
        keys.record = keys.record_key(baseline, &all_fields);
        if first.has_quantity() && keys.read_by.is_empty() {
            keys.drawn_on = keys.find_drawn_on(&baseline.templates[0]);
        }
        keys
    }

    /// Guesses which fields of the `template` name the record that its quantity goes to.
    ///
    /// A field without either sign of [`DrawnOn`] counts only if it refers to another record, and
    /// the write looks like a withdrawal. `CreateProduct` only stores its price, so the products of
    /// one seller should share batches.
    fn find_drawn_on(&self, template: &Template<'_>) -> BTreeMap<String, DrawnOn> {
        let fields = leaves(&template.sample.request);
        let is_withdrawal = !self.creates
            || names_withdrawal(template.sample.method.name())
            || fields.iter().any(|(at, _)| names_attempt(last_step(at)));
        let mut found = BTreeMap::new();
        for (pointer, value) in &fields {
            let (name, written) = (plain_name(pointer), last_step(pointer));
            let creates_it = |setup: &&Sample| names_key_of(written, setup.method.name());
            let signs = DrawnOn {
                is_created: !Needs::of(value).replies.is_empty()
                    || template.setups.iter().any(creates_it),
                is_holder: names_holder(written),
            };
            let is_reference = self.scopes.contains(&name) || !self.renewed.contains(&name);
            let counts = signs.is_created || signs.is_holder || is_withdrawal && is_reference;
            if counts && !names_scope(written) {
                found.insert(name, signs);
            }
        }
        found
    }

    /// Finds the key of the changed record among `all_fields` of the entries.
    fn record_key(&self, baseline: &Baseline<'_>, all_fields: &Distinct) -> Option<RecordKey> {
        if let Some(key) = &baseline.existing {
            // Such a record is likely a tenant, whose calls should share batches.
            if key.is_shared && self.creates && !baseline.templates[0].sample.has_quantity() {
                return None;
            }
            let value = as_text(baseline.templates[0].sample.request.pointer(&key.best)?)?;
            // A lift may rename the field, so find it by its value.
            let holders = all_fields
                .iter()
                .filter(|(_, values)| values.contains(&value));
            let field = holders.map(|(path, _)| path).min_by_key(|path| {
                (
                    plain_name(path) != plain_name(&key.best),
                    &self.entry_numbers[*path],
                )
            })?;
            let names = key
                .fields
                .iter()
                .chain([field])
                .map(|path| plain_name(path));
            return Some(RecordKey {
                names: names.collect(),
                field: field.clone(),
            });
        }
        let reads = baseline.reads_of_changed_record();
        let written = leaves(&baseline.templates[0].sample.request);
        let (mut names, mut is_partial) = (BTreeSet::new(), false);
        for (pointer, key) in reads.iter().flat_map(|read| leaves(&read.request)) {
            let name = plain_name(&pointer);
            // The write may call the field by another name, as `user.id` for `user_id`.
            if !written.iter().any(|(own, _)| plain_name(own) == name) {
                let holders = written.iter().filter(|(_, value)| *value == key);
                let holders = Vec::from_iter(holders.map(|(own, _)| plain_name(own)));
                is_partial |= holders.is_empty() && !Needs::of(key).is_empty();
                names.extend(holders);
            }
            names.insert(name);
        }
        let fields = self
            .entries
            .keys()
            .filter(|path| names.contains(&plain_name(path)));
        let field = fields.min_by_key(|path| {
            (
                self.scopes.contains(&plain_name(path)),
                self.rank(path),
                &self.entry_numbers[*path],
            )
        })?;
        // The record's own id may come from a reply. What is left of its key is then only the scope.
        let is_only_scope = is_partial && self.scopes.contains(&plain_name(field));
        (!is_only_scope).then(|| RecordKey {
            field: field.clone(),
            names,
        })
    }

    /// Returns the entries' field that names the record which the write changes, if that record
    /// existed before.
    pub(crate) fn record_field(&self) -> Option<&String> {
        self.record.as_ref().map(|record| &record.field)
    }

    /// Returns whether all writes of one changed record agree in these `fields` of their entries.
    pub(crate) fn is_same_for_record(&self, fields: &[String]) -> bool {
        let Some(record) = &self.record else {
            return true;
        };
        let is_scope = |name: &String| fields.len() > 1 && self.scopes.contains(name);
        fields
            .iter()
            .map(|path| plain_name(path))
            .all(|name| record.names.contains(&name) || is_scope(&name))
    }

    /// Returns candidate values for `reply.match`, the most likely first.
    pub(crate) fn matches(&self) -> Vec<Value> {
        let mut matches = Vec::new();
        for entry in self.ranked() {
            let nearest = self.echo_of(entry);
            matches.extend(nearest.map(|part| json!({"key": {entry: part}})));
        }
        matches.truncate(MAX_MATCHES);
        matches
    }

    /// Returns a value for `reply.match` that matches by position, and checks the positions by a
    /// key. Calls with equal values of that field cannot share a batch, so the field must be one
    /// that identifies records.
    pub(crate) fn in_order(&self) -> Option<Value> {
        let mut keys = self.ranked().into_iter().filter(|path| self.is_key(path));
        keys.find_map(|entry| {
            let part = self.echo_of(entry)?;
            Some(json!({"key": {entry: part}, "in_order": true}))
        })
    }

    /// Returns the field of the parts that repeats the field `entry` of the entries. It must have the
    /// same values. Since samples may give several fields the same value, the names decide next.
    fn echo_of(&self, entry: &str) -> Option<&String> {
        let echoes = self.parts.iter().filter(|(path, values)| {
            **values == self.entries[entry] && !self.is_mispaired(entry, path)
        });
        echoes.map(|(path, _)| path).min_by_key(|path| {
            (
                plain_name(path) != plain_name(entry),
                path.matches('.').count(),
                self.rank(path),
                &self.part_numbers[*path],
            )
        })
    }

    /// Returns whether the parts' field `part` has the values of the entries' field `entry` only by
    /// chance: it is named after another field of the entries, which the samples gave those values too.
    pub(crate) fn is_mispaired(&self, entry: &str, part: &str) -> bool {
        let (own, echoed) = (plain_name(entry), plain_name(part));
        // A `task_id` may well come back as `id`.
        let is_alike = own.ends_with(&echoed) || echoed.ends_with(&own);
        let mut others = self.entries.iter();
        !is_alike
            && others.any(|(other, values)| {
                plain_name(other) == echoed && self.entries.get(entry) == Some(values)
            })
    }

    /// Returns whether the field at `path` identifies records: it is the whole entry, it is named
    /// like a key, or the samples read records by it.
    pub(crate) fn is_key(&self, path: &str) -> bool {
        path == "."
            || self.record_field().is_some_and(|field| field == path)
            || is_key_name(last_step(path))
            || self.read_by.contains(&plain_name(path))
    }

    /// Returns whether the field at `path` may be one of several in a write's key. Each further
    /// field lets more calls share a batch, such as two orders of one account. So this requires
    /// that the samples read records by the field, and that the records have no id.
    pub(crate) fn may_widen_key(&self, path: &str) -> bool {
        let has_id = self
            .entry_key()
            .is_some_and(|key| is_key_name(last_step(key)));
        !has_id && self.read_by.contains(&plain_name(path))
    }

    /// Returns the best field for `entry_key`: that of the changed record, or else preferably one that
    /// is not a scope. One field of a composite key is safe: it only keeps more calls apart.
    pub(crate) fn entry_key(&self) -> Option<&String> {
        let is_usable = |path: &&String| self.is_key(path) && !self.is_assigned(path);
        self.record_field()
            .or_else(|| self.ranked().into_iter().find(is_usable))
    }

    /// Returns the fields to write under `entry_key`. A field that is not named
    /// like a key may be as coarse as a topic, and would keep most calls apart. So the rest of the
    /// record's `address` is added to it.
    pub(crate) fn whole_key(&self) -> Option<Vec<String>> {
        let key = self.entry_key()?;
        if is_key_name(last_step(key)) || !self.address.contains(key) {
            return Some(vec![key.clone()]);
        }
        Some(Vec::from_iter(self.address.iter().cloned()))
    }

    /// Returns the fields that differed in all entries of the trial, except those that the server
    /// assigns.
    pub(crate) fn distinguishing(&self) -> impl Iterator<Item = &String> {
        self.entries.keys().filter(|path| !self.is_assigned(path))
    }

    /// Returns whether the server replaces this field of an entry when it creates the record. Real
    /// clients then leave the field empty, and would all have the same key.
    fn is_assigned(&self, path: &str) -> bool {
        let has_sent = |value: &String| self.entries[path].iter().any(|sent| value.contains(sent));
        let namesake = self
            .parts
            .iter()
            .find(|(part, _)| last_step(part) == last_step(path));
        self.creates && namesake.is_some_and(|(_, values)| !values.iter().any(has_sent))
    }

    /// Returns the paths of the entries' distinct fields, the most likely key first. Scopes come last:
    /// a match by the tenant would keep all calls of one tenant apart. But if the write may draw on a
    /// record that no read shows, that record's key comes before other fields of the same `rank`.
    fn ranked(&self) -> Vec<&String> {
        let mut paths = Vec::from_iter(self.entries.keys());
        paths.sort_by_key(|path| {
            let name = plain_name(path);
            let (is_shared, is_fixed) =
                (self.scopes.contains(&name), !self.renewed.contains(&name));
            let drawn_on = self.drawn_on.get(&name);
            (
                is_shared && drawn_on.is_none(),
                self.rank(path),
                Reverse(drawn_on),
                is_shared,
                is_fixed,
                &self.entry_numbers[*path],
            )
        });
        paths
    }

    /// Ranks the field at `path` as a key, by its use and its name. Lower is more likely.
    fn rank(&self, path: &str) -> (bool, bool, usize) {
        let name = last_step(path);
        let is_read_by = self.read_by.contains(&plain_name(path));
        (!is_read_by, !is_key_name(name), key_rank(name))
    }
}

/// Returns the field numbers of these `fields`, whose paths start at the dotted path `below` in
/// `message`.
fn numbers(message: &MessageDescriptor, below: &str, fields: &Distinct) -> Numbers {
    let along = |path: &String| {
        let steps = below
            .split('.')
            .chain(path.split('.'))
            .filter(|step| !step.is_empty());
        let found = steps.scan(Kind::Message(message.clone()), |kind, step| {
            let field = kind.as_message()?.get_field_by_name(step)?;
            *kind = field.kind();
            Some(field.number())
        });
        (path.clone(), found.collect())
    };
    fields.keys().map(along).collect()
}

/// Returns the fields that have a different value in each element of `list` in `message`. Paths
/// start below each element's field `wrap`.
fn distinct(message: &Value, list: Option<String>, wrap: &str) -> Distinct {
    let (mut fields, elements) = values_of(message, list, wrap);
    fields.retain(|_, values| values.len() == elements);
    fields
}

/// Returns the values of the fields below `wrap` in the elements of `list` in `message`, and the
/// number of elements.
fn values_of(message: &Value, list: Option<String>, wrap: &str) -> (Distinct, usize) {
    let list = list.and_then(|path| field_at(message, &path)?.as_array());
    let elements = list.map_or(&[][..], Vec::as_slice);
    let mut fields = Distinct::new();
    for element in elements
        .iter()
        .filter_map(|element| field_at(element, wrap))
    {
        for (pointer, value) in leaves(element) {
            // Skip a field inside a list, which has several values for each element.
            if pointer.split('/').all(|step| step != "0") {
                let path = pointer.trim_start_matches('/').replace('/', ".");
                let path = if path.is_empty() { ".".into() } else { path };
                fields.entry(path).or_default().extend(as_text(value));
            }
        }
    }
    (fields, elements.len())
}
