//! Decides which part of a reply belongs to which entry, by index or by key, for `opened.rs`.
//!
//! Keys are compared exactly. Only if the rule promises that parts are in order, text keys that
//! remain are then compared more loosely, as [`Likeness`] describes. For example, the entries
//! `a, B, c` and the parts `users/c, b, a` are then paired in three rounds: `a` exactly, `B`
//! ignoring case, and `c` by the last path segment.
//!
//! If the keys do not determine an entry's part, the entry is [`Owned::Unclear`].

use std::{
    borrow::Cow,
    collections::{HashMap, HashSet},
};

use super::doubt::Doubt;
use crate::{
    encoding::{Malformed, Path, ValueType, composite},
    plan::KeyPair,
};

/// The parts that belong to an entry, as indexes into the list of parts.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Owned {
    Part(usize),
    Parts(Vec<usize>),
    /// The reply has no part for the entry.
    Nothing,
    /// It is not known which part, if any, belongs to the entry.
    Unclear,
}

impl Owned {
    pub(super) fn parts(&self) -> &[usize] {
        match self {
            Self::Part(part) => std::slice::from_ref(part),
            Self::Parts(parts) => parts,
            Self::Nothing | Self::Unclear => &[],
        }
    }
}

/// Assigns `parts` to entries by their field `index`, which holds an entry's position. `entries` is
/// the number of entries.
pub(super) fn by_index(
    index: &Path,
    entries: usize,
    parts: &[&[u8]],
) -> Result<Vec<Owned>, Malformed> {
    let mut owned = vec![Owned::Nothing; entries];
    for (place, part) in parts.iter().enumerate() {
        let named = usize::try_from(index.number(part)?).ok();
        // An index out of range means that the upstream counts differently, so no index can be
        // trusted.
        let Some(own) = named.and_then(|named| owned.get_mut(named)) else {
            return Ok(vec![Owned::Unclear; entries]);
        };
        *own = match own.parts() {
            [] => Owned::Part(place),
            earlier => Owned::Parts([earlier, &[place]].concat()),
        };
    }
    Ok(owned)
}

/// Which parts the policy expects to be in the order of their entries.
#[derive(Clone, Copy, Default)]
pub(super) struct Order {
    /// All parts are in order, so a part with an unknown key answers the entry at its position.
    pub(super) of_all: bool,
    /// Parts with equal keys are in order.
    pub(super) of_each_key: bool,
}

/// Assigns `parts` to `entries` by the `key` that the policy names. Sets `doubt` if the parts' keys
/// contradict the entries'.
///
/// `may_fail` says whether a part can report a failure. If so, parts without a key are matched too,
/// so that no failure is overlooked.
pub(super) fn by_key(
    key: &[KeyPair],
    entries: &[&[u8]],
    parts: &[&[u8]],
    may_fail: bool,
    order: Order,
    doubt: &mut Option<Doubt>,
) -> Result<Vec<Owned>, Malformed> {
    let column = match key {
        [pair] => Column::of(pair, entries, parts, order.of_all)?,
        pairs => {
            let of = |side: fn(&KeyPair) -> &Path, messages: &[&[u8]]| {
                let key = |message| composite(pairs.iter().map(side), message).map(Cow::Owned);
                messages.iter().copied().map(key).collect::<Result<_, _>>()
            };
            Column {
                entries: of(|pair| &pair.entry, entries)?,
                parts: of(|pair| &pair.part, parts)?,
                is_loose: false,
            }
        }
    };
    let has_moved_part = || match key {
        [_] => column.has_moved_part(),
        // A composite key is compared only exactly, so `has_moved_part` would mistake a normalised
        // spelling for a move.
        _ => column.has_displaced_key(),
    };
    let has_no_ties = || order.of_each_key || column.is_distinct();
    if order.of_all && entries.len() == parts.len() && has_no_ties() && !has_moved_part() {
        return Ok((0..entries.len()).map(Owned::Part).collect());
    }
    // Match by position if every part has either its entry's key or, as a placeholder, none.
    let in_place = |(entry, part): (&Key<'_>, &Key<'_>)| part.is_empty() || entry == part;
    if entries.len() == parts.len()
        && column.pairs().all(in_place)
        && (column.parts.iter().all(|key| !key.is_empty()) || column.has_one_match())
        && has_no_ties()
    {
        return Ok((0..entries.len()).map(Owned::Part).collect());
    }
    let keyless = |part: &usize| column.parts[*part].is_empty();
    let needs_keyless = may_fail || column.entries.iter().any(|key| key.is_empty());
    let parts_to_match = (0..parts.len()).filter(|part| needs_keyless || !keyless(part));
    let mut pairing = Pairing::new(entries, parts);
    pairing.pair(&column, parts_to_match.collect(), order.of_all);
    if order.of_each_key {
        pairing.pair_ties_in_order(&column);
        *doubt = pairing.doubt(&column);
        return Ok(pairing.owned);
    }
    *doubt = pairing.doubt(&column);
    // Given two entries with the same key, an upstream may process only one, so both are unclear.
    // (`Plan::match_keys` keeps writes with equal match keys out of the same batch.)
    let mut first = HashMap::new();
    for (entry, key) in column.entries.iter().enumerate() {
        if let Some(other) = first.insert(key, entry) {
            (pairing.owned[entry], pairing.owned[other]) = (Owned::Unclear, Owned::Unclear);
        }
    }
    Ok(pairing.owned)
}

