//! Checks the order of a reply's parts by keys that ferry only guesses.
//!
//! No check of one reply is enough. If the entries `a, b` get the parts `b, a`, the server may have
//! reordered them, or may answer in order with each record's partner. Single calls decide that, and
//! [`Trust`] is what they have shown.

use super::pairing::{Column, Owned, Paired, pair};
use crate::wire::{
    encoding::Malformed,
    plan::{Clue, Matching, Rules},
};

/// A set of a plan's guessed fields, with a bit for each.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Fields(u32);

impl Fields {
    /// Whether it has the field at this `place`.
    pub const fn has(self, place: usize) -> bool {
        place < u32::BITS as usize && self.0 >> place & 1 == 1
    }

    /// Whether it has none.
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

/// What single calls have shown of the guessed fields. A field in none of the sets is undecided.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Trust {
    /// Parts repeat these, so they may reorder parts.
    pub keys: Fields,
    /// These have never been repeated, so they hold results, such as an assigned id.
    pub results: Fields,
    /// These are no ids, and often repeated and often not, as a previous value is. They say nothing of the order.
    pub unrelated: Fields,
}

impl Trust {
    /// For a program that tests nothing: the fields that identify count as keys.
    pub fn by_names(rules: &Rules) -> Self {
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

/// How the parts of a reply fit its entries.
pub(super) enum Fit {
    /// Nothing speaks against their positions.
    InPlace,
    /// They have moved, and trusted keys say where.
    ByKey(Paired),
    /// They seem to have moved, by these fields, which are not known to be keys.
    Unclear(Fields),
}

/// One guessed field, in one batch.
struct Guessed<'a> {
    place: usize,
    identifies: bool,
    column: Column<'a>,
}

impl Guessed<'_> {
    /// A number that does not identify may be a position, which is in place in any order.
    fn proves_positions(&self) -> bool {
        (self.identifies || !self.column.is_number()) && self.column.is_in_place()
    }

    /// Whether a field that has held results looks like a key in this reply. The calls that tested it
    /// may all have used aliases. A result may equal another entry's value by chance, so that is not enough.
    fn permutes(&self) -> bool {
        if self.identifies {
            self.column.has_cycle()
        } else {
            self.column.pairs_off() && self.column.has_moved_part()
        }
    }
}

/// How `parts` fit `entries`, by the fields that they have in common. A server that is known to reorder
/// may also swap the parts of two entries with one key.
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

/// How parts fit their entries by an inferred key, which has `paired` them as a named key would. A
/// reordering is unclear until that key is trusted.
pub(super) fn fit_inferred(trust: Trust, paired: Paired) -> Fit {
    let in_place = |(entry, owned): (usize, &Owned)| *owned == Owned::Part(entry);
    if trust.keys.has(0) || paired.owned.iter().enumerate().all(in_place) {
        Fit::ByKey(paired)
    } else {
        Fit::Unclear(Fields::from_iter([0]))
    }
}
