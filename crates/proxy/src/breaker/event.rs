//! What a breaker hears, and what it answers. PURE.

use std::time::{Duration, Instant};

use tonic::Code;

use super::{evidence::Evidence, terms::Trigger};

/// A failed call counts as this many upstream calls. Merging therefore pays while it fails less than
/// one call in five.
pub(super) const COST_OF_FAILURE: u64 = 4;

#[derive(Debug)]
pub(crate) enum Event {
    Harm(Harm),
    /// A shared batch was answered, and took this many upstream calls less than forwarding would have.
    Saved(u64),
    /// A batch of one agreed with a guess.
    Agreed,
    /// The batch method has served this identity for the first time.
    Permitted,
    /// A call leaves as the probe that [`Admission::Probe`] asked for.
    Probing,
    /// A caller's own call was answered.
    Single(Answer),
    /// A batch of one took this long.
    Latency(Duration),
    /// The connection on which the batch method got UNIMPLEMENTED has closed.
    Reconnected,
    /// A call was shed. Single calls of any partition may be the cause.
    Shed,
    /// The upstream refused a single call as a quota on requests would.
    Throttled,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Answer {
    Ok,
    Denied(Code),
    Failed(Code),
}

/// What merging has cost in one batch.
#[derive(Debug)]
pub(crate) struct Harm {
    /// In upstream calls.
    pub(crate) cost: u64,
    pub(crate) sent: Instant,
    pub(crate) evidence: Evidence,
}

impl Event {
    /// This number of `calls` got no answer of their own from a batch that was `sent` then.
    pub(crate) const fn failed(calls: usize, sent: Instant, evidence: Evidence) -> Self {
        Self::Harm(Harm {
            cost: calls as u64 * COST_OF_FAILURE,
            sent,
            evidence,
        })
    }
}

/// Whether calls may share a batch.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Admission {
    Free,
    /// They may, but their partition's batches have lately done harm. A lone call leaves unchanged.
    InDebt,
    /// The next call leaves unchanged, to show whether the upstream has an outage.
    Probe,
    /// A suspension for denied batches has ended. One call tries the batch method before any share it.
    Trial,
    Suspended(Trigger),
    /// They are suspended, but may merge while the backlog lasts.
    Waived(Trigger),
}