/// Marks as unclear each group of entries whose keys differ only in case or surrounding spaces, if
/// one of them has no part. The upstream may have answered the whole group once.
pub(super) fn mark_spellings(key: &[KeyPair], entries: &[&[u8]], owned: &mut [Owned]) {
    let spelling = |entry: &[u8]| -> Vec<Vec<u8>> {
        let values = key.iter().map(|pair| {
            match (pair.entry.key(entry).unwrap_or_default(), &pair.entry.value) {
                (text, ValueType::Text) => normalised(&text).into_owned(),
                (value, _) => value.into_owned(),
            }
        });
        values.collect()
    };
    let mut alike: HashMap<_, Vec<usize>> = HashMap::new();
    for (place, entry) in entries.iter().enumerate() {
        alike.entry(spelling(entry)).or_default().push(place);
    }
    for places in alike.into_values().filter(|places| places.len() > 1) {
        if places.iter().any(|place| owned[*place] == Owned::Nothing) {
            places
                .iter()
                .for_each(|place| owned[*place] = Owned::Unclear);
        }
    }
}

type Key<'a> = Cow<'a, [u8]>;

/// How closely a part's key must resemble an entry's.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Likeness {
    Equal,
    /// Equal apart from case and surrounding spaces, which servers often normalise.
    Normalised,
    /// The part's key is a resource name, such as `users/c`, whose last segment is the entry's key.
    LastSegment,
}

/// The values of one key in all entries and in all parts. An empty value means that the message has
/// no key.
struct Column<'a> {
    entries: Vec<Key<'a>>,
    parts: Vec<Key<'a>>,
    /// Whether keys that differ in case, spaces or a prefix may still be equal.
    is_loose: bool,
}

impl<'a> Column<'a> {
    fn of(
        key: &'a KeyPair,
        entries: &[&'a [u8]],
        parts: &[&'a [u8]],
        is_in_order: bool,
    ) -> Result<Self, Malformed> {
        // If the parts are bare numbers, 0 is an ordinary key and not a placeholder.
        let has_zero = key.part.steps.is_empty() && matches!(key.part.value, ValueType::Number(_));
        let of = |path: &Path, messages: &[&'a [u8]]| -> Result<_, _> {
            let keys = messages.iter().map(|message| path.key(message));
            keys.map(|it| {
                it.map(|it| {
                    if has_zero && it.is_empty() {
                        Cow::Borrowed(&[0][..])
                    } else {
                        it
                    }
                })
            })
            .collect()
        };
        Ok(Self {
            entries: of(&key.entry, entries)?,
            parts: of(&key.part, parts)?,
            is_loose: is_in_order && matches!(key.entry.value, ValueType::Text),
        })
    }

    fn pairs(&self) -> impl Iterator<Item = (&Key<'a>, &Key<'a>)> {
        self.entries.iter().zip(&self.parts)
    }

    fn likenesses(&self) -> &'static [Likeness] {
        if self.is_loose {
            &[Likeness::Equal, Likeness::Normalised, Likeness::LastSegment]
        } else {
            &[Likeness::Equal]
        }
    }

    fn entry(&self, entry: usize, likeness: Likeness) -> Key<'_> {
        match likeness {
            Likeness::Equal => Cow::Borrowed(&self.entries[entry]),
            _ => normalised(&self.entries[entry]),
        }
    }

