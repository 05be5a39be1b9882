//! [`Sent`], the facts about a batch that traces and call records show.

use std::time::Instant;

use ferry_layers::internal::ClosedBy;

/// The batch in which a call was sent, as of the moment when it was sealed.
#[derive(Clone, Copy, Debug)]
pub struct Sent {
    /// When it was sealed.
    pub at: Instant,
    /// The number of entries that it held.
    pub entries: u32,
    /// Why its window was closed.
    pub closed_by: ClosedBy,
    /// The limit at that time, in batches.
    pub limit: u32,
    /// The number of batches in flight at that time, including this one.
    pub in_flight: u32,
}
