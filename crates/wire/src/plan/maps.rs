//! Sorts the map fields in a call's partition, so that equal maps have equal bytes. The scan uses
//! this when it builds the partition.
//!
//! A protobuf map is unordered, and Go and Python clients write its entries in random order.
//! Without sorting, calls with the same labels would hardly ever share a batch. Only the
//! partition's bytes are sorted, which are compared between calls and written once for each batch.
//! The calls' own messages stay unchanged.
//!
//! If a map has a duplicate key, the maps in that message keep their order, since a decoder takes
//! the last value for a key.

use std::ops::Range;

use bytes::{Bytes, BytesMut};

use super::message_type::{KnownField, MessageType};
use crate::encoding::{Kind, Record, key, records};

/// Maximum number of map entries in a call that is sorted. A call with more is left unsorted, so
/// that it does not delay other calls.
const MAX_ENTRIES: usize = 1024;
/// Maximum size of the fields that are sorted, in bytes. Sorting copies them once for each level of
/// nested maps.
const MAX_BYTES: usize = 64 << 10;
/// The field number of the key in a map entry.
const KEY: u32 = 1;

/// The locations of the maps in the request fields that all calls of a batch share.
#[derive(Debug)]
pub(crate) struct Maps {
    request: usize,
    /// For each message type, the fields that are maps or contain one.
    types: Vec<Vec<Holder>>,
}

/// A field that is a map, or a message with a map at any depth.
#[derive(Clone, Copy, Debug)]
struct Holder {
    number: u32,
    /// The type of the message, or of the map's entries.
    within: usize,
    /// The kind of the keys, if the field is a map.
    key: Option<Kind>,
}

/// A map entry's position in its message, and its sort key.
#[derive(Clone, Debug)]
struct Entry {
    place: Range<usize>,
    /// The field number of the map.
    map: u32,
    /// The key, if it is a number. Otherwise 0.
    number: u64,
    /// The position of the key in the message, if the key is a string. Otherwise empty.
    text: Range<usize>,
}

impl Maps {
    /// Finds the maps in the message type `request`. Returns `None` if there are none outside the
    /// field `batched`.
    pub(crate) fn of(
        messages: &[MessageType],
        request: usize,
        batched: Option<u32>,
    ) -> Option<Self> {
        let mut types = vec![Vec::new(); messages.len()];
        // Types can be recursive, so iterate until no further field is found to contain a map.
        loop {
            let held = |message: &MessageType| holders(message, messages, &types);
            let now: Vec<_> = messages.iter().map(held).collect();
            let grown = now
                .iter()
                .zip(&types)
                .any(|(now, old)| now.len() > old.len());
            types = now;
            if !grown {
                break;
            }
        }
        let mut shared = types[request].iter();
        let any = shared.any(|holder| Some(holder.number) != batched);
        any.then_some(Self { request, types })
    }

    /// Returns `shared` with the entries of each map sorted by key, unless it exceeds `MAX_ENTRIES`
    /// or `MAX_BYTES`. `shared` must consist of top-level records of a request that has passed the
    /// scan.
    pub(crate) fn sorted(&self, shared: Bytes) -> Bytes {
        match self.entries(self.request, &shared) {
            2..=MAX_ENTRIES if shared.len() <= MAX_BYTES => {
                let mut bytes = BytesMut::from(&shared[..]);
                self.sort(self.request, &mut bytes);
                bytes.freeze()
            }
            _ => shared,
        }
    }

    /// Returns the records of `message` that are map entries or may contain some. `index` is the
    /// message's type.
    fn held(&self, index: usize, message: &[u8]) -> impl Iterator<Item = (Holder, Record)> {
        records(message).flatten().filter_map(move |record| {
            let mut holders = self.types[index].iter();
            let holder = holders.find(|holder| holder.number == record.number)?;
            Some((*holder, record))
        })
    }

    /// Returns the total number of map entries in `message`, at any depth.
    fn entries(&self, index: usize, message: &[u8]) -> usize {
        let held = self.held(index, message).map(|(holder, record)| {
            let within = self.entries(holder.within, record.payload(message));
            usize::from(holder.key.is_some()) + within
        });
        held.sum()
    }

    fn sort(&self, index: usize, message: &mut [u8]) {
        let held: Vec<_> = self.held(index, message).collect();
        for (holder, record) in &held {
            self.sort(holder.within, &mut message[record.payload..record.end]);
        }
        let entry = |(holder, record): &(Holder, Record)| {
            let (number, text) = key_of(holder.key?, message, record);
            Some(Entry {
                place: record.start..record.end,
                map: holder.number,
                number,
                text,
            })
        };
        let entries: Vec<_> = held.iter().filter_map(entry).collect();
        let key = |entry: &Entry| (entry.map, entry.number, &message[entry.text.clone()]);
        let in_order = |entries: &[Entry]| entries.is_sorted_by(|one, next| key(one) < key(next));
        if in_order(&entries) {
            return;
        }
        let mut sorted = entries.clone();
        sorted.sort_unstable_by(|one, other| key(one).cmp(&key(other)));
        if !in_order(&sorted) {
            return; // A key is repeated.
        }
        // Put each entry in the position of another entry, so that all other fields keep their
        // order.
        let (mut bytes, mut at) = (Vec::with_capacity(message.len()), 0);
        for (old, new) in entries.iter().zip(&sorted) {
            bytes.extend_from_slice(&message[at..old.place.start]);
            bytes.extend_from_slice(&message[new.place.clone()]);
            at = old.place.end;
        }
        bytes.extend_from_slice(&message[at..]);
        message.copy_from_slice(&bytes);
    }
}

/// Returns the fields of `message` that are maps, or whose types contain one according to `types`.
fn holders(message: &MessageType, messages: &[MessageType], types: &[Vec<Holder>]) -> Vec<Holder> {
    let holder = |known: &KnownField| {
        let field = &known.field;
        let Kind::Message(within) = field.kind else {
            return None;
        };
        let key = messages[within].field(KEY).ok().filter(|_| field.map);
        let key = key.map(|key| messages[within].fields[key].field.kind);
        (key.is_some() || !types[within].is_empty()).then_some(Holder {
            number: field.number,
            within,
            key,
        })
    };
    message.fields.iter().filter_map(holder).collect()
}

/// Returns the key of a map `entry` as a decoder reads it: a number, or the position of a string in
/// `message`. If the key occurs twice, the last one wins. An absent key is 0 or empty.
fn key_of(kind: Kind, message: &[u8], entry: &Record) -> (u64, Range<usize>) {
    let held = &message[entry.payload..entry.end];
    let found = records(held)
        .flatten()
        .filter(|record| record.number == KEY);
    match (found.last(), kind) {
        (None, _) => (0, 0..0),
        (Some(key), Kind::Text) => (0, entry.payload + key.payload..entry.payload + key.end),
        (Some(key), kind) => (key::number(kind, &held[..key.end], key.payload), 0..0),
    }
}
