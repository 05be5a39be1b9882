//! Turns the rules about single fields into marks on the message types.
//!
//! A type may be used in many places, and a rule such as "alone if
//! `offsets.offsets.expected_offset` is there" speaks of one of them. So each type on the path
//! of a rule gets a copy of its own. The scan then meets the rule as a mark on a field, and
//! has no path to follow.

use std::collections::BTreeSet;

use super::{
    Level,
    error::PlanError,
    message_type::Mark,
    shape::{FieldState, KeyUse, LiftedField, Made, Message, Shape, Wrap},
};
use crate::wire::encoding::{KeyPart, Kind};

/// How many values of an entry a scan can remember.
pub(crate) const SLOTS: usize = 8;
/// Most messages around a list of entries, the request included.
const MAX_LEVELS: usize = 8;

/// Message types with marks on their fields.
#[derive(Debug)]
pub(crate) struct Marked {
    pub(crate) messages: Vec<Message>,
    /// For each type, one mark for each field.
    pub(crate) marks: Vec<Vec<Mark>>,
    pub(crate) request: usize,
    pub(crate) entry: usize,
    pub(crate) levels: Vec<Level>,
    pub(crate) key_parts: Vec<KeyPart>,
    pub(crate) key_names: Vec<String>,
    pub(crate) discriminators: Vec<u8>,
    pub(crate) discriminator_names: Vec<String>,
    pub(crate) alone_if: Vec<(String, FieldState)>,
}

impl Marked {
    /// Unless it `has_list`, the request as a whole is the entry.
    pub(crate) fn of(shape: &Shape, has_list: bool) -> Result<Self, PlanError> {
        let mut builder = MarkBuilder::of(shape, has_list)?;
        let entry = builder.entry;
        let (mut key_parts, mut key_names) = (Vec::new(), Vec::new());
        for path in &shape.entry_key {
            if let ([], Some(kind)) = (&path[..], builder.listed_value()) {
                key_names.push(".".to_owned());
                key_parts
                    .extend((shape.keys != KeyUse::Ignore).then_some(KeyPart { slot: 0, kind }));
                continue;
            }
            let place = builder.walk(entry, path)?;
            if place.many {
                return Err(builder.not_one_value(place.message, place.index));
            }
            key_names.push(place.name);
            if shape.keys != KeyUse::Ignore {
                key_parts.push(KeyPart {
                    slot: builder.remember(place.message, place.index)?,
                    kind: builder.messages[place.message].fields[place.index].kind,
                });
            }
        }
        let mut discriminators = Vec::new();
        let mut discriminator_names = Vec::new();
        for path in &shape.discriminators {
            let place = builder.walk(builder.request, path)?;
            if place.many {
                return Err(builder.not_one_value(place.message, place.index));
            }
            discriminator_names.push(place.name);
            // Outside the entries, every field sets calls apart anyway.
            if path.starts_with(&builder.list) {
                discriminators.push(builder.remember(place.message, place.index)?);
            }
        }
        let mut alone_if = Vec::new();
        for condition in &shape.alone_if {
            let place = builder.walk(builder.request, &condition.path)?;
            let mut steps = place.steps.iter();
            match (condition.is, steps.position(|step| step.0 == entry)) {
                (FieldState::Present, _) => {
                    builder.marks[place.message][place.index].alone = true;
                }
                (FieldState::Empty, Some(first)) => builder.expect(&place.steps[first..]),
                (FieldState::Empty, None) if builder.list.starts_with(&condition.path) => {
                    return Err(PlanError::EmptyElsewhere { field: place.name });
                }
                (FieldState::Empty, None) => builder.expect(&place.steps),
            }
            alone_if.push((place.name, condition.is));
        }
        if let Some(wrap) = shape.wrap.as_ref().filter(|wrap| wrap.entry.is_some()) {
            builder.nowhere(wrap, &mut alone_if);
        }
        Ok(Self {
            messages: builder.messages,
            marks: builder.marks,
            request: builder.request,
            entry,
            levels: builder.levels,
            key_parts,
            key_names,
            discriminators,
            discriminator_names,
            alone_if,
        })
    }
}

