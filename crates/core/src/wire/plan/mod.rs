//! What the hot path knows of a method: field numbers and kinds.
//!
//! A [`Shape`] is plain data. [`Plan::new`] checks it once and builds the look-ups, so that
//! neither scan, merge nor split can meet a shape that contradicts itself. Names are kept for
//! error messages and descriptions.

mod error;
mod learned;
mod maps;
mod marks;
mod message_type;
pub(super) mod rules;
mod shape;
pub(super) mod table;

use std::{
    hash::{DefaultHasher, Hasher as _},
    sync::{Arc, OnceLock},
};

pub(super) use self::rules::*;
pub use self::{error::*, learned::*, shape::*};
use self::{
    maps::Maps,
    marks::Marked,
    message_type::{MessageType, Table},
};
pub(super) use self::{marks::SLOTS, message_type::KnownField};
use super::encoding::{KeyPart, Kind, varint_len};

/// A checked [`Shape`], which [`Plan::scan`], [`Plan::merge`] and [`Plan::split`] go by.
#[derive(Debug)]
pub struct Plan {
    pub(super) messages: Vec<MessageType>,
    pub(super) request: usize,
    pub(super) entry: usize,
    pub(super) batched: u32,
    /// With the names of the messages around it.
    pub(super) batched_name: String,
    pub(super) takes: Takes,
    pub(super) top: Table<Role>,
    /// The messages around the list of entries, the request first. Empty if that list is another
    /// method's.
    pub(super) levels: Vec<Level>,
    pub(super) wrap: Option<Wrap>,
    /// From the number of a shared field to its number in the other method's request.
    pub(super) share: Table<u32>,
    pub(super) keys: KeyUse,
    pub(super) key_parts: Vec<KeyPart>,
    /// Slots of the values that must be equal in all entries of a batch.
    pub(super) discriminators: Vec<u8>,
    /// Whether a scan has to remember any value of an entry.
    pub(super) remembers: bool,
    /// The maps outside the entries, if there are any.
    pub(super) maps: Option<Maps>,
    pub(super) reply: ReplyShape,
    pub(super) rules: Rules,
    pub(super) has_parts: bool,
    /// Only for programs that call [`Plan::scan`], whose signature has no place for this. The proxy
    /// passes its own, so its plans never change.
    pub(super) of_program: OnceLock<Arc<Learned>>,
    fingerprint: u64,
    lift: Option<Lift>,
    key_names: Vec<String>,
    discriminator_names: Vec<String>,
    alone_if: Vec<(String, FieldState)>,
}

/// How a scan takes a request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Takes {
    /// Its entries are in a top-level list, or it has the single form.
    Entries,
    /// It is an entry of another method as a whole.
    Whole,
    /// The whole request is an entry of another method, and some of its fields are shared with that
    /// method's request.
    WholeAndShared,
    /// Some of its fields make an entry of another method.
    Fields,
    /// Its entries are in a list that lies in another message.
    Nested,
}

/// A message around the list of entries, or the request itself.
#[derive(Debug)]
pub(super) struct Level {
    /// Its type.
    pub(super) message: usize,
    /// Number of its field that holds the next message, or the entries.
    pub(super) inner: u32,
    /// What the names of its fields begin with, seen from the request: `writes.`, or nothing.
    pub(super) path: String,
}

/// What a top-level field of a request means to a scan.
#[derive(Clone, Debug)]
pub(super) enum Role {
    /// Holds entries. If `alone` is set, a request that has any goes alone, as the policy
    /// asks.
    Batched { alone: bool },
    /// Holds entries that are strings, bytes or numbers. It is the request's field with this index.
    Values(usize),
    /// A field of the single form. It becomes the entry's field with index `to`.
    Lifted {
        to: usize,
        number: u32,
        tag_len: usize,
        name: String,
    },
    /// A field of the single form that is a whole entry of the request's list with this index.
    Element(usize),
    /// Any other field that the request's type knows. It is part of the partition.
    Other(usize),
}

impl Plan {
    /// Checks `shape` and builds the look-ups.
    ///
    /// # Errors
    /// If parts of the shape contradict each other.
    pub fn new(shape: Shape) -> Result<Self, PlanError> {
        Self::with_rules(shape, Rules::default())
    }