    fn part(&self, part: usize, likeness: Likeness) -> Key<'_> {
        let key = &self.parts[part][..];
        match likeness {
            Likeness::Equal => Cow::Borrowed(key),
            Likeness::Normalised => normalised(key),
            Likeness::LastSegment => normalised(key.rsplit(|b| *b == b'/').next().unwrap_or(key)),
        }
    }

    /// Returns the index of each part that has a key, and whether that key resembles some entry's.
    fn matches(&self) -> Vec<(usize, bool)> {
        let keyed = (0..self.parts.len()).filter(|part| !self.parts[*part].is_empty());
        let mut matches: Vec<_> = keyed.map(|part| (part, false)).collect();
        for &likeness in self.likenesses() {
            let keys = (0..self.entries.len()).map(|entry| self.entry(entry, likeness));
            let keys: HashSet<_> = keys.filter(|key| !key.is_empty()).collect();
            for (part, matched) in matches.iter_mut().filter(|(_, matched)| !matched) {
                *matched = !keys.is_empty() && keys.contains(&self.part(*part, likeness));
            }
            if matches.iter().all(|(_, matched)| *matched) {
                break;
            }
        }
        matches
    }

    /// Returns whether at least one part's key resembles some entry's.
    fn has_one_match(&self) -> bool {
        self.matches().iter().any(|(_, matched)| *matched)
    }

    fn is_distinct(&self) -> bool {
        let mut seen = HashSet::with_capacity(self.entries.len());
        self.entries.iter().all(|key| seen.insert(key))
    }

    /// Returns whether the key of `part` resembles that of the entry at the same position.
    fn is_like_own(&self, part: usize) -> bool {
        let is_like =
            |likeness: &Likeness| self.entry(part, *likeness) == self.part(part, *likeness);
        part < self.entries.len() && self.likenesses().iter().any(is_like)
    }

    /// Returns whether some part has the key of an entry at another position.
    fn has_moved_part(&self) -> bool {
        let is_anothers = |(part, matched)| matched && !self.is_like_own(part);
        self.has_displaced_key() || self.matches().into_iter().any(is_anothers)
    }

    /// Returns whether some entry's exact key is absent from the part at its position, and present
    /// in another part.
    fn has_displaced_key(&self) -> bool {
        let wanted = self.pairs().filter(|(entry, part)| entry != part);
        let wanted: HashSet<_> = wanted.map(|(entry, _)| entry).collect();
        self.parts.iter().enumerate().any(|(part, key)| {
            !key.is_empty() && self.entries.get(part) != Some(key) && wanted.contains(key)
        })
    }
}

fn normalised(key: &[u8]) -> Key<'_> {
    let key = key.trim_ascii();
    match key.iter().all(|b| b.is_ascii() && !b.is_ascii_uppercase()) {
        true => key.into(),
        false => (String::from_utf8_lossy(key).to_lowercase().into_bytes()).into(),
    }
}

/// The state of a pairing in progress. Every entry starts as unclear.
struct Pairing<'a> {
    entries: &'a [&'a [u8]],
    parts: &'a [&'a [u8]],
    owned: Vec<Owned>,
}

