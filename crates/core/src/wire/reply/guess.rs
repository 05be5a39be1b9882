//! Tests what a plan only guesses against the replies to single calls, all of whose parts are
//! certainly their caller's.

use std::sync::atomic::Ordering::Relaxed;

use super::{doubt::Doubt, pairing::is_echoed};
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

    /// From now on the guess is not trusted until it [is proven](Self::prove_guess). A clue also
    /// needs [`echoes_keys`](Self::echoes_keys) to have seen it echoed.
    pub fn test_guess(&self) {
        self.learned.is_tested.store(true, Relaxed);
        self.learned.is_proven.store(false, Relaxed);
        self.learned.trusts_ids.store(false, Relaxed);
        for echoes in &self.learned.echoes {
            echoes.echoed.store(0, Relaxed);
            echoes.changed.store(0, Relaxed);
        }
    }

    /// Enough single calls have agreed with the guess.
    pub fn prove_guess(&self) {
        self.learned.is_proven.store(true, Relaxed);
    }

    /// Trusts the echoed clues that identify, although the guess is not proven.
    pub fn trust_ids(&self) {
        self.learned.trusts_ids.store(true, Relaxed);
    }

    /// Whether a test has had a clue in both its entry and its part.
    pub fn has_tested_clue(&self) -> bool {
        let mut all = self.learned.echoes.iter();
        all.any(|echoes| echoes.echoed.load(Relaxed) > 0 || echoes.changed.load(Relaxed) > 0)
    }

    /// Whether clues were echoed, but none that identifies. Only the proof lets those reorder parts.
    pub fn has_only_weak_echoes(&self) -> bool {
        let Matching::Position(clues) = &self.rules.matching else {
            return false;
        };
        let all = clues.iter().zip(&self.learned.echoes);
        let mut echoed = all.filter(|(_, echoes)| echoes.is_key()).peekable();
        echoed.peek().is_some() && echoed.all(|(clue, _)| !clue.identifies)
    }

    /// Whether a guess that is not yet proven may reorder parts whose keys pair off one to one. A read
    /// is resent instead.
    pub(super) fn may_reorder_unproven(&self) -> bool {
        !self.rules.read && !self.learned.is_contradicted.load(Relaxed)
    }

    /// Learns from the `reply` to one `piece`. Returns whether it agrees with the key to match by;
    /// `None` if it is a miss, where the policy expects a part.
    pub fn echoes_keys(&self, reply: &[u8], piece: &Piece) -> Option<bool> {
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
        let entries = self.entries(&[piece]);
        let entries: Vec<_> = entries.iter().collect();
        if parts.len() >= entries.len() {
            Doubt::of_silence(self, reply, false);
        }
        Some(match &self.rules.matching {
            Matching::Key(_) if parts.is_empty() && self.rules.missing == Some(Missing::Alone) => {
                return None;
            }
            Matching::Key(key) => {
                let agrees = key
                    .iter()
                    .all(|pair| is_echoed(pair, &entries, &parts) != Some(false));
                self.learned.is_contradicted.fetch_or(!agrees, Relaxed);
                agrees
            }
            Matching::Index(_) => true,
            Matching::Position(_) => {
                self.count_echoes(&entries, &parts);
                true
            }
        })
    }

    /// Learns from the `reply` of the caller's own method to one `piece`, if that is a part. Returns
    /// whether it counts as a test. None does once a clue has differed: only the batch method may show
    /// that a field is no key.
    pub fn learn_own_reply(&self, reply: &[u8], piece: &Piece) -> bool {
        let Matching::Position(clues) = &self.rules.matching else {
            return false;
        };
        if !self.rules.own_reply_is_part || self.learned.has_own_change.load(Relaxed) {
            return false;
        }
        let entries = self.entries(&[piece]);
        let (entries, parts) = (Vec::from_iter(entries.iter()), [reply]);
        if clues
            .iter()
            .any(|clue| is_echoed(&clue.key, &entries, &parts) == Some(false))
        {
            self.learned.has_own_change.store(true, Relaxed);
            return false;
        }
        self.count_echoes(&entries, &parts)
    }

    /// Counts which clues the `parts` repeat. Returns whether there was any to compare.
    fn count_echoes(&self, entries: &[&[u8]], parts: &[&[u8]]) -> bool {
        let Matching::Position(clues) = &self.rules.matching else {
            return false;
        };
        let mut has_compared = false;
        for (clue, echoes) in clues.iter().zip(&self.learned.echoes) {
            match is_echoed(&clue.key, entries, parts) {
                Some(true) => echoes.echoed.fetch_add(1, Relaxed),
                Some(false) => echoes.changed.fetch_add(1, Relaxed),
                None => continue,
            };
            has_compared = true;
        }
        has_compared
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