    /// [`Plan::new`] for a method that has further `rules`.
    ///
    /// # Errors
    /// If parts of the shape contradict each other.
    #[doc(hidden)]
    pub fn with_rules(shape: Shape, mut rules: Rules) -> Result<Self, PlanError> {
        let mut fingerprint = DefaultHasher::new();
        fingerprint.write(format!("{shape:?} {rules:?}").as_bytes());
        let split = shape.reply.split.as_ref();
        let status = split.and_then(|split| split.status);
        if rules.statuses.is_empty() {
            rules.statuses.extend(status.map(Into::into));
        }
        let has_parts = split.is_some() || rules.table.is_some();
        if let (Some(lift), Some(wrap @ Wrap { entry: None, .. })) = (&shape.lift, &shape.wrap) {
            return Err(PlanError::LiftAndWrap {
                from: lift.from.clone(),
                request: wrap.request.clone(),
            });
        }
        let marked = Marked::of(&shape, !rules.merges_equal)?;
        let (request, entry, levels) = (marked.request, marked.entry, marked.levels);
        let remembers = !marked.key_parts.is_empty() || !marked.discriminators.is_empty();
        let messages = std::iter::zip(marked.messages, marked.marks)
            .map(|(message, marks)| MessageType::new(message, marks))
            .collect::<Result<Vec<_>, _>>()?;
        let batched_name = match (&shape.wrap, levels.last()) {
            (Some(wrap), _) => wrap.batched.clone(),
            (None, None) => String::new(),
            (None, Some(Level { message, path, .. })) => {
                let batched = messages[*message].field(shape.batched_field)?;
                format!("{path}{}", messages[*message].fields[batched].field.name)
            }
        };
        let takes = match &shape.wrap {
            None if rules.merges_equal => Takes::Whole,
            None if levels.len() > 1 => Takes::Nested,
            None => Takes::Entries,
            Some(wrap) if wrap.entry.is_some() => Takes::Fields,
            Some(wrap) if !wrap.share.is_empty() => Takes::WholeAndShared,
            Some(_) => Takes::Whole,
        };
        let top = match takes {
            Takes::Whole | Takes::WholeAndShared | Takes::Nested => Table::default(),
            Takes::Entries | Takes::Fields => top_level(
                &messages[request],
                levels.first().map(|level| level.inner),
                &messages[entry],
                shape.lift.as_ref(),
                rules.lifts_element,
            )?,
        };
        let share = shape.wrap.iter().flat_map(|wrap| &wrap.share);
        let share = Table::new(share.map(|shared| (shared.from, shared.to)).collect());
        let share = share.map_err(|number| PlanError::TwiceTheNumber {
            message: messages[request].name.clone(),
            number,
        })?;
        // A partition with messages around the entries is no sequence of whole records.
        let maps = match takes {
            Takes::Whole if rules.merges_equal => Maps::of(&messages, request, None),
            Takes::Whole | Takes::Nested => None,
            Takes::Entries => Maps::of(&messages, request, Some(shape.batched_field)),
            Takes::Fields | Takes::WholeAndShared => Maps::of(&messages, request, None),
        };
        Ok(Self {
            messages,
            request,
            entry,
            batched: shape.batched_field,
            batched_name,
            takes,
            top,
            levels,
            wrap: shape.wrap,
            share,
            keys: shape.keys,
            key_parts: marked.key_parts,
            discriminators: marked.discriminators,
            remembers,
            maps,
            reply: shape.reply,
            has_parts,
            rules,
            of_program: OnceLock::new(),
            fingerprint: fingerprint.finish(),
            lift: shape.lift,
            key_names: marked.key_names,
            discriminator_names: marked.discriminator_names,
            alone_if: marked.alone_if,
        })
    }

    /// Number of the field that holds entries.
    #[must_use]
    pub fn batched_field(&self) -> u32 {
        self.batched
    }

    /// Full name of the type of the requests that are scanned.
    #[must_use]
    pub fn request_name(&self) -> &str {
        &self.messages[self.request].name
    }

    /// Name of the field that holds entries.
    #[must_use]
    pub fn batched_name(&self) -> &str {
        &self.batched_name
    }

    /// The fields of an entry.
    pub fn entry_fields(&self) -> impl Iterator<Item = &Field> {
        let fields = self.messages[self.entry].fields.iter();
        fields.map(|known| &known.field)
    }