/// The types, while marks are put on them.
struct MarkBuilder {
    messages: Vec<Message>,
    marks: Vec<Vec<Mark>>,
    /// Types that are used in one place only.
    own: BTreeSet<usize>,
    request: usize,
    entry: usize,
    /// The messages around the entries, if those stand in the request itself.
    levels: Vec<Level>,
    /// The path from the request to the list of entries; empty if a request is an entry.
    list: Vec<u32>,
    /// The request's fields that an entry of another method is made of.
    made_of: Vec<LiftedField>,
    slots: u8,
}

/// Where a path ends.
struct Place {
    message: usize,
    index: usize,
    name: String,
    /// Type and index of every field on the path, down to this one.
    steps: Vec<(usize, usize)>,
    /// Whether one entry may have many values here.
    many: bool,
}

impl MarkBuilder {
    fn of(shape: &Shape, has_list: bool) -> Result<Self, PlanError> {
        let messages = shape.messages.clone();
        let exists = |index| match index < messages.len() {
            true => Ok(index),
            false => Err(PlanError::NoMessage {
                index,
                len: messages.len(),
            }),
        };
        exists(shape.request)?;
        for field in messages.iter().flat_map(|message| &message.fields) {
            if let Kind::Message(index) = field.kind {
                exists(index)?;
            }
        }
        let made = match shape.wrap.as_ref().and_then(|wrap| wrap.entry) {
            Some(Made::Message(index) | Made::Value(index)) => Some(exists(index)?),
            None => None,
        };
        let marks = messages
            .iter()
            .map(|message| vec![Mark::default(); message.fields.len()])
            .collect();
        let mut builder = Self {
            messages,
            marks,
            own: BTreeSet::new(),
            request: shape.request,
            entry: shape.request,
            levels: Vec::new(),
            list: Vec::new(),
            made_of: Vec::new(),
            slots: 0,
        };
        builder.request = builder.copy(shape.request);
        builder.entry = match (&shape.wrap, made) {
            (None, _) if has_list => builder.find_list(shape)?,
            (None, _) | (_, None) => builder.request,
            (Some(_), Some(made)) => {
                let lifted = shape.lift.iter().flat_map(|lift| &lift.fields);
                builder.made_of = lifted.cloned().collect();
                builder.copy(made)
            }
        };
        Ok(builder)
    }

    /// The kind of the entries, if the request lists strings or numbers.
    fn listed_value(&self) -> Option<Kind> {
        let level = self.levels.last()?;
        let mut fields = self.messages[level.message].fields.iter();
        let kind = fields.find(|field| field.number == level.inner)?.kind;
        (!matches!(kind, Kind::Message(_))).then_some(kind)
    }

    /// Notes the messages around the list of entries, and returns the type of an entry.
    fn find_list(&mut self, shape: &Shape) -> Result<usize, PlanError> {
        if shape.around.len() >= MAX_LEVELS {
            return Err(PlanError::DeepList { bound: MAX_LEVELS });
        }
        let (mut message, mut path) = (self.request, String::new());
        for &inner in &shape.around {
            let index = self.field(message, inner)?;
            let within = self.enter(message, index)?;
            let (holder, field) = (
                &self.messages[message],
                &self.messages[message].fields[index],
            );
            if field.repeated {
                return Err(PlanError::ListAround {
                    message: holder.name.clone(),
                    field: field.name.clone(),
                });
            }
            let below = format!("{path}{}.", field.name);
            self.levels.push(Level {
                message,
                inner,
                path: std::mem::replace(&mut path, below),
            });
            message = within;
        }
        let inner = shape.batched_field;
        let index = self.field(message, inner)?;
        let (holder, field) = (
            &self.messages[message],
            &self.messages[message].fields[index],
        );
        self.levels.push(Level {
            message,
            inner,
            path,
        });
        self.list = self.levels.iter().map(|level| level.inner).collect();
        match field.kind {
            Kind::Message(_) if field.repeated => self.enter(message, index),
            kind if field.repeated && kind != Kind::Group => {
                let name = field.name.clone();
                Ok(self.add(Message {
                    name,
                    fields: Vec::new(),
                }))
            }
            _ => Err(PlanError::NotBatchable {
                message: holder.name.clone(),
                field: field.name.clone(),
            }),
        }
    }

