//! Resolves `reply.match`, which says how a reply's parts are matched with entries, for `parts.rs`.
//!
//! Without that setting, parts in a list are matched by position. This module then finds the
//! *clues*: fields that entries and parts have in common, by which the positions are verified at
//! run time.

use ferry_wire::{Clue, KeyPair, Matching, WireType};
use prost_reflect::Kind;

use super::{
    parts::Parts,
    table::{Role, Rows},
};
use crate::{
    method::{
        descriptors::{Place, type_name},
        request::form::Form,
    },
    sections::{MatchFile, MethodFile, RoleSource},
    vocabulary::loader::is_key_name,
    yaml::{At, Found},
};

/// The most clues that are compared in each reply.
const MAX_CLUES: usize = 8;

/// How parts are matched with entries.
#[derive(Default)]
pub(super) struct Pairing {
    pub(super) matching: Matching,
    pub(super) is_inferred: bool,
    pub(super) is_in_order: bool,
    pub(super) generated_id: Option<(u32, WireType)>,
    /// Whether parts are matched by position, although neither the policy nor a common id supports
    /// that.
    pub(super) is_unverified: bool,
}

/// The two sides of a match: a method's entries, and the parts of its replies.
pub(super) struct Sides<'a> {
    file: &'a MethodFile,
    form: &'a Form,
    parts: &'a Parts,
    /// An element of the batch's list.
    element: Place,
    /// The entry as the policy's paths see it: the element, or the caller's request within it.
    entry: Place,
}

impl<'a> Sides<'a> {
    pub(super) fn of(file: &'a MethodFile, form: &'a Form, parts: &'a Parts) -> Self {
        Self {
            file,
            form,
            parts,
            entry: form.entry_place(),
            element: Place::root(form.batched.kind()),
        }
    }

    /// Returns whether entries are scalars, such as strings, bytes or numbers.
    fn is_scalar(&self) -> bool {
        self.element.message().is_none()
    }

    /// Resolves how parts are matched with entries, and adds a row for each field of a part that
    /// the match uses.
    pub(super) fn resolve(&self, rows: &mut Rows, found: &mut Found) -> Option<Pairing> {
        let at = format!("{}.reply.match", self.file.path);
        let written = self.file.form.reply.matching.as_ref();
        let mut pairing = Pairing::default();
        let mut keys = Vec::new();
        pairing.matching = match written.map(|written| (&written.value, written.at)) {
            Some((MatchFile::Position, place)) if self.parts.is_map() => {
                let what = "position: a map has no order; leave match out, or name its key";
                return found.add(place, format!("{at}: {what}"));
            }
            Some((MatchFile::Position, _)) => Matching::Position(Vec::new()),
            Some((MatchFile::Index(name), _)) => {
                let index = self.in_part(name, &format!("{at}.index"), found)?;
                keys.push(index.clone());
                Matching::Index(index_of(&index, name, &format!("{at}.index"), found)?)
            }
            Some((
                MatchFile::Key {
                    pairs,
                    is_inferred,
                    is_in_order,
                },
                _,
            )) => {
                pairing.is_inferred = *is_inferred;
                pairing.is_in_order = *is_in_order;
                let at = format!("{at}.key");
                let pairs = pairs.iter().map(|(entry, part)| {
                    let one = self.entry.resolve(entry, &at, found);
                    let other = self.in_part(part, &at, found);
                    keys.extend(other.clone());
                    key_pair((&one?, entry), (&other?, part), &at, found)
                });
                let pairs: Vec<_> = pairs.collect();
                Matching::Key(pairs.into_iter().collect::<Option<_>>()?)
            }
            Some((MatchFile::Id(entry, part), _)) => {
                let at = format!("{at}.id");
                let (one, id) = self.generated(entry, &at, found)?;
                let other = self.in_part(part, &at, found)?;
                keys.push(other.clone());
                pairing.generated_id = Some(id);
                Matching::Key(vec![key_pair((&one, entry), (&other, part), &at, found)?])
            }
            None if self.parts.is_map() => {
                pairing.is_inferred = true;
                keys.extend(self.parts.element.children().into_iter().next());
                Matching::Key(vec![self.map_key(&at, found)?])
            }
            None => {
                let clues = self.clues();
                pairing.is_unverified = !clues.iter().any(|clue| clue.identifies);
                Matching::Position(clues)
            }
        };
        let source = if pairing.is_inferred {
            RoleSource::Name
        } else {
            RoleSource::Policy
        };
        for key in keys {
            rows.add(self.parts.locate(&key), Role::Key, source);
        }
        Some(pairing)
    }