    /// The request's fields other than the one that holds entries, and those of the messages in
    /// which that one lies. There are none if requests become entries of another method.
    pub fn other_fields(&self) -> impl Iterator<Item = &Field> {
        self.levels.iter().flat_map(|level| {
            let fields = self.messages[level.message].fields.iter();
            let fields = fields.map(|known| &known.field);
            fields.filter(|field| field.number != level.inner)
        })
    }

    /// The fields outside the entries that must be equal in all calls of a batch, each with the
    /// names on the way from the request down.
    pub fn shared_names(&self) -> impl Iterator<Item = String> {
        let own = self.levels.iter().flat_map(|level| {
            let fields = self.messages[level.message].fields.iter();
            let fields = fields.map(|known| &known.field);
            let others = fields.filter(|field| field.number != level.inner);
            others.map(|field| format!("{}{}", level.path, field.name))
        });
        let shared = self.wrap.iter().flat_map(|wrap| &wrap.share);
        own.chain(shared.map(|shared| shared.name.clone()))
    }

    /// The fields that together make an entry's key, each with the names on the way from the
    /// entry down.
    #[must_use]
    pub fn entry_key(&self) -> &[String] {
        &self.key_names
    }

    /// What a scan does with keys.
    #[must_use]
    pub fn keys(&self) -> KeyUse {
        self.keys
    }

    /// The fields that must be equal in all entries of a batch, each with the names on the way
    /// from the request down.
    #[must_use]
    pub fn discriminators(&self) -> &[String] {
        &self.discriminator_names
    }

    /// The fields that keep a request out of batches, each with the names on the way from the
    /// request down, and the state in which it does so.
    #[must_use]
    pub fn alone_if(&self) -> &[(String, FieldState)] {
        &self.alone_if
    }

    /// The single form that is lifted into entries, if any.
    #[must_use]
    pub fn lift(&self) -> Option<&Lift> {
        self.lift.as_ref()
    }

    /// How a whole request becomes an entry of another method, if it does.
    #[must_use]
    pub fn wrap(&self) -> Option<&Wrap> {
        self.wrap.as_ref()
    }

    /// Its rules beyond the shape.
    #[doc(hidden)]
    #[must_use]
    pub fn rules(&self) -> &Rules {
        &self.rules
    }

    /// Whether it was made of the same shape and rules as `other`.
    #[doc(hidden)]
    #[must_use]
    pub const fn is_like(&self, other: &Self) -> bool {
        self.fingerprint == other.fingerprint
    }

    /// What is done with a reply.
    #[must_use]
    pub fn reply(&self) -> &ReplyShape {
        &self.reply
    }
}

fn top_level(
    request: &MessageType,
    batched: Option<u32>,
    entry: &MessageType,
    lift: Option<&Lift>,
    lifts_element: bool,
) -> Result<Table<Role>, PlanError> {
    let mut rows: Vec<_> = request
        .fields
        .iter()
        .enumerate()
        .map(|(index, known)| match known.field.number {
            number if Some(number) == batched => match known.field.kind {
                Kind::Message(_) => {
                    let alone = known.mark.alone;
                    (number, Role::Batched { alone })
                }
                _ => (number, Role::Values(index)),
            },
            number => (number, Role::Other(index)),
        })
        .collect();
    for lifted in lift.iter().flat_map(|lift| &lift.fields) {
        if request.by_number.at(lifted.from).is_some() {
            return Err(PlanError::Ambiguous {
                from: lift.map(|lift| lift.from.clone()).unwrap_or_default(),
                field: lifted.name.clone(),
                request: request.name.clone(),
                number: lifted.from,
            });
        }
        if lifts_element {
            rows.push((lifted.from, Role::Element(request.field(lifted.to)?)));
            continue;
        }
        let role = Role::Lifted {
            to: entry.field(lifted.to)?,
            number: lifted.to,
            tag_len: varint_len(u64::from(lifted.to) << 3),
            name: lifted.name.clone(),
        };
        rows.push((lifted.from, role));
    }
    Table::new(rows).map_err(|number| PlanError::TwiceTheNumber {
        message: lift.map(|lift| lift.from.clone()).unwrap_or_default(),
        number,
    })
}