impl<'a> Pairing<'a> {
    fn new(entries: &'a [&'a [u8]], parts: &'a [&'a [u8]]) -> Self {
        Self {
            entries,
            parts,
            owned: vec![Owned::Unclear; entries.len()],
        }
    }

    /// Gives the entries that share a key the parts with that key, in order. If their numbers
    /// differ, nothing shows whose part is missing, so the entries become unclear. Entries that are
    /// already known to have no part stay so.
    fn pair_ties_in_order(&mut self, column: &Column<'_>) {
        let mut groups: HashMap<_, (Vec<_>, Vec<_>)> = HashMap::new();
        for (entry, key) in column.entries.iter().enumerate() {
            groups.entry(key).or_default().0.push(entry);
        }
        for (part, key) in column
            .parts
            .iter()
            .enumerate()
            .filter(|(_, key)| !key.is_empty())
        {
            groups.entry(key).or_default().1.push(part);
        }
        for (entries, parts) in groups.values().filter(|(entries, _)| entries.len() > 1) {
            for (turn, &entry) in entries.iter().enumerate() {
                if entries.len() == parts.len() {
                    self.owned[entry] = Owned::Part(parts[turn]);
                } else if self.owned[entry] != Owned::Nothing {
                    self.owned[entry] = Owned::Unclear;
                }
            }
        }
    }

    /// Returns a doubt if the keys in `column` contradict the entries: an entry has several parts,
    /// or a part matches no entry while an entry lacks a part. A part may then carry another
    /// entry's key.
    fn doubt(&self, column: &Column<'_>) -> Option<Doubt> {
        let is_exact = |(entry, owned): (usize, &Owned)| match owned {
            Owned::Part(part) => column.entries[entry] == column.parts[*part],
            _ => false,
        };
        if self.owned.iter().enumerate().all(is_exact) {
            return None;
        }
        if self.owned.iter().any(|owned| owned.parts().len() > 1) {
            return Some(Doubt::Repeated);
        }
        let mut is_asked: Vec<_> = self.parts.iter().map(|part| part.is_empty()).collect();
        for (part, matched) in column.matches() {
            is_asked[part] |= matched;
        }
        let has_none = |entry: usize| !self.owned[entry].parts().iter().any(|part| is_asked[*part]);
        // The upstream may assign a key that an entry leaves empty.
        let has_key = |entry: &usize| !column.entries[*entry].is_empty();
        let lacks = (0..self.entries.len()).filter(has_key).any(has_none);
        (lacks && is_asked.contains(&false)).then_some(Doubt::Unasked)
    }

    /// Pairs all entries with the `parts` that have their keys in `column`. `is_in_order` says
    /// whether the rule promises the order of the parts.
    fn pair(&mut self, column: &Column<'_>, mut parts: Vec<usize>, is_in_order: bool) {
        let mut entries = Vec::from_iter(0..self.entries.len());
        for &likeness in column.likenesses() {
            let mut groups: HashMap<_, (Vec<_>, Vec<_>)> = HashMap::new();
            for entry in entries.drain(..) {
                let key = column.entry(entry, likeness);
                groups.entry(key).or_default().0.push(entry);
            }
            for part in parts.drain(..) {
                let key = column.part(part, likeness);
                groups.entry(key).or_default().1.push(part);
            }
            for (key, (own_entries, own_parts)) in groups {
                if key.is_empty() || own_entries.is_empty() || own_parts.is_empty() {
                    entries.extend(own_entries);
                    parts.extend(own_parts);
                } else {
                    self.pair_group(own_entries, own_parts);
                }
            }
            entries.sort_unstable();
            parts.sort_unstable();
        }
        self.pair_rest(column, entries, &parts, is_in_order);
    }

    /// Pairs `entries` and `parts` that all have one key, as far as the result cannot be wrong.
    fn pair_group(&mut self, entries: Vec<usize>, parts: Vec<usize>) {
        let are_equal =
            |all: &[&[u8]], some: &[usize]| some.iter().all(|i| all[*i] == all[some[0]]);
        let are_entries_equal = are_equal(self.entries, &entries);
        match (&entries[..], &parts[..]) {
            ([entry], [_, _, ..]) => self.owned[*entry] = Owned::Parts(parts),
            (_, [part]) if are_entries_equal => {
                (entries.iter()).for_each(|entry| self.owned[*entry] = Owned::Part(*part));
            }
            _ if entries.len() == parts.len()
                && (are_entries_equal || are_equal(self.parts, &parts)) =>
            {
                for (entry, part) in entries.into_iter().zip(parts) {
                    self.owned[entry] = Owned::Part(part);
                }
            }
            _ => {}
        }
    }

    /// Pairs the `entries` and `parts` that are left, because they have no key or one that the
    /// other side lacks.
    fn pair_rest(
        &mut self,
        column: &Column<'_>,
        mut entries: Vec<usize>,
        parts: &[usize],
        is_in_order: bool,
    ) {
        let is_keyless = |entry: &usize| column.entries[*entry].is_empty();
        if let [part] = *parts {
            let has_key = !column.parts[part].is_empty();
            let keyless = Vec::from_iter(entries.iter().copied().filter(is_keyless));
            let has_one_each = self.entries.len() == self.parts.len();
            let owner = match (&keyless[..], &entries[..]) {
                // A default key, such as 0, looks absent in both the entry and its part.
                ([entry], _) if !has_key => *entry,
                // Pair the last entry and part by elimination, unless their keys differ: the part
                // may then be a further record, and the entry may have none.
                (_, [entry])
                    if has_one_each
                        && (!has_key
                            || is_keyless(entry)
                            || is_in_order
                            || self.entries.len() == 1) =>
                {
                    *entry
                }
                _ => return,
            };
            self.owned[owner] = Owned::Part(part);
            entries.retain(|entry| *entry != owner);
        } else if !parts.is_empty() {
            return;
        }
        for entry in entries {
            self.owned[entry] = Owned::Nothing;
        }
    }
}
