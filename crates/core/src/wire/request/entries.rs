//! The entries of a batch as the upstream gets them: equal reads once, and each with its
//! generated id.

use std::{collections::HashMap, ops::Range};

use bytes::BytesMut;

use super::piece::Piece;
use crate::wire::{
    encoding::{Keys, WireType, composite, elements_of, key_hash, put_len, put_tag, records},
    plan::{Matching, Plan},
};

/// The most bytes that a generated id adds to an entry: a tag, a length and six digits, and one
/// more for the entry's own length.
pub(crate) const ID_BYTES: usize = 13;

/// The entries that are sent.
#[derive(Debug, Default)]
pub(crate) struct Entries {
    /// Their records, one after the other.
    pub(crate) encoded: BytesMut,
    /// Where each one's payload is.
    spans: Vec<Range<usize>>,
    /// For each entry of each call, which of those that are sent it is.
    pub(crate) places: Vec<usize>,
}

impl Entries {
    pub(crate) fn len(&self) -> usize {
        self.spans.len()
    }

    pub(crate) fn iter(&self) -> impl Iterator<Item = &[u8]> {
        self.spans.iter().map(|span| &self.encoded[span.clone()])
    }
}

impl Plan {
    /// Whether a batch has other entries than those of its calls.
    #[inline]
    pub(crate) fn rewrites_entries(&self) -> bool {
        self.rules.deduplicates()
            || self.rules.generated_id.is_some()
            || self.rules.has_call_id()
            || self.rules.entries_holder.is_some()
    }

    /// A hash by which a call is recognised when it is made again: that of its entries' keys, or else
    /// of its entries.
    #[doc(hidden)]
    #[must_use]
    pub fn entries_hash(&self, piece: &Piece) -> u64 {
        match piece.key_hashes() {
            [] => key_hash(self.entries(&[piece]).iter()),
            keys => keys.iter().fold(0, |all, key| all.wrapping_add(*key)),
        }
    }

    pub(crate) fn entries(&self, pieces: &[&Piece]) -> Entries {
        self.entries_of(pieces, self.rules.deduplicates())
    }

    pub(super) fn entries_of(&self, pieces: &[&Piece], deduplicates: bool) -> Entries {
        let len = pieces.iter().map(|piece| piece.merged_len).sum();
        let mut all = vec![0; len];
        let unused = self.write_entries(pieces.iter().copied(), &mut all);
        all.truncate(len - unused);
        let mut entries = Entries::default();
        entries.encoded.reserve(len);
        let mut seen = HashMap::new();
        let (wire, mut elements) = (
            self.rules.entry_numbers.unwrap_or(WireType::Len),
            Vec::new(),
        );
        for record in records(&all).flatten() {
            // The scan has found it well-formed.
            _ = elements_of(&record, &all, wire, &mut elements);
        }
        for entry in elements {
            let next = entries.len();
            let place = match deduplicates {
                true => *seen.entry(entry).or_insert(next),
                false => next,
            };
            entries.places.push(place);
            if place == next {
                let (id, out) = (self.id_field(place), &mut entries.encoded);
                put_tag(out, self.batched, wire);
                if wire == WireType::Len {
                    put_len(out, entry.len() + id.len());
                }
                let start = out.len();
                out.extend_from_slice(entry);
                out.extend_from_slice(&id);
                entries.spans.push(start..out.len());
            }
        }
        entries
    }

    /// The record with the id of the entry at `place`. Ids begin at 1, since 0 reads as absent.
    fn id_field(&self, place: usize) -> Vec<u8> {
        let mut record = Vec::new();
        if let Some((number, wire)) = self.rules.generated_id {
            put_tag(&mut record, number, wire);
            if wire == WireType::Len {
                let digits = (place + 1).to_string();
                put_len(&mut record, digits.len());
                record.extend_from_slice(digits.as_bytes());
            } else {
                put_len(&mut record, place + 1);
            }
        }
        record
    }

    /// The hashes of the keys by which the parts of `piece` will be found, if a batch must not
    /// have one of them twice: the reply could not tell such entries apart.
    pub(crate) fn match_keys(&self, piece: &Piece) -> Option<Keys> {
        let (fields, is_guessed): (Vec<_>, _) = match &self.rules.matching {
            Matching::Key(_) if self.rules.generated_id.is_some() || self.rules.is_sequential => {
                return None;
            }
            Matching::Key(pairs) => (pairs.iter().map(|pair| &pair.entry).collect(), false),
            Matching::Position(clues) if piece.learned.reorders() => {
                let clues = clues.iter().filter(|clue| clue.identifies);
                let clues = clues.filter(|clue| !clue.is_whole_entry);
                (clues.map(|clue| &clue.key.entry).collect(), true)
            }
            Matching::Position(_) | Matching::Index(_) => return None,
        };
        let entries = self.entries(&[piece]);
        let mut keys = Keys::default();
        for entry in entries.iter() {
            // The scan has found the entry well-formed.
            let key = composite(fields.iter().copied(), entry).unwrap_or_default();
            if !(is_guessed && key.is_empty()) {
                keys.push(key_hash([&key[..]]));
            }
        }
        Some(keys)
    }
}