    /// Returns the entry's field that `reply.match` names, if it matches by a single key or by a
    /// generated id.
    pub(super) fn entry_key(&self, found: &mut Found) -> Option<Place> {
        match &self.file.form.reply.matching.as_ref()?.value {
            MatchFile::Key { pairs, .. } if pairs.len() == 1 => {
                self.entry.resolve(&pairs[0].0, "", found)
            }
            MatchFile::Id(entry, _) => self.element.resolve(entry, "", found),
            _ => None,
        }
    }

    /// Resolves `name` within a part. If the parts are a map's values, `key` means the map's key.
    fn in_part(&self, name: &At<String>, at: &str, found: &mut Found) -> Option<Place> {
        match self.parts.is_map() && name.value == "key" {
            true => self.parts.element.resolve(name, at, found),
            false => self.parts.part.resolve(name, at, found),
        }
    }

    /// Resolves the field that ferry fills with a generated id. Reports an error if callers can set
    /// that field too.
    fn generated(
        &self,
        name: &At<String>,
        at: &str,
        found: &mut Found,
    ) -> Option<(Place, (u32, WireType))> {
        let id = self.element.resolve(name, at, found)?;
        let mut lifted = self.file.lift.iter().flat_map(|lift| &lift.fields);
        let is_made = self.file.lift.is_some() && !self.form.bare || self.entry != self.element;
        if self.form.wrap.is_none() || !is_made || lifted.any(|(_, to)| to.value == name.value) {
            let what = "callers can set this field; match by it with key instead of id";
            return name.fault(at, what, found);
        }
        let wire = match (&id.steps[..], &id.kind) {
            ([_], Kind::String | Kind::Bytes) => WireType::Len,
            ([_], _) if id.is_integer() => WireType::Varint,
            _ => {
                return name.fault(
                    at,
                    "must be a string or an integer of the entry itself",
                    found,
                );
            }
        };
        let number = id.steps[0].number();
        Some((id, (number, wire)))
    }

    /// Infers which value of an entry is the key of the reply's map. The candidates are a scalar
    /// entry itself, else the `entry_key`, else the entry's fields. Exactly one must have the key's
    /// type and, if there are several candidates, a name like a key's.
    fn map_key(&self, at: &str, found: &mut Found) -> Option<KeyPair> {
        let key = self.parts.element.children().into_iter().next()?;
        let mut candidates = match (&self.file.entry_key[..], self.is_scalar()) {
            (_, true) => vec![self.entry.clone()],
            ([], _) => self.entry.children(),
            _ => self.written_keys(),
        };
        let has_one = candidates.len() == 1;
        candidates.retain(|one| one.is_like(&key) && (has_one || is_key_name(one.name())));
        match &candidates[..] {
            [entry] if self.file.entry_key.len() < 2 => Some(KeyPair {
                entry: entry.key()?,
                part: key.key()?,
            }),
            _ => {
                let what = "is missing; say what the keys of the map are: {key: {FIELD: key}}, \
                            {index: key} or {id: {FIELD: key}}";
                found.add(self.parts.name.at, format!("{at}: {what}"))
            }
        }
    }

    /// Returns the fields under `entry_key`. Errors in that setting are reported elsewhere.
    fn written_keys(&self) -> Vec<Place> {
        let keys = self.file.entry_key.iter();
        keys.filter_map(|name| self.entry.resolve(name, "", &mut Found::default()))
            .collect()
    }

