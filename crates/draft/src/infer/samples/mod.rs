//! Drafts the samples that `ferry init` writes for `ferry verify`. This file decides which calls
//! there are and in what order, and `request.rs` fills each request.
//!
//! A drafted write names only records that an earlier sample has created, or keys that are new in
//! each run. Any other write gets a `todo` note, and is left for the user to complete.

mod address;
mod existing;
mod optional;
mod record;
pub(crate) mod recorded;
mod request;
mod todo;

use ferry_policy::{Descriptors, Method, Policy};
use prost_reflect::{FieldDescriptor, MessageDescriptor, MethodDescriptor};
use serde_json::{Value, json};

pub use self::existing::{ReadKey, gets_record, read_keys};
use self::{
    address::{Address, Slot},
    record::Record,
    request::{Filled, Purpose, Request},
    todo::Todo,
};
use super::{
    DraftedRule, Drafts,
    effect::{Effect, noun},
    fields::{selector, two_levels},
};
use crate::vocabulary::{Name, Verb};

/// The number of samples per method. A shared batch needs at least two calls, and `verify` derives
/// more from them.
const SAMPLES_PER_METHOD: usize = 2;

impl Drafts {
    /// Drafts samples for the methods of `policy`, one JSON object per line. The samples of
    /// doubtful writes and of unpaired methods get a `todo` note.
    pub fn samples(&self, policy: &Policy, descriptors: &Descriptors) -> String {
        // Hold samples back only for doubts that `verify` cannot settle. A guessed `lift`, for
        // example, needs the samples to be tested.
        let held_back = self.rules.iter().filter(|rule| rule.needs_owner());
        let doubtful = held_back.filter_map(|rule| Some((rule.selector.clone(), rule.doubts()?)));
        let doubtful = Vec::from_iter(doubtful);
        // A sample needs its record's key, which a drafted rule has only among its guesses.
        let rules = policy.methods.iter().map(|rule| {
            let mut drafted = self.rules.iter().map(|drafted| &drafted.as_guessed);
            drafted.find(|it| it.path == rule.path).unwrap_or(rule)
        });
        let described = |rule| Some((described(rule, descriptors)?, rule));
        let drafter = Drafter {
            listed: rules.filter_map(described).collect(),
            descriptors,
            doubtful: &doubtful,
            records: Vec::new(),
            lines: Vec::new(),
        };
        draft(drafter, &self.unpaired)
    }
}

/// Drafts the samples of the listed methods, and then those of the `unpaired` rules.
fn draft(mut drafter: Drafter<'_>, unpaired: &[DraftedRule]) -> String {
    let mut methods: Vec<_> = drafter.listed.iter().map(|it| it.0.clone()).collect();
    methods.sort_by_key(|method| drafter.stage(method));
    for method in &methods {
        drafter.draft(method);
    }
    for method in &methods {
        drafter.draft_delete_for(method);
    }
    let listed = drafter.lines.len();
    for rule in unpaired {
        if let Ok(method) = drafter.descriptors.method(rule.selector()) {
            drafter.draft(&method);
        }
    }
    for line in &mut drafter.lines[listed..] {
        line.todos.push(Todo::Unpaired);
    }
    todo::settle(&mut drafter.lines);
    drafter.text()
}

fn described(rule: &Method, descriptors: &Descriptors) -> Option<MethodDescriptor> {
    descriptors.method(&rule.path[1..]).ok()
}

/// Returns the message type of the legacy form, if `rule` has a `lift` and sends its batches to the
/// callers' own method.
fn legacy_form(rule: &Method, descriptors: &Descriptors) -> Option<MessageDescriptor> {
    let lift = rule.plan.lift().filter(|_| rule.path == rule.target)?;
    descriptors.message(&lift.from, "").ok()
}

/// The position of a sample in the file. Samples are sorted by stage.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Stage {
    Create,
    Read,
    Update,
    Delete,
}

/// One drafted sample, which becomes one line of the file.
struct Line {
    stage: Stage,
    method: MethodDescriptor,
    name: Option<String>,
    /// Whether the sample is needed for its own sake: it tests a method whose rule does more than
    /// merge equal calls, or it is a delete from `draft_delete_for`.
    is_needed: bool,
    todos: Vec<Todo>,
    filled: Filled,
}

struct Drafter<'a> {
    listed: Vec<(MethodDescriptor, &'a Method)>,
    descriptors: &'a Descriptors,
    /// Selectors, each with the doubts about its method.
    doubtful: &'a [(String, String)],
    records: Vec<Record>,
    lines: Vec<Line>,
}

