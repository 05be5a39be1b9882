//! Extracts evidence about a plan's guesses from the replies to single calls. All parts of such a
//! reply certainly belong to its one caller, so they show whether a guessed key is really repeated.
//! The proxy's run-time checks collect the evidence.

use super::{
    doubt::Doubt,
    pairing::{Column, is_echoed},
};
use crate::{
    encoding::{elements_of, key_hash, records},
    plan::{Matching, Missing, Plan},
    request::{
        Piece,
        rows::{Node, read},
    },
};

/// An assumption that a plan makes about its upstream, and that the policy does not confirm.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Guess {
    /// If parts are reordered, the fields that they share with their entries identify them.
    Clues,
    /// Each part repeats the key of its entry.
    Key,
    /// A model has one output row of a fixed shape for each input row.
    Rows,
}

/// How the parts of one call repeat a field of its entries. The variants are ordered from the
/// weakest sign of a key to the strongest.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Echo {
    /// Some part has a value that no entry has.
    Different,
    /// The parts have the values of other entries, and none has that of the entry at its own
    /// position. They may be reordered, or each may name its record's partner.
    Permuted,
    /// The parts repeat the entries' values.
    Same,
}

/// The `Echo` of each guessed field, or `None` for a field that the entries or the parts lack. The
/// list is empty if the reply has no part.
pub type Echoes = Vec<Option<Echo>>;

impl Plan {
    /// Returns the assumption that this plan makes, if any.
    pub fn guess(&self) -> Option<Guess> {
        match &self.shape.matching {
            _ if self.shape.has_models => Some(Guess::Rows),
            Matching::Key(_) if self.shape.is_inferred => Some(Guess::Key),
            Matching::Position(clues) if !clues.is_empty() => Some(Guess::Clues),
            _ => None,
        }
    }

    /// Returns, for each guessed field, whether it is an id. An inferred key counts as one field.
    pub fn guessed_fields(&self) -> Vec<bool> {
        match &self.shape.matching {
            Matching::Position(clues) => clues.iter().map(|clue| clue.identifies).collect(),
            Matching::Key(_) if self.shape.is_inferred => vec![true],
            Matching::Key(_) | Matching::Index(_) => Vec::new(),
        }
    }

    /// Returns how the batch method's `reply` to one `piece` repeats the guessed fields.
    ///
    /// Returns `None` if the list of parts cannot be read, or if parts are matched by key, the
    /// reply has none, and the policy resends such a call unbatched. A complete reply also updates
    /// the piece's record of which fields are set in complete replies.
    pub fn echoes(&self, reply: &[u8], piece: &Piece) -> Option<Echoes> {
        let list = self
            .shape
            .reply
            .split
            .as_ref()
            .map(|shape| shape.subresponse);
        let mut parts = Vec::new();
        let within = match &self.shape.parts_holder {
            Some(holder) => holder.find(reply).ok()??,
            None => reply.into(),
        };
        for record in records(&within)
            .flatten()
            .filter(|it| Some(it.number) == list)
        {
            elements_of(&record, &within, self.shape.part_wire(), &mut parts).ok()?;
        }
        if parts.len() >= piece.entries() as usize {
            Doubt::of_silence(self, &piece.learned, reply, false);
        }
        let is_keyed = matches!(self.shape.matching, Matching::Key(_));
        if is_keyed && parts.is_empty() && self.shape.missing == Some(Missing::Alone) {
            return None;
        }
        if parts.is_empty() {
            return Some(Echoes::new());
        }
        Some(self.echoes_in(&parts, piece))
    }

    /// Returns how the `reply` of the caller's own method repeats the guessed fields of `piece`.
    /// Returns `None` unless that reply has the type of a part.
    pub fn own_echoes(&self, reply: &[u8], piece: &Piece) -> Option<Echoes> {
        let is_part = self.shape.own_reply_is_part;
        is_part.then(|| self.echoes_in(&[reply], piece))
    }

    fn echoes_in(&self, parts: &[&[u8]], piece: &Piece) -> Echoes {
        let entries = self.entries(&[piece]);
        let entries: Vec<_> = entries.iter().collect();
        let compare = |pair| {
            Some(if !is_echoed(pair, &entries, parts)? {
                Echo::Different
            } else if Column::of(pair, &entries, parts).ok()?.is_deranged() {
                Echo::Permuted
            } else {
                Echo::Same
            })
        };
        match &self.shape.matching {
            Matching::Position(clues) => clues.iter().map(|clue| compare(&clue.key)).collect(),
            Matching::Key(key) => {
                vec![key.iter().filter_map(compare).min()]
            }
            Matching::Index(_) => Vec::new(),
        }
    }

    /// Returns a hash of the shapes that one row has in the tensors of `reply`. Returns `None`
    /// unless the reply has exactly `rows` rows.
    pub fn row_shapes(&self, reply: &[u8], rows: u32) -> Option<u64> {
        let (_, tree) = read::tree(
            &self.shape.table.as_ref()?.reply,
            reply,
            Some(rows as usize),
        )?;
        Some(shapes(&tree))
    }
}

/// Hashes the shapes in `tree`. The hashes are summed, because servers list their outputs in any
/// order.
fn shapes(tree: &[Node<'_>]) -> u64 {
    let hashes = tree.iter().map(|node| match node {
        Node::Shape(_, sizes) => {
            let sizes: Vec<u8> = sizes.iter().flat_map(|it| it.to_le_bytes()).collect();
            key_hash([&sizes[..]])
        }
        Node::Message(_, within) => shapes(within),
        _ => 0,
    });
    hashes.fold(0, u64::wrapping_add)
}