    /// Returns the clues, with the ids first.
    fn clues(&self) -> Vec<Clue> {
        let part = &self.parts.part;
        let unwrap = self.file.form.reply.unwrap.as_ref().map(|name| &name.value);
        let is_of =
            |place: &Place, other: &Place| place.message().is_some() && place.is_like(other);
        // Compare a part's own fields, and those of a record or request that it holds.
        let (held, others): (Vec<_>, Vec<_>) = part.children().into_iter().partition(|field| {
            unwrap.is_some_and(|name| name == field.name())
                || is_of(field, &self.entry)
                || self.entry.children().iter().any(|own| is_of(field, own))
        });
        let records: Vec<_> = std::iter::once(part).chain(&held).collect();
        let near: Vec<_> = records.iter().flat_map(|one| one.children()).collect();
        let far = others.iter().flat_map(Place::children);
        let far: Vec<_> = far.filter(|field| is_key_name(field.name())).collect();
        let written = self.written_keys();
        let mut own = written.clone();
        for field in self.entry.children() {
            if records.iter().any(|record| is_of(&field, record)) {
                own.extend(field.children());
            }
            own.push(field);
        }
        let mut pairs: Vec<(&Place, &Place, bool)> = Vec::new();
        for entry in &own {
            let is_written = written.contains(entry);
            let identifies = is_written || is_key_name(entry.name());
            let same = |part: &&Place| part.name() == entry.name();
            pairs.extend(near.iter().filter(same).map(|p| (entry, p, identifies)));
            pairs.extend(far.iter().filter(same).map(|p| (entry, p, false)));
            // An entry's `book_id` may come back as a book's `id`, or as the end of its `name`.
            let is_own_id = |part: &&Place| {
                let of = part
                    .steps
                    .last()
                    .map(|f| f.parent_message().name().to_lowercase());
                let id = entry
                    .name()
                    .strip_suffix("_id")
                    .map(|of| of.replace('_', ""));
                id == of && matches!(part.name(), "id" | "name")
            };
            pairs.extend(
                near.iter()
                    .filter(is_own_id)
                    .map(|p| (entry, p, is_written)),
            );
        }
        if self.is_scalar() {
            let lifted = self.file.lift.iter().flat_map(|lift| &lift.fields);
            let list = self.form.batched.name();
            let mut names = vec![list, list.strip_suffix('s').unwrap_or(list)];
            names.extend(lifted.map(|(from, _)| &*from.value));
            // Compare a whole part with the entry, unless the part is a number: a count may equal
            // another entry's id by chance.
            pairs.extend(
                part.number_wire()
                    .is_none()
                    .then_some((&self.entry, part, false)),
            );
            for part in near.iter().chain(&far) {
                let is_named = names.contains(&part.name());
                if is_named || is_key_name(part.name()) {
                    let identifies = is_named && near.contains(part) && is_key_name(part.name());
                    pairs.push((&self.entry, part, identifies));
                }
            }
        }
        let mut clues: Vec<Clue> = Vec::new();
        for (place, (entry, part, identifies)) in pairs.iter().enumerate() {
            let is_again = pairs[..place]
                .iter()
                .any(|(e, p, _)| e == entry && p == part);
            if let Some((key, other)) = entry.key().zip(part.key())
                && entry.is_like(part)
                && can_identify(&entry.kind)
                && !is_again
            {
                clues.push(Clue {
                    key: KeyPair {
                        entry: key,
                        part: other,
                    },
                    identifies: *identifies,
                    is_whole_entry: self.is_scalar()
                        || self.entry.message().is_some_and(|m| m.fields().len() == 1),
                });
            }
        }
        clues.sort_by_key(|clue| !clue.identifies);
        clues.truncate(MAX_CLUES);
        clues
    }
}

/// Returns whether a value of `kind` can identify an entry. Flags, states, measurements and times
/// cannot, because they repeat by chance.
fn can_identify(kind: &Kind) -> bool {
    match kind {
        Kind::Bool | Kind::Enum(_) | Kind::Float | Kind::Double => false,
        Kind::Message(message) => message.package_name() != "google.protobuf",
        _ => true,
    }
}

/// Returns the path of `index`, a field that holds an entry's position. Reports an error unless it
/// is an integer directly in the element, or the element itself.
pub(super) fn index_of(
    index: &Place,
    name: &At<String>,
    at: &str,
    found: &mut Found,
) -> Option<ferry_wire::Path> {
    match index.is_integer() && index.steps.len() < 2 {
        true => Some(index.path()),
        false => name.fault(at, "must be an integer of the element itself", found),
    }
}

/// Pairs a value of the entry with one of the part, and reports an error unless they can be
/// compared as keys.
pub(super) fn key_pair(
    (entry, entry_name): (&Place, &At<String>),
    (part, part_name): (&Place, &At<String>),
    at: &str,
    found: &mut Found,
) -> Option<KeyPair> {
    if !entry.is_like(part) {
        let (is, must) = (type_name(&part.kind), type_name(&entry.kind));
        let name = &entry_name.value;
        let what = format!("is {is}, and the entry's {name} is {must}: both must be the same");
        return part_name.fault(at, what, found);
    }
    match entry.key().zip(part.key()) {
        Some((entry, part)) => Some(KeyPair { entry, part }),
        None => {
            let what = "has lists or too many fields for a key; name the fields that identify it";
            entry_name.fault(at, what, found)
        }
    }
}
