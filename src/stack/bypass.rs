//! The *bypass*: a switch on the admin server that makes ferry forward calls without batching or
//! the limit. It applies to all rules at once, except those that must stay enforced.
//!
//! The switch is not part of the policy. It therefore works while the policy file is invalid, and a
//! reload does not reset it.

use std::{
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering::Relaxed},
    },
    time::Duration,
};

use ferry_layers::limit::{Algorithm, LimitSettings};
use ferry_policy::{Mode, Policy, ReloadablePolicy, Resolved, StaysEnforced};
use ferry_proxy::route::router::BypassRules;
use tokio::{sync::Mutex, time::sleep};

use super::assembly::Assembly;

/// A limit that is too high for any load to reach.
pub(super) const NO_LIMIT: LimitSettings = fixed(1 << 20);
/// The pause between two batches while `release` empties the queue. Batches that are sent together
/// could overtake each other.
const RELEASE_GAP: Duration = Duration::from_millis(1);
/// How many steps of `release` admit one batch each. The rest of the queue is then sent at once.
const ORDERED_BATCHES: u32 = 250;
/// How many further pauses `release` waits for the queue to empty once it has lifted the limit. The
/// wait is bounded because the queue may never empty under steady load or in an outage.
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
    /// Held while the switch changes, so that two changes do not overlap.
    turn: Mutex<()>,
}

impl Bypass {
    /// Returns the router's bypass rules for the policy `resolved`. The embedded store is never
    /// bypassed.
    pub(super) fn rules_for(&self, resolved: &Resolved<'_>) -> BypassRules {
        let mut rules = BypassRules::default();
        if !resolved.policy.upstream.is_embedded() {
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
    /// Switches the bypass on or off.
    ///
    /// Switching it on first releases the queued calls, so that no bypassing call overtakes them.
    /// That is skipped if any rule stays enforced: releasing raises the shared limit, on which that
    /// rule relies.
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
            // Release the calls that were routed before the switch changed, but queued after the
            // first release.
            self.release().await;
            self.set_flushing(false);
            self.retune(live.policy().upstream.limit);
        }
        if is_on {
            tracing::warn!("the bypass is on: calls are forwarded without batching or the limit");
        } else {
            tracing::warn!("the bypass is off: the policy applies again");
        }
    }

    /// Returns the path of each rule of `policy` that stays enforced during a bypass, with the
    /// reason.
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

    /// Raises the limit step by step until the queue is empty, or the steps run out. The caller
    /// must restore the limit.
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
