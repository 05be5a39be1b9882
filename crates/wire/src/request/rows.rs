//! Merges requests whose rows lie in parallel columns or in tensors. `reply/rows.rs` uses the same
//! tree to split their replies.
//!
//! A [`Table`] says which fields hold rows, and which count them. A message is read into a tree of
//! [`Node`]s. The tree without its rows is the *skeleton*, and serves as the call's partition:
//! calls share a batch only if their names, types and other dimensions are equal. For example,
//! tensors of the shapes `[2, 8]` and `[3, 8]` merge into one of `[5, 8]`, but `[2, 8]` and
//! `[2, 4]` do not merge.
//!
//! A message whose sizes disagree with its row count has no tree, and is sent unbatched.

pub(crate) mod read;

use std::borrow::Cow;

use bytes::{BufMut, Bytes};

use super::{Reason, piece::Piece};
use crate::{
    encoding::{WireType, put_len, put_tag, records},
    plan::table::{Element, Table},
};

impl Element {
    /// Returns the number of values in `encoded`, or `None` if this encoding cannot be counted.
    fn count(self, encoded: &[u8]) -> Option<usize> {
        match self {
            Self::Fixed(size) => encoded.len().checked_div(size),
            Self::Bits(bits) => (8 * encoded.len()).checked_div(bits),
            Self::Varint => Some(encoded.iter().filter(|byte| **byte < 0x80).count()),
            Self::Record => Some(records(encoded).count()),
            Self::Prefixed => None,
        }
    }

    /// Returns the offset at which the first `count` values of `encoded` end, or `None` if it has
    /// fewer.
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

/// One field of a message that has rows. A variant's `u32` is the field number.
#[derive(Clone, Debug)]
pub(crate) enum Node<'a> {
    /// A whole record that does not depend on the rows.
    Same(&'a [u8]),
    /// The whole record of a map entry that does not depend on the rows. Map entries may be in any
    /// order.
    MapEntry(&'a [u8]),
    CallId(u32, &'a [u8]),
    Count(u32),
    Largest(u32, usize),
    /// A tensor's dimensions after the first, which is the number of rows.
    Shape(u32, Vec<usize>),
    Values {
        number: u32,
        element: Element,
        /// The number of values in one row.
        width: usize,
        encoded: Cow<'a, [u8]>,
    },
    Indexes(u32, Vec<usize>),
    Message(u32, Vec<Self>),
}

impl Table {
    /// Returns the number of rows and the skeleton of `request`. Fails if its sizes disagree, or if
    /// it has at least `max_parts` fields and dimensions.
    pub(super) fn measure(&self, request: &[u8], max_parts: usize) -> Result<(u32, Bytes), Reason> {
        let (rows, tree) = read::bounded_tree(&self.request, request, None, max_parts)?;
        let rows = u32::try_from(rows).map_err(|_| Reason::MixedDiscriminator)?;
        let mut partition = Vec::new();
        skeleton(&tree, &mut partition);
        Ok((rows, partition.into()))
    }

    /// Returns one request with the rows of all `pieces`, which must have the same skeleton.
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

/// Writes the skeleton of `tree`. Two trees yield equal bytes exactly if they differ only in their
/// rows and call ids.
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
    // The sort must be stable, because the later of two entries with the same key wins.
    maps.sort_by_key(|record| map_key(record));
    for record in maps {
        out.put_u8(0);
        out.extend_from_slice(record);
    }
    out.put_u8(5);
}

/// Returns the field number and the key of the map entry in `record`.
fn map_key(record: &[u8]) -> Option<(u32, &[u8])> {
    let outer = records(record).next()?.ok()?;
    let entry = outer.payload(record);
    let key = records(entry).flatten().filter(|r| r.number == 1).last();
    Some((outer.number, key.map_or(&[], |key| key.payload(entry))))
}

/// Writes one message with the structure of the first of `trees`, and the values of all of them.
/// `rows` is their total number of rows.
pub(crate) fn write(trees: &[&[Node<'_>]], rows: usize, out: &mut Vec<u8>) {
    // Equal skeletons put every node at the same position in all trees, except for map entries.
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