impl<'a> Drafter<'a> {
    fn rule(&self, method: &MethodDescriptor) -> Option<&'a Method> {
        let listed = self.listed.iter().find(|(own, _)| own == method);
        listed.map(|(_, rule)| *rule)
    }

    fn legacy_form(&self, method: &MethodDescriptor) -> Option<MessageDescriptor> {
        legacy_form(self.rule(method)?, self.descriptors)
    }

    /// Returns the message type for the samples of `method`. That is the legacy form if there is
    /// one, since `verify` derives the list form from it.
    fn form(&self, method: &MethodDescriptor) -> MessageDescriptor {
        self.legacy_form(method).unwrap_or_else(|| method.input())
    }

    fn stage(&self, method: &MethodDescriptor) -> Stage {
        if self.rule(method).is_some_and(|it| it.plan.shape().read) {
            return Stage::Read;
        }
        match Effect::of(method) {
            Effect::Read => Stage::Read,
            Effect::Create | Effect::Store => Stage::Create,
            Effect::Update => Stage::Update,
            Effect::Delete => Stage::Delete,
            Effect::Unknown if creator(method, &noun(method)).is_some() => Stage::Update,
            Effect::Unknown => Stage::Create,
        }
    }

    fn draft(&mut self, method: &MethodDescriptor) {
        let stage = self.stage(method);
        if stage == Stage::Create {
            while self.made_by(method).len() < SAMPLES_PER_METHOD {
                self.create(method);
            }
            return;
        }
        let purpose = match stage {
            Stage::Read => Purpose::Read,
            Stage::Update => Purpose::Update,
            _ => Purpose::Delete,
        };
        let places = self.records_for(method, purpose);
        let merges_equal = self
            .rule(method)
            .is_some_and(|it| it.plan.shape().merges_equal);
        for number in 0..SAMPLES_PER_METHOD {
            // If the rule merges only equal calls, both samples must name the same record.
            let own = if merges_equal { 0 } else { number };
            let place = places.get(own).copied();
            let filled = self.fill(method, purpose, &label(place.unwrap_or(own)), place);
            let needs_record = purpose != Purpose::Read || filled.lacks_key;
            let mut line = self.line(stage, method, filled);
            if needs_record && !line.filled.names_record {
                line.todos.push(Todo::NoCreate);
            }
            let wanted = if merges_equal { number + 1 } else { 1 };
            let is_same =
                |it: &&Line| it.method == line.method && it.filled.request == line.filled.request;
            if self.lines.iter().filter(is_same).count() < wanted {
                self.lines.push(line);
            }
        }
    }

    /// Drafts a delete for the records of `read`, if its calls go to a twin and no sample deletes
    /// them yet. The twin may still return deleted records, which only a delete can reveal.
    fn draft_delete_for(&mut self, read: &MethodDescriptor) {
        let is_paired = self
            .rule(read)
            .is_some_and(|rule| rule.plan.shape().read && rule.path != rule.target);
        let is_finished = self
            .lines
            .iter()
            .any(|line| line.method == *read && line.todos.is_empty());
        let kind = noun(read);
        let mut deletes = relatives(read, &kind);
        deletes.retain(|other| {
            Name::of(other.name()).has_verb(Verb::Delete) && noun(other).is_like(&kind)
        });
        let is_drafted = self.lines.iter().any(|line| deletes.contains(&line.method));
        if let Some(delete) = deletes.first()
            && is_paired
            && is_finished
            && !is_drafted
        {
            let earlier = self.lines.len();
            self.draft(delete);
            for line in &mut self.lines[earlier..] {
                line.is_needed = true;
            }
        }
    }

    /// Builds an unnamed line. A write gets the `todo` notes for its method's doubts and for its
    /// enums.
    fn line(&self, stage: Stage, method: &MethodDescriptor, filled: Filled) -> Line {
        let mut todos = Vec::new();
        if stage != Stage::Read {
            let own = selector(method);
            let doubted = self.doubtful.iter().find(|(doubted, _)| *doubted == own);
            todos.extend(doubted.map(|(_, doubts)| Todo::Doubted(doubts.clone())));
            todos.extend(todo::choices(&self.form(method), &filled.request));
        }
        Line {
            stage,
            method: method.clone(),
            name: None,
            is_needed: self
                .rule(method)
                .is_some_and(|rule| !rule.plan.shape().merges_equal),
            todos,
            filled,
        }
    }

    fn fill(
        &self,
        method: &MethodDescriptor,
        purpose: Purpose,
        label: &str,
        record: Option<usize>,
    ) -> Filled {
        let rule = self.rule(method);
        let form = self.form(method);
        let list_form = self
            .legacy_form(method)
            .and_then(|legacy| legacy.get_field_by_name(rule?.plan.batched_name()));
        let skips = |_: &str, field: &FieldDescriptor| {
            purpose != Purpose::Create || Some(field) == list_form.as_ref()
        };
        let request = Request {
            method,
            rule,
            address: Address::of(method, rule, Slot::all(&form, &skips)),
            form,
            list_form,
            purpose,
            label,
            record: record.map(|place| &self.records[place]),
            records: &self.records,
        };
        let mut filled = request.fill();
        // The first sample stays minimal, since a batch method may also treat unset fields differently.
        let is_second = self
            .lines
            .iter()
            .filter(|line| line.method == *method)
            .count()
            == 1;
        if is_second && matches!(purpose, Purpose::Create | Purpose::Update) {
            optional::add(&request, &mut filled);
        }
        filled
    }

    /// Returns the indices in `records` of the records that `method` creates.
    fn made_by(&self, method: &MethodDescriptor) -> Vec<usize> {
        let places = 0..self.records.len();
        places
            .filter(|place| self.records[*place].creator == *method)
            .collect()
    }

    /// Returns the indices of the records on which the samples of `method` act, and drafts creates
    /// for any that are missing. No two methods delete the same record.
    fn records_for(&mut self, method: &MethodDescriptor, purpose: Purpose) -> Vec<usize> {
        let Some(creator) = creator(method, &noun(method)).or_else(|| setter(method)) else {
            return Vec::new();
        };
        let mut places = self.made_by(&creator);
        places.retain(|place| !self.records[*place].is_deleted);
        while places.len() < SAMPLES_PER_METHOD {
            places.push(self.create(&creator));
        }
        places.truncate(SAMPLES_PER_METHOD);
        // Give the minimal update the record with optional values. That reveals a batch method
        // which clears the fields that an update leaves out.
        if purpose == Purpose::Update {
            places.reverse();
        }
        if purpose == Purpose::Delete {
            for place in &places {
                self.records[*place].is_deleted = true;
            }
        }
        places
    }

    /// Adds a sample that creates a record, after the samples that create the records it refers to.
    /// Returns the record's index.
    fn create(&mut self, method: &MethodDescriptor) -> usize {
        for field in two_levels(&prost_reflect::Kind::Message(method.input())) {
            let owner = Name::of(field.name()).referent();
            let maker = creator(method, &owner).filter(|maker| {
                let is_other = !noun(maker).is_like(&noun(method));
                is_other && request::is_key(&field) && noun(maker).is_like(&owner)
            });
            if let Some(maker) = maker.filter(|maker| self.made_by(maker).is_empty()) {
                self.add_record(&maker);
            }
        }
        self.add_record(method)
    }

    /// Adds a sample that creates a record and, if possible, one that reads it back. Returns the
    /// record's index.
    fn add_record(&mut self, method: &MethodDescriptor) -> usize {
        let place = self.records.len();
        let label = label(place);
        let filled = self.fill(method, Purpose::Create, &label, None);
        let only_adds = Effect::of(method) == Effect::Create || Name::of(method.name()).only_adds();
        let mut line = self.line(Stage::Create, method, filled);
        line.name = Some(label.clone());
        // A field called `name` need not be the key, so also check that the sample sets a field by
        // which the record is read.
        let read_by = optional::read_by(method);
        let mut fields = Vec::from_iter(two_levels(&prost_reflect::Kind::Message(method.input())));
        for list in method.input().fields().filter(|field| field.is_list()) {
            fields.extend(two_levels(&list.kind()));
        }
        fields.retain(|field| !Name::of(field.name()).is_scope_of_sample());
        let keys = Vec::from_iter(
            fields
                .iter()
                .filter(|field| read_by.iter().any(|name| name == field.name())),
        );
        let is_set = |field: &&FieldDescriptor| {
            let mut values = line.filled.values.iter();
            request::is_key(field)
                || values.any(|written| written.is_own && written.field.name() == field.name())
        };
        let is_key_unset = !keys.is_empty() && !keys.iter().any(is_set);
        if !only_adds && (!line.filled.names_record || is_key_unset) {
            line.todos.push(Todo::NoKey);
        }
        self.records.push(Record {
            label: label.clone(),
            creator: method.clone(),
            values: line.filled.values.clone(),
            is_deleted: false,
        });
        self.lines.push(line);
        let read = readers(method).into_iter().find_map(|reader| {
            let filled = self.fill(&reader, Purpose::Read, &label, Some(place));
            (filled.names_record && !filled.lacks_key)
                .then(|| self.line(Stage::Read, &reader, filled))
        });
        self.lines.extend(read);
        place
    }

    fn text(&self) -> String {
        let first_of = |line: &Line| self.lines.iter().position(|it| it.method == line.method);
        let mut lines: Vec<_> = self.lines.iter().collect();
        lines.sort_by_key(|line| (line.stage, first_of(line)));
        let service = lines.first().map(|line| line.method.parent_service());
        let has_one_service = lines
            .iter()
            .all(|line| Some(line.method.parent_service()) == service)
            && self
                .listed
                .iter()
                .all(|(method, _)| Some(method.parent_service()) == service);
        let mut text = String::new();
        for line in lines {
            let method = match has_one_service {
                true => line.method.name().to_owned(),
                false => selector(&line.method),
            };
            text += &format!(r#"{{"method": {}"#, json!(method));
            if let Some(name) = &line.name {
                text += &format!(r#", "name": {}"#, json!(name));
            }
            if !line.todos.is_empty() {
                text += &format!(r#", "todo": {}"#, json!(todo::note(&line.todos)));
            }
            text += &format!(r#", "request": {}"#, spaced(&line.filled.request));
            if let Some(optional) = &line.filled.optional {
                text += &format!(r#", "optional": {}"#, spaced(optional));
            }
            text += "}\n";
        }
        text
    }
}

/// Returns the label of the record with this index: a, b, …, z, a2, b2, …
fn label(place: usize) -> String {
    let letter = ('a'..='z').nth(place % 26).unwrap_or('a');
    match place / 26 {
        0 => letter.to_string(),
        round => format!("{letter}{}", round + 1),
    }
}

/// Formats `value` as JSON on one line, with a space after each colon and comma.
fn spaced(value: &Value) -> String {
    match value {
        Value::Object(fields) => {
            let fields = fields.iter();
            let fields = fields.map(|(name, value)| format!("{}: {}", json!(name), spaced(value)));
            format!("{{{}}}", Vec::from_iter(fields).join(", "))
        }
        Value::Array(all) => format!("[{}]", Vec::from_iter(all.iter().map(spaced)).join(", ")),
        _ => value.to_string(),
    }
}

/// Returns the other unary methods in the service of `method` that may act on records of this
/// `kind`. Methods that name the kind come first, and single methods precede batch methods.
fn relatives(method: &MethodDescriptor, kind: &Name) -> Vec<MethodDescriptor> {
    let service = method.parent_service();
    let mut all: Vec<_> = service.methods().collect();
    all.retain(|other| {
        let is_unary = !other.is_client_streaming() && !other.is_server_streaming();
        let own = noun(other);
        is_unary && other != method && (own.is_like(kind) || own.is_empty() || kind.is_empty())
    });
    all.sort_by_key(|other| {
        let is_batch = Name::of(other.name()).has_batch_word();
        (!noun(other).is_like(kind), is_batch, other.name().len())
    });
    all
}

/// Returns another method in the service of `method` that creates or stores records of this `kind`.
fn creator(method: &MethodDescriptor, kind: &Name) -> Option<MethodDescriptor> {
    let mut all = relatives(method, kind);
    // A plain `Set` and its `Get` act on other records than methods with a noun, such as
    // `CreateUser`.
    let is_plain = |other: &MethodDescriptor| noun(other).is_empty();
    let is_plain_set =
        |other: &MethodDescriptor| is_plain(other) && Name::of(other.name()).sets_one();
    if kind.is_empty() && all.iter().chain([method]).any(is_plain_set) {
        all.retain(is_plain);
    }
    all.into_iter()
        .find(|other| matches!(Effect::of(other), Effect::Create | Effect::Store))
}

/// Returns a method such as `SetFlag` that sets one record of the kind that `method` acts on, and
/// so may create it.
fn setter(method: &MethodDescriptor) -> Option<MethodDescriptor> {
    let kind = noun(method);
    relatives(method, &kind).into_iter().find(|other| {
        Name::of(other.name()).sets_one()
            && noun(other).is_like(&kind)
            && Effect::of(other) == Effect::Unknown
    })
}

/// Returns the methods that may read the records which `creator` stores, the most likely first.
fn readers(creator: &MethodDescriptor) -> Vec<MethodDescriptor> {
    let mut all = relatives(creator, &noun(creator));
    all.retain(|other| Effect::of(other) == Effect::Read);
    all.sort_by_key(|other| !Name::of(other.name()).has_verb(Verb::Get));
    all
}
