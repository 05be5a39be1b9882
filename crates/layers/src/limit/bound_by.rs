//! The reasons why a batch is no larger. The window and the limit's algorithm name one for each
//! batch, for diagnostics. PURE.

/// The bound that limited the size of a batch.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum BoundBy {
    /// No bound applied: the batch took all waiting calls.
    Nothing,
    /// The window's `max_entries`.
    MaxEntries,
    /// The window's `max_bytes`.
    MaxBytes,
    /// The upstream has refused a larger batch.
    Refusal,
    /// A bound from the layer's user, such as
    /// [`Scheduling::max_entries`](crate::batch::Scheduling::max_entries).
    User,
    /// The remaining calls have keys that are already in the batch.
    Key,
    /// The unloaded latency is not known yet, and only a single call can measure it.
    FirstCall,
    /// Further entries would add more latency than merging saves.
    EntryCost,
    /// The waiting calls are spread over several batches, and this one took its share.
    Share,
    /// A larger batch might be answered too late.
    Growth,
    /// The batch is a scout, or leaves a call behind to be its scout.
    Scout,
}
