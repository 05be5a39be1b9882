//! Checks the order of a reply's parts by guessed keys. `opened.rs` uses this when the policy
//! matches parts by position, or by an inferred key.
//!
//! A *guessed field* (a `Clue`) is a field that entries and parts both have, although the policy
//! does not confirm it as their key. It is an *id* if the clue's `identifies` flag is set.
//!
//! One reply cannot prove that such a field is a key. If the entries `a, b` get the parts `b, a`,
//! the server may have reordered the parts, or may have answered in order with each record's
//! partner. Only the replies to single calls can decide that, and [`Trust`] holds their verdict.

use super::pairing::{Column, Owned, Paired, pair};
use crate::{
    encoding::Malformed,
    plan::{Clue, Matching, Shape},
};

/// A set of a plan's guessed fields, with one bit for each. It can hold only the first 32.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Fields(u32);

impl Fields {
    /// Returns whether the set contains the field with the index `place`.
    pub const fn has(self, place: usize) -> bool {
        place < u32::BITS as usize && self.0 >> place & 1 == 1
    }

    /// Returns whether the set is empty.
    pub const fn is_empty(self) -> bool {
        self.0 == 0
    }
}

impl FromIterator<usize> for Fields {
    fn from_iter<T: IntoIterator<Item = usize>>(places: T) -> Self {
        let known = places.into_iter().filter(|it| *it < u32::BITS as usize);
        Self(known.fold(0, |all, place| all | 1 << place))
    }
}

/// The classification of the guessed fields, from the replies to single calls. A field in none of
/// the sets is undecided.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Trust {
    /// Fields whose value a part repeats from its entry. Reordered parts may be matched by them.
    pub keys: Fields,
    /// Fields that recent parts have never repeated. They hold results, such as an assigned id.
    pub results: Fields,
    /// Fields that are not ids, and that parts repeat only sometimes, such as a record's previous
    /// value. They say nothing about the order.
    pub unrelated: Fields,
}

impl Trust {
    /// Returns a `Trust` that takes every id for a key. It is for code that does not test the
    /// fields against the replies to single calls.
    pub fn by_names(rules: &Shape) -> Self {
        let keys = match &rules.matching {
            Matching::Position(clues) => {
                let places = 0..clues.len();
                places.filter(|place| clues[*place].identifies).collect()
            }
            Matching::Key(_) | Matching::Index(_) => Fields::from_iter([0]),
        };
        Self {
            keys,
            ..Self::default()
        }
    }
}

/// The verdict on the order of a reply's parts.
pub(super) enum Fit {
    /// No field suggests that the parts have moved, so they are matched by position.
    InPlace,
    /// The parts are matched by key.
    ByKey(Paired),
    /// These fields suggest that the parts have moved, but are not known to be keys.
    Unclear(Fields),
}

/// A guessed field, with its values in one batch and its reply.
struct Guessed<'a> {
    place: usize,
    identifies: bool,
    column: Column<'a>,
}

impl Guessed<'_> {
    /// Returns whether this field proves that every part is at its entry's position. A number that
    /// is not an id proves nothing: it may be the position itself, which fits in any order.
    fn proves_positions(&self) -> bool {
        (self.identifies || !self.column.is_number()) && self.column.is_in_place()
    }

    /// Returns whether a field that is classified as a result looks like a key in this reply. That
    /// can happen if all the calls that tested it used aliases.
    ///
    /// One moved value is not enough, since a result may equal another entry's value by chance. The
    /// values of an id must form a cycle, and those of any other field a full permutation.
    fn permutes(&self) -> bool {
        if self.identifies {
            self.column.has_cycle()
        } else {
            self.column.is_permutation() && self.column.has_moved_part()
        }
    }
}

/// Judges the order of `parts` by the guessed fields in `clues`.
///
/// If the server `is_known_to_reorder`, it may also swap the parts of two entries with the same
/// key. Positions are then not trusted if every relevant field has a duplicate value.
pub(super) fn fit(
    clues: &[Clue],
    trust: Trust,
    is_known_to_reorder: bool,
    entries: &[&[u8]],
    parts: &[&[u8]],
) -> Result<Fit, Malformed> {
    let mut fields = Vec::with_capacity(clues.len());
    for (place, clue) in clues.iter().enumerate() {
        let field = Guessed {
            place,
            identifies: clue.identifies,
            column: Column::of(&clue.key, entries, parts)?,
        };
        if field.proves_positions() {
            return Ok(Fit::InPlace);
        }
        let is_telling =
            field.identifies || !trust.unrelated.has(place) && field.column.only_repeats();
        if is_telling && field.column.has_one_match() {
            fields.push(field);
        }
    }
    let is_key = |field: &&Guessed<'_>| trust.keys.has(field.place);
    let (results, fields): (Vec<_>, Vec<_>) =
        fields.iter().partition(|it| trust.results.has(it.place));
    let keys: Vec<_> = fields.iter().copied().filter(is_key).collect();
    let permuted: Vec<_> = results.into_iter().filter(|it| it.permutes()).collect();
    if keys.is_empty() && !permuted.is_empty() {
        return Ok(unclear(permuted));
    }
    let mut moved = fields.clone();
    moved.retain(|field| field.column.has_moved_part());
    let has_ties = is_known_to_reorder && fields.iter().all(|it| it.column.has_ties());
    if fields.is_empty() || entries.len() == parts.len() && moved.is_empty() && !has_ties {
        return Ok(Fit::InPlace);
    }
    if keys.is_empty() {
        return Ok(unclear(fields));
    }
    moved.retain(|field| field.column.has_assigned_number());
    if !moved.is_empty() {
        return Ok(unclear(moved.into_iter().filter(|it| !is_key(it))));
    }
    let columns: Vec<_> = keys.iter().map(|field| &field.column).collect();
    Ok(Fit::ByKey(pair(&columns, entries, parts)))
}

fn unclear<'a>(fields: impl IntoIterator<Item = &'a Guessed<'a>>) -> Fit {
    Fit::Unclear(fields.into_iter().map(|field| field.place).collect())
}

/// Judges a pairing that was made with an inferred key. Until that key is trusted, the pairing is
/// accepted only if every entry has the part at its own position.
pub(super) fn fit_inferred(trust: Trust, paired: Paired) -> Fit {
    let in_place = |(entry, owned): (usize, &Owned)| *owned == Owned::Part(entry);
    if trust.keys.has(0) || paired.owned.iter().enumerate().all(in_place) {
        Fit::ByKey(paired)
    } else {
        Fit::Unclear(Fields::from_iter([0]))
    }
}
