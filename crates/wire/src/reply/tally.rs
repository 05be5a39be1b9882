//! Compares the counts under `reply.counts` with the parts that they sum up. If a count reports
//! more failures than the parts do, `split.rs` lets no call of the batch succeed.
//!
//! A count that reports fewer failures hides no refusal. A server may count only some kinds of
//! failure, and a gateway may pass on the successes of a larger batch.

use super::{doubt::Doubt, opened::Opened, split::Draft};
use crate::{
    plan::{Plan, SplitError, Tallied},
    request::Piece,
};

impl Plan {
    /// Returns a doubt if a count in `reply` reports more failures than `drafts`, the outcomes for
    /// `pieces`.
    pub(super) fn wrong_tally(
        &self,
        reply: &[u8],
        opened: &Opened<'_>,
        pieces: &[&Piece],
        drafts: &[Draft],
    ) -> Result<Option<Doubt>, SplitError> {
        if self.shape.tallies.is_empty() {
            return Ok(None);
        }
        let (mut entries, mut stored) = (0, 0);
        for (piece, draft) in pieces.iter().zip(drafts) {
            for _ in 0..piece.entries() {
                let entry = entries as usize;
                let has_failed = self.failures_of(opened, entry..entry + 1) > 0;
                if draft.is_ok() && !has_failed {
                    stored += 1;
                }
                entries += 1;
            }
        }
        for tally in &self.shape.tallies {
            if tally.may_be_absent && matches!(tally.at.find(reply), Ok(None)) {
                continue;
            }
            let value = tally.at.number(reply).map_err(|why| self.no_reply(why))?;
            let reports_more_failures = match tally.of {
                Tallied::Stored | Tallied::Processed => value < stored,
                Tallied::Failed => value > entries - stored,
            };
            if reports_more_failures {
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
