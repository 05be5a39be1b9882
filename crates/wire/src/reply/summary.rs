//! Reads a reply's *summaries* for `split.rs`: flags and counts, such as `has_errors` or
//! `error_count`, that sum up the failures of its entries.
//!
//! If the parts and statuses account for a summary, it fails no call, and each caller that gets the
//! field gets the value for its own entries. For example, with `error_count: 1` and one failed
//! part, that part's caller gets 1 and the others get 0. If they do not account for it, any call
//! may be the one that failed, so the summary is an error of the whole batch.

use std::ops::Range;

use bytes::Bytes;

use super::{
    opened::{Opened, Replies},
    pairing::Owned,
    split::EntryStatus,
};
use crate::{
    encoding::records,
    plan::{ErrorRule, Matching, Missing, Plan, SplitError, StatusRule},
    request::Piece,
};

/// An error of the whole batch that a reply reports.
pub(super) struct Failed<'a> {
    pub(super) rule: &'a ErrorRule,
    /// The service's own code.
    pub(super) code: i64,
    pub(super) status: EntryStatus,
    /// Whether callers get the field in their replies, rather than a gRPC status.
    pub(super) is_copied: bool,
}

/// The failures that a reply reports for individual entries.
#[derive(Default)]
struct Reported {
    has_parts: bool,
    failures: usize,
    /// The number of parts that match one of the summary's `refusals`.
    refusals: usize,
}

impl Plan {
    /// Returns the first summary in `reply` that reports more failures than the parts and statuses
    /// do. Considers only the summaries that may fail calls.
    pub(super) fn unexplained_summary(
        &self,
        reply: &[u8],
        pieces: &[&Piece],
    ) -> Result<Option<Failed<'_>>, SplitError> {
        for summary in self.shape.summaries.iter().filter(|it| it.fails_calls) {
            let rule = &summary.error;
            let failure = rule.status.failure(reply);
            let Some((code, status)) = failure.map_err(|why| self.no_reply(why))? else {
                continue;
            };
            let reported = self.reported_failures(reply, pieces, &summary.refusals)?;
            let claimed = if summary.is_count { code.max(1) } else { 1 };
            // Refusals explain the summary only if their number matches exactly. A larger number
            // suggests that their field means something else.
            if (reported.failures as i64) < claimed && reported.refusals as i64 != claimed {
                let is_true_of_all = pieces.len() == 1 || !reported.has_parts && !summary.is_count;
                return Ok(Some(Failed {
                    rule,
                    code,
                    status,
                    is_copied: rule.is_copied && is_true_of_all,
                }));
            }
        }
        Ok(None)
    }

    fn reported_failures(
        &self,
        reply: &[u8],
        pieces: &[&Piece],
        refusals: &[StatusRule],
    ) -> Result<Reported, SplitError> {
        let Some(shape) = &self.shape.reply.split else {
            return Ok(Reported::default());
        };
        let within = match &self.shape.parts_holder {
            Some(holder) => holder.find(reply).map_err(|why| self.no_reply(why))?,
            None => Some(reply.into()),
        };
        let within = within.unwrap_or_default();
        let replies = Replies {
            whole: reply,
            within: &within,
        };
        let (parts, listed) = Opened::unpaired(self, shape, replies)?;
        let in_parts: usize = parts.iter().map(|part| self.failures_in(part)).sum();
        // Take the maximum, since a part and a list of statuses may report the same failure.
        let mut reported = listed.max(in_parts);
        if self.omits_failed_parts() && !parts.is_empty() {
            let sent: usize = pieces.iter().map(|piece| piece.entries() as usize).sum();
            reported += sent.saturating_sub(parts.len());
        }
        let is_refused = |part: &[u8]| {
            !part.is_empty()
                && refusals
                    .iter()
                    .any(|rule| matches!(rule.failure(part), Ok(Some(_))))
        };
        Ok(Reported {
            has_parts: !parts.is_empty(),
            failures: reported,
            refusals: parts.iter().filter(|part| is_refused(part)).count(),
        })
    }

    /// Returns whether a missing part is the only way in which a reply shows that an entry failed.
    fn omits_failed_parts(&self) -> bool {
        let rules = &self.shape;
        !rules.read
            && !rules.has_entry_errors()
            && rules.missing != Some(Missing::Empty)
            && !matches!(rules.matching, Matching::Position(_))
    }

    /// Returns how many failures `part` reports: 0 or 1, or more if it has a list of errors.
    pub(super) fn failures_in(&self, part: &[u8]) -> usize {
        let count = |rule: &StatusRule| {
            let all = records(part).flatten();
            let own = all.filter(|record| Some(record.number) == rule.field());
            own.count().max(1)
        };
        let rules = self.shape.statuses.iter().chain(&self.shape.part_errors);
        let failed = rules.filter(|rule| matches!(rule.failure(part), Ok(Some(_))));
        failed.map(count).max().unwrap_or(0)
    }

    /// Rewrites the summaries in each of `own_replies`, so that they cover only that caller's
    /// entries.
    pub(super) fn keep_own_summaries<E>(
        &self,
        reply: &[u8],
        opened: &Opened<'_>,
        pieces: &[&Piece],
        own_replies: &mut [Result<Bytes, E>],
    ) {
        for summary in &self.shape.summaries {
            let rule = &summary.error.status;
            let (Some(path), Ok(Some(_))) = (&summary.in_own_reply, rule.failure(reply)) else {
                continue;
            };
            let mut next = 0;
            let counts = pieces.iter().map(|piece| {
                let own = next..next + piece.entries() as usize;
                next = own.end;
                self.failures_of(opened, own)
            });
            let counts: Vec<_> = counts.collect();
            if counts.iter().all(|count| *count == 0) {
                // No entry accounts for the summary, so it concerns the whole batch and stays as it
                // is.
                continue;
            }
            for (own_reply, count) in own_replies.iter_mut().zip(counts) {
                let Ok(own_reply) = own_reply else { continue };
                let value = match count {
                    0 => rule.ok.first().copied().unwrap_or(0),
                    _ if summary.is_count => count as i64,
                    _ => continue,
                };
                *own_reply = path.replace_number(own_reply, value).into();
            }
        }
    }

    /// Returns how many failures the reply reports for the caller entries `entries`.
    pub(super) fn failures_of(&self, opened: &Opened<'_>, entries: Range<usize>) -> usize {
        let of_entry = |entry| {
            let in_parts = match opened.owned(entry).as_ref() {
                Owned::Nothing | Owned::Unclear => usize::from(self.omits_failed_parts()),
                owned => (owned.parts().iter())
                    .map(|part| self.failures_in(opened.parts[*part]))
                    .sum(),
            };
            in_parts.max(opened.listed_failures(entry))
        };
        entries.map(of_entry).sum()
    }
}
