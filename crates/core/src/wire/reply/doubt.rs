//! The ways in which a reply shows that the policy does not describe its upstream.

use std::sync::atomic::Ordering::Relaxed;

use super::fit::Fields;
use crate::wire::{
    encoding::{Path, ValueType, records},
    plan::{Learned, Plan},
};

/// Why a reply may not give each caller what a direct call would.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Doubt {
    /// The upstream may have answered two spellings of a key under one.
    #[error("a reply has more parts for a key than were asked for")]
    Repeated,
    /// It may have answered an entry under another key.
    #[error("a reply has a part that nobody asked for, beside an entry without one")]
    Unasked,
    /// These fields may be results, and no keys.
    #[error(
        "parts seem reordered, by a field that single calls have not shown to be their key; if the \
         server keeps the order of entries, set match: position"
    )]
    Reordered(Fields),
    /// The upstream may have paged, deferred or truncated its answer.
    #[error("a reply lacks parts, and its {0} may mean that there are more")]
    More(String),
    /// The upstream is newer than the descriptors.
    #[error(
        "a reply has field {0}, which the descriptors lack and callers would not get; update them"
    )]
    UnknownField(u32),
    /// A shared reply has a list that the descriptors lack, so every caller would get the elements
    /// of all entries.
    #[error(
        "a shared reply has a list in field {0}, which the descriptors lack and which may hold other \
         callers' values; update them"
    )]
    UnknownList(u32),
    /// Some entries may have failed, and nothing says which.
    #[error(
        "the reply to a batch of {entries} has {name} = {value}, so an entry may have failed; if that \
         field reports no failures, write under reply: drop: [{name}]"
    )]
    Count {
        /// The field that counts entries.
        name: String,
        /// Its value.
        value: i64,
        /// The number of the batch's entries.
        entries: i64,
    },
    /// A count and the parts disagree on how many entries were stored.
    #[error(
        "a reply has {name} = {value}, but its parts show {stored} of {entries} entries as stored; if that \
         field does not sum up the parts, remove it from reply.counts"
    )]
    Tally {
        /// The field that counts entries.
        name: String,
        /// Its value.
        value: i64,
        /// The number of entries that the parts show as stored.
        stored: i64,
        /// The number of the batch's entries.
        entries: i64,
    },
    /// A row may belong to another caller.
    #[error("a reply does not have one row for each row of its request")]
    Rows,
    /// The reply fits no rule, for this reason.
    #[error("{0}")]
    Unmatched(String),
}

impl Doubt {
    /// The key of the policy that would help.
    pub const fn key(&self) -> &'static str {
        match self {
            Self::UnknownField(_) | Self::UnknownList(_) => "descriptors",
            Self::More(_) => "window.max_entries",
            Self::Count { .. } => "reply.drop",
            Self::Tally { .. } => "reply.counts",
            Self::Rows => "unbatchable_if",
            Self::Repeated | Self::Unasked | Self::Reordered(_) | Self::Unmatched(_) => {
                "reply.match"
            }
        }
    }

    /// For a `reply` that `has_gaps`. One that has none shows which fields mean nothing of the kind.
    pub(super) fn of_silence(
        plan: &Plan,
        learned: &Learned,
        reply: &[u8],
        has_gaps: bool,
    ) -> Option<Self> {
        let is_set = |path: &&Path| match path.value {
            ValueType::Message(_) => path
                .find(reply)
                .is_ok_and(|value| value.is_some_and(|it| !it.is_empty())),
            _ => path.key(reply).is_ok_and(|value| !value.is_empty()),
        };
        let usual = learned.in_complete.load(Relaxed);
        let others = (0..u64::BITS)
            .map(|place| 1 << place)
            .zip(&plan.rules.unexplained);
        let mut unusual = others.filter(|(bit, path)| usual & bit == 0 && is_set(path));
        if !has_gaps {
            unusual.for_each(|(bit, _)| _ = learned.in_complete.fetch_or(bit, Relaxed));
            return None;
        }
        let sign = plan
            .rules
            .more
            .iter()
            .find(is_set)
            .or_else(|| Some(unusual.next()?.1));
        sign.map(|path| Self::More(path.name.clone()))
    }

    /// For the messages of a `reply` around the one that holds its parts.
    pub(super) fn of_envelope(plan: &Plan, reply: &[u8]) -> Option<Self> {
        let mut levels = plan.rules.known.around.iter();
        levels.find_map(|(path, known)| Self::of_fields(&path.find(reply).ok()??, Some(known)))
    }

    /// For a `message` of which only the `known` fields would be kept.
    pub(super) fn of_fields(message: &[u8], known: Option<&Vec<u32>>) -> Option<Self> {
        let known = known?;
        let mut numbers = records(message).flatten().map(|record| record.number);
        numbers
            .find(|it| !known.contains(it))
            .map(Self::UnknownField)
    }
}
