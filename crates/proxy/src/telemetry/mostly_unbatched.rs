//! Warns once if nearly all calls of a method go unbatched, for a reason that a setting cures.

use std::sync::{
    Once,
    atomic::{AtomicU32, Ordering::Relaxed},
};

use ferry_layers::wire::{Plan, rules::OldReply};

/// The score at which the warning comes. Each unbatched call adds one, and a few may be an operator's own.
const WARN_AT: u32 = 50;
/// What a mergeable call takes off, so the score rises only while nine calls in ten are unbatched.
const MERGEABLE_WEIGHT: u32 = 9;
const NEARLY_ALL: f64 = 0.9;

/// Reasons, as in metrics, and their cures. Metadata that keeps calls apart,
/// suspensions and resent reads have their own warnings.
const CURES: [(&str, &str); 5] = [
    (
        "unknown_field",
        "They have fields that the descriptors lack. If the clients are newer, update the \
         descriptors",
    ),
    ("empty", "Their batched_field has no entries"),
    (
        "unreadable",
        "They do not parse as the descriptors say. Update the descriptors",
    ),
    ("too_large", "Raise max_message_bytes if they exceed it"),
    (
        "unbatchable_if",
        "Remove that condition only if such calls can safely share a batch. Keep it if its field \
         is an idempotency key",
    ),
];

#[derive(Debug)]
pub(super) struct MostlyUnbatched {
    score: AtomicU32,
    warnings: [Once; CURES.len()],
    overflow_warning: Once,
}

impl MostlyUnbatched {
    pub(super) const fn new() -> Self {
        Self {
            score: AtomicU32::new(0),
            warnings: [const { Once::new() }; CURES.len()],
            overflow_warning: Once::new(),
        }
    }

    #[inline]
    pub(super) fn on_mergeable(&self) {
        // While all calls merge, none writes to the counter that all threads share.
        let lowered = |score: u32| (score > 0).then(|| score.saturating_sub(MERGEABLE_WEIGHT));
        _ = self.score.fetch_update(Relaxed, Relaxed, lowered);
    }

    pub(super) fn on_unbatched(&self, path: &str, reason: &str, plan: Option<&Plan>) {
        let Some(place) = CURES.iter().position(|(known, _)| *known == reason) else {
            return;
        };
        if self.score.fetch_add(1, Relaxed) + 1 < WARN_AT {
            return;
        }
        self.score.store(0, Relaxed);
        self.warnings[place].call_once(|| {
            let advice = plan.and_then(|plan| for_old_clients(reason, plan));
            let cure = Vec::from_iter([CURES[place].1].into_iter().chain(advice.as_deref()));
            warn(path, reason, &cure.join(". "));
        });
    }

    /// Entries that overflow their method's partitions have counted as mergeable, so their totals decide.
    pub(super) fn on_overflow(&self, path: &str, overflowed: u64, sent: f64) {
        if sent >= f64::from(WARN_AT) && overflowed as f64 >= NEARLY_ALL * sent {
            let cure =
                "Raise queue.max_partitions, unless nearly every call has a partition of its own";
            self.overflow_warning
                .call_once(|| warn(path, "partitions", cure));
        }
    }
}

/// What can be done if the calls come from old clients. A rule that already converts calls takes no other lift.
fn for_old_clients(reason: &str, plan: &Plan) -> Option<String> {
    if plan.lift().is_some() || plan.wrap().is_some() || plan.rules().merges_equal {
        return None;
    }
    let add_lift = "If clients send the fields of one entry instead, add a lift";
    Some(match (reason, &plan.rules().old_reply) {
        ("empty", None) => add_lift.to_owned(),
        ("empty", Some(OldReply::Singular(field))) => {
            format!("{add_lift}, and under reply: legacy: {field}")
        }
        ("unknown_field", None) => {
            "If old clients send one entry where the request now has a list, add \
                                    lift.from; `ferry record` prints that rule"
                .to_owned()
        }
        ("empty" | "unknown_field", Some(OldReply::Unmappable(fields))) => {
            format!(
                "Old clients that read {fields} stay unbatched, since ferry cannot map that reply"
            )
        }
        _ => return None,
    })
}

fn warn(path: &str, reason: &str, cure: &str) {
    let method = path.trim_start_matches('/');
    tracing::warn!("{method}: nearly all calls go unbatched ({reason}). {cure}");
}
