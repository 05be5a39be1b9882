//! Gives equal maps equal bytes in a partition.
//!
//! The entries of a map have no order, and clients in Go and Python write them in a random one.
//! Calls with the same labels would then hardly ever share a batch. So the entries are sorted by
//! their keys, in the bytes that are compared and written once for all; the calls themselves
//! stay as they came.
//!
//! A map with a repeated key keeps its order, since a decoder takes the last value.

use std::ops::Range;

use bytes::{Bytes, BytesMut};

use super::message_type::{KnownField, MessageType};
use crate::wire::encoding::{Kind, Record, key, records};

/// Most entries that are sorted in one call. More stay as they came, so that no call keeps
/// others waiting.
const MAX_ENTRIES: usize = 1024;
/// Most bytes that are sorted in one call: they are copied once for each map around them.
const MAX_BYTES: usize = 64 << 10;
/// The number of the key in a map's entry.
const KEY: u32 = 1;

/// Where maps are in the fields that all calls of a batch share.
#[derive(Debug)]
pub(crate) struct Maps {
    request: usize,
    /// For each message type, its fields that are maps or hold one.
    types: Vec<Vec<Holder>>,
}

/// A field that is a map, or a message with a map at any depth.
#[derive(Clone, Copy, Debug)]
struct Holder {
    number: u32,
    /// The type of the message, or of the map's entries.
    within: usize,
    /// What the keys are, if the field is a map.
    key: Option<Kind>,
}

/// An entry of a map: its place in a message, and what it is sorted by.
#[derive(Clone, Debug)]
struct Entry {
    place: Range<usize>,
    map: u32,
    /// The key if it is a number, and where it is if it is text.
    number: u64,
    text: Range<usize>,
}

impl Maps {
    /// The maps in the fields of `request`, except for the one that holds entries. `None` if
    /// there are none.
    pub(crate) fn of(
        messages: &[MessageType],
        request: usize,
        batched: Option<u32>,
    ) -> Option<Self> {
        let mut types = vec![Vec::new(); messages.len()];
        // A type can hold itself, so this goes on until no further type is found to hold a map.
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

    /// `shared` with the entries of every map in the order of their keys. They are top-level
    /// fields of a request that has been scanned.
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

    /// The records of `message`, of type `index`, that are entries of maps or hold some.
    fn held(&self, index: usize, message: &[u8]) -> impl Iterator<Item = (Holder, Record)> {
        records(message).flatten().filter_map(move |record| {
            let mut holders = self.types[index].iter();
            let holder = holders.find(|holder| holder.number == record.number)?;
            Some((*holder, record))
        })
    }

    /// How many entries all maps in `message` have together.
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
        // Each entry goes where another one was, so that all other fields stay in order.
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

/// The fields of `message` that are maps, or whose types are known to hold one.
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

/// The key of a map's `entry` as every decoder reads it: a number, or the place of a text in
/// `message`. If the key is there twice, the last one counts; if it is absent, it is 0 or empty.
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
