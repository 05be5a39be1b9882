//! Compares what a plan only guesses with the replies to single calls, all of whose parts are
//! certainly their caller's.

use super::{
    doubt::Doubt,
    pairing::{Column, is_echoed},
};
use crate::wire::{
    encoding::{elements_of, key_hash, records},
    plan::{Matching, Missing, Plan},
    request::{
        Piece,
        rows::{Node, read},
    },
};

/// What a plan assumes of its upstream.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Guess {
    /// If parts are reordered, the fields that they have in common with entries say how.
    Clues,
    /// Each part repeats the key of its entry.
    Key,
    /// A model has one output row of a fixed shape for each input row.
    Rows,
}

/// Whether the parts of one call repeat a field of its entries, from the weakest sign of a key to the strongest.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Echo {
    /// Some part has a value that no entry has.
    Different,
    /// They have each other's values, and none has its own. They may be reordered, or may name their partners.
    Permuted,
    /// They repeat it.
    Same,
}

/// The `Echo` of each guessed field; `None` if either side lacks the field. It is empty if the call
/// has no part.
pub type Echoes = Vec<Option<Echo>>;

#[doc(hidden)]
impl Plan {
    /// What the policy leaves to guess.
    pub fn guess(&self) -> Option<Guess> {
        match &self.rules.matching {
            _ if self.rules.has_models => Some(Guess::Rows),
            Matching::Key(_) if self.rules.is_inferred => Some(Guess::Key),
            Matching::Position(clues) if !clues.is_empty() => Some(Guess::Clues),
            _ => None,
        }
    }

    /// For each guessed field, whether it identifies. An inferred key counts as one field.
    pub fn guessed_fields(&self) -> Vec<bool> {
        match &self.rules.matching {
            Matching::Position(clues) => clues.iter().map(|clue| clue.identifies).collect(),
            Matching::Key(_) if self.rules.is_inferred => vec![true],
            Matching::Key(_) | Matching::Index(_) => Vec::new(),
        }
    }

    /// What the batch method's `reply` to one `piece` repeats; `None` if it is a miss, where the policy
    /// expects a part.
    pub fn echoes(&self, reply: &[u8], piece: &Piece) -> Option<Echoes> {
        let list = self.reply.split.as_ref().map(|shape| shape.subresponse);
        let mut parts = Vec::new();
        let within = match &self.rules.parts_holder {
            Some(holder) => holder.find(reply).ok()??,
            None => reply.into(),
        };
        for record in records(&within)
            .flatten()
            .filter(|it| Some(it.number) == list)
        {
            elements_of(&record, &within, self.rules.part_wire(), &mut parts).ok()?;
        }
        if parts.len() >= piece.entries() as usize {
            Doubt::of_silence(self, &piece.learned, reply, false);
        }
        let is_keyed = matches!(self.rules.matching, Matching::Key(_));
        if is_keyed && parts.is_empty() && self.rules.missing == Some(Missing::Alone) {
            return None;
        }
        if parts.is_empty() {
            return Some(Echoes::new());
        }
        Some(self.echoes_in(&parts, piece))
    }

    /// Which guessed fields of `piece` the `reply` of the caller's own method repeats; `None`
    /// unless that reply has the type of a part.
    pub fn own_echoes(&self, reply: &[u8], piece: &Piece) -> Option<Echoes> {
        let is_part = self.rules.own_reply_is_part;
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
        match &self.rules.matching {
            Matching::Position(clues) => clues.iter().map(|clue| compare(&clue.key)).collect(),
            Matching::Key(key) => {
                vec![key.iter().filter_map(compare).min()]
            }
            Matching::Index(_) => Vec::new(),
        }
    }

    /// A hash of the shapes that one row has in the tensors of `reply`; `None` unless it has so many
    /// `rows`.
    pub fn row_shapes(&self, reply: &[u8], rows: u32) -> Option<u64> {
        let (_, tree) = read::tree(
            &self.rules.table.as_ref()?.reply,
            reply,
            Some(rows as usize),
        )?;
        Some(shapes(&tree))
    }
}

/// A sum, since servers list their outputs in any order.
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
