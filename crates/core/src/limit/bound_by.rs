//! The reasons why a batch is no larger. PURE.

/// What limited the size of a batch.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum BoundBy {
    /// It took all calls that waited.
    Nothing,
    /// The window's `max_entries`.
    MaxEntries,
    /// The window's `max_bytes`.
    MaxBytes,
    /// The upstream has refused a larger batch.
    Refusal,
    /// The layer's user, through [`Coalesce::max_entries`](crate::batch::Coalesce::max_entries) or its like.
    User,
    /// The remaining calls have keys that are in the batch.
    Key,
    /// Only a single call shows the least latency.
    FirstCall,
    /// Further entries would add more latency than merging saves.
    EntryCost,
    /// It took its share of the calls, which are spread over several batches.
    Share,
    /// A larger batch may be answered too late.
    Growth,
    /// It is a scout, or leaves a call behind as one.
    Scout,
}
