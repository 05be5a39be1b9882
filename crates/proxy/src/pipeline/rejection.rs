//! Decides whether a status rejects a batch because of some of its calls, so that it is bisected.

use std::{collections::HashSet, sync::Arc};

use ferry_layers::wire::{KeyUse, Plan};
use ferry_policy::OnError;
use tonic::Status;

use super::deliver::blames_entries;
use crate::call::{Call, Origin, origin};

/// What a policy says about the failed batches of one method.
#[derive(Debug)]
pub(super) struct MethodErrors {
    pub(super) on_error: OnError,
    /// `None` if the layer was made without the methods' plans.
    pub(super) plan: Option<Arc<Plan>>,
}

impl MethodErrors {
    /// Whether a failed batch is never sent again, neither whole nor in halves.
    pub(super) fn is_final(&self) -> bool {
        let bisects = self
            .plan
            .as_ref()
            .map(|plan| plan.rules())
            .is_some_and(|rules| {
                let mut errors = rules.errors.iter();
                rules.read || !rules.bisect_codes.is_empty() || errors.any(|e| e.bisect.is_some())
            });
        self.on_error.is_final() && !bisects
    }

    /// Whether the `first` calls must be answered before the `second` are sent, so that of two
    /// writes on one key the later stays the later.
    pub(super) fn orders(&self, (first, second): (&[Call], &[Call])) -> bool {
        let keys = |calls: &[Call]| -> HashSet<u64> {
            calls
                .iter()
                .flat_map(|call| call.piece.key_hashes())
                .copied()
                .collect()
        };
        self.plan.as_ref().is_none_or(|plan| match plan.keys() {
            _ if plan.rules().read => false,
            KeyUse::Ignore => !plan.entry_key().is_empty(),
            KeyUse::Note | KeyUse::Distinct => !keys(first).is_disjoint(&keys(second)),
        })
    }

    /// A status that ferry made itself, for a reply that it cannot read or a call that broke off,
    /// rejects nothing, whatever its code: the batch may have taken effect.
    pub(super) fn rejects(&self, status: &Status) -> bool {
        let own = match origin(status) {
            Some(Origin::Rejected) => return true,
            Some(Origin::Upstream { code, .. }) => code,
            _ => return false,
        };
        let code = status.code();
        let is_retried = self.on_error.retry.iter().any(|r| r.on.contains(&code));
        let by_rules = self
            .plan
            .as_ref()
            .map(|plan| plan.rules())
            .is_some_and(|rules| {
                rules.bisect_codes.contains(own)
                    || rules.read && blames_entries(code) && !is_retried
            });
        by_rules || self.on_error.bisect.contains(&code)
    }
}
