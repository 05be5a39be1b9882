//! Joins requests whose rows lie in parallel columns or in tensors.
//!
//! A [`Table`] says which fields hold rows, and which count them. A message is read into a tree
//! of [`Node`]s. Everything in the tree but the rows is its skeleton, which is the call's
//! partition: calls share a batch only if their names, types and other dimensions are equal. A
//! message whose sizes disagree with its count has no tree, and shares no batch.

pub(crate) mod read;

use std::borrow::Cow;

use bytes::{BufMut, Bytes};

use super::{Reason, piece::Piece};
use crate::wire::{
    encoding::{WireType, put_len, put_tag, records},
    plan::table::{Element, Table},
};

impl Element {
    /// How many values `encoded` has.
    fn count(self, encoded: &[u8]) -> Option<usize> {
        match self {
            Self::Fixed(size) => encoded.len().checked_div(size),
            Self::Bits(bits) => (8 * encoded.len()).checked_div(bits),
            Self::Varint => Some(encoded.iter().filter(|byte| **byte < 0x80).count()),
            Self::Record => Some(records(encoded).count()),
            Self::Prefixed => None,
        }
    }

    /// Where the first `count` values of `encoded` end; `None` if it has fewer.
    pub(crate) fn end_of(self, encoded: &[u8], count: usize) -> Option<usize> {
        let end = match self {
            _ if count == 0 => 0,
            Self::Fixed(size) => count.checked_mul(size)?,
            Self::Bits(bits) => count.checked_mul(bits)? / 8,
            Self::Varint => {
                let ends = encoded.iter().enumerate().filter(|(_, byte)| **byte < 0x80);
                ends.map(|(at, _)| at + 1).nth(count - 1)?
            }
            Self::Record => records(encoded).nth(count - 1)?.ok()?.end,
            Self::Prefixed => (0..count).try_fold(0_usize, |at, _| {
                let len = u32::from_le_bytes(*encoded.get(at..)?.first_chunk()?);
                (at + 4).checked_add(len as usize)
            })?,
        };
        (end <= encoded.len()).then_some(end)
    }
}

