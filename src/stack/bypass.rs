//! The switch by which an operator takes ferry out of the way, for all methods at once.
//!
//! It is no part of the policy. So it works while the file is broken, and a reload does not undo it.

use std::{
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering::Relaxed},
    },
    time::Duration,
};

use ferry_layers::limit::{Algorithm, LimitSettings};
use ferry_policy::{Mode, Policy, ReloadablePolicy, Resolved, StaysEnforced, Upstream};
use ferry_proxy::route::router::BypassRules;
use tokio::{sync::Mutex, time::sleep};

use super::assembly::Assembly;

/// A limit that no load reaches.
pub(super) const NO_LIMIT: LimitSettings = fixed(1 << 20);
/// The gap between two batches of a release. Batches that leave together can pass each other.
const RELEASE_GAP: Duration = Duration::from_millis(1);
/// How many batches leave one by one. A longer queue then leaves at once.
const ORDERED_BATCHES: u32 = 250;
/// How many gaps that rest may take. Under steady load, or in an outage, the queue may never be empty.
const LAST_GAPS: u32 = 50;

const fn fixed(limit: u32) -> LimitSettings {
    LimitSettings {
        algorithm: Algorithm::Fixed,
        min: limit,
        max: limit,
    }
}

#[derive(Debug, Default)]
pub(super) struct Bypass {
    is_on: Arc<AtomicBool>,
    /// Held during a switch.
    turn: Mutex<()>,
}

impl Bypass {
    /// What the switch does under this policy. The embedded store is never bypassed.
    pub(super) fn rules_for(&self, resolved: &Resolved<'_>) -> BypassRules {
        let mut rules = BypassRules::default();
        if matches!(resolved.policy.upstream, Upstream::Remote { .. }) {
            rules.is_on = Some(Arc::clone(&self.is_on));
        }
        for method in resolved.in_mode(Mode::Enforce) {
            if resolved.stays_enforced(method).is_some() {
                rules.stay_enforced.push(method.path.clone());
            } else if method.has_write_ids() {
                rules.with_write_ids.push(method.path.clone());
            }
        }
        rules
    }

    pub(super) fn is_on(&self) -> bool {
        self.is_on.load(Relaxed)
    }
}

impl Assembly {
    /// Switches the bypass on or off. Waiting calls are released first, so that no later call overtakes them.
    /// But a rule that stays enforced shares their limit and relies on it, so they then keep waiting.
    pub(super) async fn set_bypass(&self, live: &ReloadablePolicy, is_on: bool) {
        let _turn = self.bypass.turn.lock().await;
        if self.bypass.is_on() == is_on {
            return;
        }
        let releases =
            is_on && self.waiting() > 0 && self.staying_enforced(&live.policy()).is_empty();
        if releases {
            self.set_flushing(true);
            self.release().await;
        }
        self.bypass.is_on.store(is_on, Relaxed);
        if releases {
            // Some calls were on their way to the queue.
            self.release().await;
            self.set_flushing(false);
            self.retune(live.policy().limit);
        }
        if is_on {
            tracing::warn!("the bypass is on: calls are forwarded without batching or the limit");
        } else {
            tracing::warn!("the bypass is off: the policy applies again");
        }
    }

    /// The paths of the rules of `policy` that the bypass does not affect, each with its reason.
    pub(super) fn staying_enforced(&self, policy: &Policy) -> Vec<(String, StaysEnforced)> {
        let resolved = policy.resolve();
        let mut rules = Vec::new();
        for method in resolved.in_mode(Mode::Enforce) {
            let knowledge = self.evidence.of(&method.path);
            let lacks_single_method = knowledge.is_some_and(|known| known.lacks_single_method());
            let learned = lacks_single_method.then_some(StaysEnforced::LacksSingleMethod);
            if let Some(why) = resolved.stays_enforced(method).or(learned) {
                rules.push((method.path.clone(), why));
            }
        }
        rules
    }

    /// Raises the limit step by step, until no call waits.
    async fn release(&self) {
        for step in 0..ORDERED_BATCHES + LAST_GAPS {
            if self.waiting() == 0 {
                return;
            }
            self.retune(if step < ORDERED_BATCHES {
                fixed(self.in_flight() + 1)
            } else {
                NO_LIMIT
            });
            sleep(RELEASE_GAP).await;
        }
    }
}
