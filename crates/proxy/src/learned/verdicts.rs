//! Reads the reply to a converted call by the status rule of each running release, since any of them
//! may have sent it.

use bytes::Bytes;
use ferry_layers::wire::{
    Piece, Plan, SplitError,
    rules::{Divided, Failure},
};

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
            Ok(Divided::Rejected(_)) | Err(SplitError::NotHeld { .. }) => Self::Failure,
            // Any field that only the other release has puts a read in doubt.
            _ if plan.rules().read => Self::NoFailure,
            _ => Self::Unclear,
        }
    }
}

impl Knowledge {
    /// Whether the releases disagree on whether the `reply` to a batch of this one `piece` shows a failure.
    pub(crate) fn is_disputed(&self, reply: &Bytes, piece: &Piece, is_whole: bool) -> bool {
        let verdict = |plan: &Plan| Verdict::of(plan, reply, piece, is_whole);
        let mut rivals = self.subject.rivals.plans.iter();
        rivals.any(|rival| verdict(rival) != verdict(&self.subject.plan))
    }
}