/// One field of a message that has rows.
#[derive(Clone, Debug)]
pub(crate) enum Node<'a> {
    /// A whole record that does not depend on the rows.
    Same(&'a [u8]),
    /// The whole record of a map's entry, which does not depend on the rows. Map entries may come
    /// in any order.
    MapEntry(&'a [u8]),
    CallId(u32, &'a [u8]),
    Count(u32),
    Largest(u32, usize),
    /// The dimensions after the first.
    Shape(u32, Vec<usize>),
    Values {
        number: u32,
        element: Element,
        /// Values in one row.
        width: usize,
        encoded: Cow<'a, [u8]>,
    },
    Indexes(u32, Vec<usize>),
    Message(u32, Vec<Self>),
}

impl Table {
    /// The number of rows and the skeleton of a request, unless its sizes disagree, or it has
    /// `max_parts` fields and dimensions or more.
    pub(super) fn measure(&self, request: &[u8], max_parts: usize) -> Result<(u32, Bytes), Reason> {
        let (rows, tree) = read::bounded_tree(&self.request, request, None, max_parts)?;
        let rows = u32::try_from(rows).map_err(|_| Reason::MixedDiscriminator)?;
        let mut partition = Vec::new();
        skeleton(&tree, &mut partition);
        Ok((rows, partition.into()))
    }

    /// One request with the rows of all `pieces`, which have one skeleton.
    pub(super) fn join(&self, pieces: &[&Piece]) -> Vec<u8> {
        if let [piece] = pieces {
            return piece.message.to_vec();
        }
        let trees = pieces.iter().map(|piece| {
            let read = read::tree(&self.request, &piece.message, None);
            let (_, mut tree) = read.expect("the scan has read it");
            tree.retain(|node| !matches!(node, Node::CallId(..)));
            tree
        });
        let trees: Vec<_> = trees.collect();
        let trees: Vec<_> = trees.iter().map(Vec::as_slice).collect();
        let mut joined = Vec::new();
        write(&trees, rows_of(pieces), &mut joined);
        joined
    }
}

pub(crate) fn rows_of(pieces: &[&Piece]) -> usize {
    pieces.iter().map(|piece| piece.entries as usize).sum()
}

/// Writes bytes that are equal for two trees exactly if they differ in nothing but their rows.
fn skeleton(tree: &[Node<'_>], out: &mut Vec<u8>) {
    let mut maps = Vec::new();
    for node in tree {
        let mut mark = |kind: u8, number: u32, sizes: &[usize]| {
            out.put_u8(kind);
            put_len(out, number as usize);
            put_len(out, sizes.len());
            sizes.iter().for_each(|size| put_len(out, *size));
        };
        match node {
            Node::CallId(..) => {}
            Node::MapEntry(record) => maps.push(*record),
            Node::Same(record) => {
                out.put_u8(0);
                out.extend_from_slice(record);
            }
            Node::Count(number) | Node::Largest(number, _) | Node::Indexes(number, _) => {
                mark(1, *number, &[])
            }
            Node::Shape(number, rest) => mark(2, *number, rest),
            Node::Values { number, width, .. } => mark(3, *number, &[*width]),
            Node::Message(number, within) => {
                mark(4, *number, &[]);
                skeleton(within, out);
            }
        }
    }
    // Stable, since the later of two entries with one key counts.
    maps.sort_by_key(|record| map_key(record));
    for record in maps {
        out.put_u8(0);
        out.extend_from_slice(record);
    }
    out.put_u8(5);
}

/// The number of a map, and the key of this entry of it.
fn map_key(record: &[u8]) -> Option<(u32, &[u8])> {
    let outer = records(record).next()?.ok()?;
    let entry = outer.payload(record);
    let key = records(entry).flatten().filter(|r| r.number == 1).last();
    Some((outer.number, key.map_or(&[], |key| key.payload(entry))))
}

/// Writes the first of `trees` with the values of all of them, which have `rows` together.
pub(crate) fn write(trees: &[&[Node<'_>]], rows: usize, out: &mut Vec<u8>) {
    // The nodes that the skeleton has in order are at the same places in all trees.
    let is_ordered = |node: &&Node<'_>| !matches!(node, Node::MapEntry(_));
    let mut others: Vec<_> = trees.iter().map(|t| t.iter().filter(is_ordered)).collect();
    for node in trees[0] {
        let peers = others.iter_mut().filter(|_| is_ordered(&node));
        let peers: Vec<_> = peers.filter_map(Iterator::next).collect();
        let mut content = Vec::new();
        let number = match node {
            Node::Same(record) | Node::MapEntry(record) => {
                out.extend_from_slice(record);
                continue;
            }
            Node::Count(number) => {
                put_tag(out, *number, WireType::Varint);
                put_len(out, rows);
                continue;
            }
            Node::Largest(number, own) => {
                let all = peers.iter().map(|peer| match peer {
                    Node::Largest(_, value) => value,
                    _ => own,
                });
                put_tag(out, *number, WireType::Varint);
                put_len(out, *all.max().unwrap_or(own));
                continue;
            }
            Node::CallId(number, id) => {
                content.extend_from_slice(id);
                number
            }
            Node::Shape(number, rest) => {
                put_len(&mut content, rows);
                rest.iter().for_each(|size| put_len(&mut content, *size));
                number
            }
            Node::Indexes(_, indexes) if indexes.is_empty() => continue,
            Node::Indexes(number, indexes) => {
                indexes.iter().for_each(|row| put_len(&mut content, *row));
                number
            }
            Node::Values {
                number, element, ..
            } => {
                let values = peers.iter().filter_map(|peer| match peer {
                    Node::Values { encoded, .. } => Some(encoded),
                    _ => None,
                });
                if *element != Element::Record {
                    put_tag(out, *number, WireType::Len);
                    put_len(out, values.clone().map(|encoded| encoded.len()).sum());
                }
                values.for_each(|encoded| out.extend_from_slice(encoded));
                continue;
            }
            Node::Message(number, _) => {
                let within = peers.iter().filter_map(|peer| match peer {
                    Node::Message(_, within) => Some(&within[..]),
                    _ => None,
                });
                write(&within.collect::<Vec<_>>(), rows, &mut content);
                number
            }
        };
        put_tag(out, *number, WireType::Len);
        put_len(out, content.len());
        out.extend_from_slice(&content);
    }
}
