//! The ways in which a reply shows that the policy does not describe its upstream.

use crate::wire::encoding::records;

/// Why a reply may not give each caller what a direct call would.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Doubt {
    /// The upstream may have answered two spellings of a key under one.
    #[error("a reply has more parts for a key than were asked for")]
    Repeated,
    /// It may have answered an entry under another key.
    #[error("a reply has a part that nobody asked for, beside an entry without one")]
    Unasked,
    /// The field may be a result, and no key.
    #[error("parts seem reordered, by a field that single calls have not shown to be their key")]
    Reordered,
    /// The upstream is newer than the descriptors.
    #[error("a reply has field {0}, which the descriptors lack and callers would not get")]
    UnknownField(u32),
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
            Self::UnknownField(_) => "descriptors",
            Self::Rows => "unbatchable_if",
            Self::Repeated | Self::Unasked | Self::Reordered | Self::Unmatched(_) => "reply.match",
        }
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
