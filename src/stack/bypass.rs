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
use ferry_policy::{Mode, Policy, ReloadablePolicy, StaysEnforced, Upstream};
use tokio::{
    sync::Mutex,
    time::{sleep, timeout},
};

use super::assembly::Assembly;

/// The limit under which the waiting calls are released. No queue holds this many batches.
const NO_LIMIT: LimitSettings = LimitSettings {
    algorithm: Algorithm::Fixed,
    min: 1 << 20,
    max: 1 << 20,
};
/// The longest wait for an empty queue. Under steady load, or in an outage, it may never be empty.
const RELEASE_TIME: Duration = Duration::from_millis(200);
/// The interval at which the queue is checked during a release.
const RELEASE_POLL: Duration = Duration::from_millis(1);

#[derive(Debug, Default)]
pub(super) struct Bypass {
    is_on: Arc<AtomicBool>,
    /// Held during a switch.
    turn: Mutex<()>,
}

impl Bypass {
    /// The flag that the routes of `policy` read. The embedded store is never bypassed.
    pub(super) fn flag_for(&self, policy: &Policy) -> Option<Arc<AtomicBool>> {
        matches!(policy.upstream, Upstream::Remote { .. }).then(|| Arc::clone(&self.is_on))
    }

    pub(super) fn is_on(&self) -> bool {
        self.is_on.load(Relaxed)
    }
}

impl Assembly {
    /// Switches the bypass on or off. Waiting calls are released first, so that no later call overtakes them.
    pub(super) async fn set_bypass(&self, live: &ReloadablePolicy, is_on: bool) {
        let _turn = self.bypass.turn.lock().await;
        if self.bypass.is_on() == is_on {
            return;
        }
        let releases = is_on && self.waiting() > 0 && self.bypass_frees_calls(&live.policy());
        if releases {
            self.retune(NO_LIMIT);
            self.set_flushing(true);
            self.until_none_waits().await;
        }
        self.bypass.is_on.store(is_on, Relaxed);
        if releases {
            self.until_none_waits().await;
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

    /// Whether `policy` makes any calls wait that the bypass would forward.
    fn bypass_frees_calls(&self, policy: &Policy) -> bool {
        let staying = self.staying_enforced(policy);
        let resolved = policy.resolve();
        let enforced = resolved.in_mode(Mode::Enforce);
        let batched = enforced.iter().map(|method| &method.path);
        let limited = resolved.limited.iter().map(|method| &method.path);
        batched
            .chain(limited)
            .any(|path| staying.iter().all(|(own, _)| own != path))
    }

    async fn until_none_waits(&self) {
        let is_empty = async {
            while self.waiting() > 0 {
                sleep(RELEASE_POLL).await;
            }
        };
        // Whatever is left then waits for the policy's limit.
        _ = timeout(RELEASE_TIME, is_empty).await;
    }
}
