//! What traces and call records show of a batch.

use std::time::Instant;

use ferry_layers::batch::ClosedBy;

/// The batch that a call left with, as it was sealed.
#[derive(Clone, Copy, Debug)]
pub struct Sent {
    /// When it was sealed.
    pub at: Instant,
    /// The entries that it held.
    pub entries: u32,
    /// Why its window was closed.
    pub closed_by: ClosedBy,
    /// The limit at that time, in batches.
    pub limit: u32,
    /// Batches in flight at that time, itself included.
    pub in_flight: u32,
}