    /// Marks the request's fields that have no place in a batch of another method: a call that
    /// has one of them goes alone.
    fn nowhere(&mut self, wrap: &Wrap, alone_if: &mut Vec<(String, FieldState)>) {
        let fields = self.messages[self.request].fields.iter();
        for (field, mark) in fields.zip(&mut self.marks[self.request]) {
            let is_shared = wrap.share.iter().any(|shared| shared.from == field.number);
            if !is_shared && !mark.alone {
                mark.alone = true;
                alone_if.push((field.name.clone(), FieldState::Present));
            }
        }
    }

    fn add(&mut self, message: Message) -> usize {
        self.marks.push(vec![Mark::default(); message.fields.len()]);
        self.messages.push(message);
        self.messages.len() - 1
    }

    fn copy(&mut self, message: usize) -> usize {
        let copy = self.messages.len();
        self.messages.push(self.messages[message].clone());
        self.marks.push(self.marks[message].clone());
        self.own.insert(copy);
        copy
    }

    fn field(&self, message: usize, number: u32) -> Result<usize, PlanError> {
        let message = &self.messages[message];
        let fields = &mut message.fields.iter();
        fields
            .position(|field| field.number == number)
            .ok_or_else(|| PlanError::NoField {
                message: message.name.clone(),
                number,
            })
    }

    /// The type that a message field holds. If other places use it too, it is copied first.
    fn enter(&mut self, message: usize, index: usize) -> Result<usize, PlanError> {
        let Kind::Message(within) = self.messages[message].fields[index].kind else {
            return Err(PlanError::NotAMessage {
                message: self.messages[message].name.clone(),
                field: self.messages[message].fields[index].name.clone(),
            });
        };
        if self.own.contains(&within) {
            return Ok(within);
        }
        let own = self.copy(within);
        self.messages[message].fields[index].kind = Kind::Message(own);
        Ok(own)
    }

    /// Follows `path`, which starts at the type `from`: the request or the entry.
    fn walk(&mut self, from: usize, path: &[u32]) -> Result<Place, PlanError> {
        let (mut message, mut names, mut many) = (from, Vec::new(), false);
        let mut steps = Vec::with_capacity(path.len());
        for (step, &number) in path.iter().enumerate() {
            let made_of = self.made_of.iter().find(|field| field.from == number);
            let (number, name) = match made_of.filter(|_| step == 0 && from == self.request) {
                None => (number, None),
                Some(field) => {
                    message = self.entry;
                    (field.to, Some(field.name.clone()))
                }
            };
            let index = self.field(message, number)?;
            let field = &self.messages[message].fields[index];
            names.push(name.unwrap_or_else(|| field.name.clone()));
            steps.push((message, index));
            let among_entries = from == self.entry || step >= self.list.len() || path == self.list;
            many |= field.repeated && among_entries;
            if step + 1 == path.len() {
                return Ok(Place {
                    message,
                    index,
                    name: names.join("."),
                    steps,
                    many,
                });
            }
            message = self.enter(message, index)?;
        }
        Err(PlanError::NoField {
            message: self.messages[from].name.clone(),
            number: 0,
        })
    }

    /// Keeps a request out of batches if the last field of `steps` is empty. That is also so if
    /// a message that should hold it is missing, but not if a list of such messages is.
    fn expect(&mut self, steps: &[(usize, usize)]) {
        for (step, &(message, index)) in steps.iter().enumerate() {
            let is_list = self.messages[message].fields[index].repeated;
            self.marks[message][index].expected |= !is_list || step + 1 == steps.len();
        }
    }

    /// The slot in which a scan remembers the value of a field.
    fn remember(&mut self, message: usize, index: usize) -> Result<u8, PlanError> {
        if let Kind::Message(_) | Kind::Group = self.messages[message].fields[index].kind {
            return Err(self.not_one_value(message, index));
        }
        let slot = &mut self.marks[message][index].slot;
        if *slot == 0 {
            if usize::from(self.slots) == SLOTS {
                return Err(PlanError::ManyRemembered { bound: SLOTS });
            }
            self.slots += 1;
            *slot = self.slots;
        }
        Ok(*slot - 1)
    }

    fn not_one_value(&self, message: usize, index: usize) -> PlanError {
        PlanError::NotOneValue {
            message: self.messages[message].name.clone(),
            field: self.messages[message].fields[index].name.clone(),
        }
    }
}
