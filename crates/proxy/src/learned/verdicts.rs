//! Checks whether the upstream's running releases would agree on whether a reply shows a failure.
//! During a rollout their status rules can differ, and any of them may have sent the reply.
//! `pipeline/deliver.rs` asks this for each converted batch of one.

use bytes::Bytes;
use ferry_wire::{Divided, Failure, Piece, Plan, SplitError};

use super::knowledge::Knowledge;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Verdict {
    NoFailure,
    Failure,
    Unclear,
}

impl Verdict {
    fn of(plan: &Plan, reply: &Bytes, piece: &Piece, is_whole: bool) -> Self {
        match plan.divide(reply, &[piece], is_whole) {
            Ok(Divided::Same(_)) => Self::NoFailure,
            Ok(Divided::Each(parts)) if matches!(parts[..], [Ok(_)]) => Self::NoFailure,
            Ok(Divided::Each(parts)) if matches!(parts[..], [Err(Failure::Status(_))]) => {
                Self::Failure
            }
            Ok(Divided::Rejected(_) | Divided::Failed(_)) | Err(SplitError::NotHeld { .. }) => {
                Self::Failure
            }
            // For a read, an unclear result proves nothing: any field that only another release has
            // would cause it.
            _ if plan.shape().read => Self::NoFailure,
            _ => Self::Unclear,
        }
    }
}

impl Knowledge {
    /// Returns whether the releases disagree on whether `reply` shows a failure. `reply` answers a
    /// batch of one that held `piece`. `is_whole` is `false` if the reply's stream ended with an
    /// error.
    pub(crate) fn is_disputed(&self, reply: &Bytes, piece: &Piece, is_whole: bool) -> bool {
        let verdict = |plan: &Plan| Verdict::of(plan, reply, piece, is_whole);
        let mut rivals = self.subject.rivals.plans.iter();
        rivals.any(|rival| verdict(rival) != verdict(&self.subject.plan))
    }
}
