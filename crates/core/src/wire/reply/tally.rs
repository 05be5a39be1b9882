//! Compares the counts under `reply.counts` with the parts that they sum up. If they disagree,
//! `split.rs` lets no call of the batch succeed.

use super::{
    doubt::Doubt,
    opened::Opened,
    split::{Draft, Failure},
};
use crate::wire::{
    plan::{Plan, SplitError, Tallied},
    request::Piece,
};

impl Plan {
    /// Returns a doubt if a count in `reply` disagrees with `drafts`, the outcomes for `pieces`.
    pub(super) fn wrong_tally(
        &self,
        reply: &[u8],
        opened: &Opened<'_>,
        pieces: &[&Piece],
        drafts: &[Draft],
    ) -> Result<Option<Doubt>, SplitError> {
        if self.rules.tallies.is_empty() {
            return Ok(None);
        }
        // The server may have counted an entry with an unclear part as either stored or failed.
        let (mut entries, mut stored, mut unclear) = (0, 0, 0);
        for (piece, draft) in pieces.iter().zip(drafts) {
            for _ in 0..piece.entries() {
                let entry = entries as usize;
                let has_failed = self.failures_of(opened, entry..entry + 1) > 0;
                match draft {
                    Ok(_) if !has_failed => stored += 1,
                    Err(Failure::Unmatched(_)) => unclear += 1,
                    _ => {}
                }
                entries += 1;
            }
        }
        let can_be_stored = |count: i64| (stored..=stored + unclear).contains(&count);
        for tally in &self.rules.tallies {
            if tally.may_be_absent && matches!(tally.at.find(reply), Ok(None)) {
                continue;
            }
            let value = tally.at.number(reply).map_err(|why| self.no_reply(why))?;
            let agrees = match tally.of {
                Tallied::Stored => can_be_stored(value),
                Tallied::Failed => can_be_stored(i64::saturating_sub(entries, value)),
                Tallied::Processed => can_be_stored(value) || value == entries,
            };
            if !agrees {
                return Ok(Some(Doubt::Tally {
                    name: tally.at.name.clone(),
                    value,
                    stored,
                    entries,
                }));
            }
        }
        Ok(None)
    }
}
