//! Tells whether a call made now would be served. The admin address and `grpc.health.v1` both
//! report it.

use std::sync::{
    Arc, OnceLock,
    atomic::{AtomicBool, Ordering},
};

use ferry_proxy::{health::ServingState, upstream::RemoteClient};

use super::embedded::{self, Groups};

type UpstreamInForce = Box<dyn Fn() -> Option<RemoteClient> + Send + Sync>;

/// What readiness depends on.
#[derive(Default)]
pub(super) struct Readiness {
    draining: AtomicBool,
    /// The process will drain soon, and serves until then.
    leaving: AtomicBool,
    groups: Option<Groups>,
    /// Set once there is a dispatcher to ask.
    upstream: OnceLock<UpstreamInForce>,
}

impl Readiness {
    /// For a process over these groups, or over an upstream elsewhere if there are none.
    pub(super) fn of(groups: Option<Groups>) -> Arc<Self> {
        Arc::new(Self {
            groups,
            ..Self::default()
        })
    }

    /// Sets what to ask when there are no groups.
    pub(super) fn set_upstream(
        &self,
        upstream: impl Fn() -> Option<RemoteClient> + Send + Sync + 'static,
    ) {
        // A second call changes nothing.
        let _ = self.upstream.set(Box::new(upstream));
    }

    /// The client of the upstream, if that is elsewhere.
    pub(super) fn upstream(&self) -> Option<RemoteClient> {
        self.upstream.get()?()
    }

    /// The groups that it depends on, if any.
    pub(super) const fn groups(&self) -> Option<&Groups> {
        self.groups.as_ref()
    }

    /// Makes nothing ready from now on.
    pub(super) fn drain(&self) {
        self.draining.store(true, Ordering::Relaxed);
    }

    /// Fails `/ready` from now on, so that balancers stop sending calls before the drain. The health
    /// service does not change, since a sidecar's own application may watch it.
    pub(super) fn leave(&self) {
        self.leaving.store(true, Ordering::Relaxed);
    }

    /// Why `/ready` fails; `None` if it succeeds.
    pub(super) fn why_not(&self) -> Option<String> {
        if self.draining.load(Ordering::Relaxed) {
            return Some("draining".to_owned());
        }
        if self.leaving.load(Ordering::Relaxed) {
            return Some("shutting down".to_owned());
        }
        self.obstacle()
    }

    /// Why the upstream or the groups cannot serve; `None` if they can.
    fn obstacle(&self) -> Option<String> {
        let Some(groups) = &self.groups else {
            return self.upstream()?.unreachable();
        };
        embedded::obstacle(groups)
    }

    /// The readiness of the process, as the health service reports it.
    pub(super) fn serving_state(&self) -> ServingState {
        if self.draining.load(Ordering::Relaxed) {
            return ServingState::Draining;
        }
        match self.obstacle() {
            None => ServingState::Serving,
            Some(_) => ServingState::NotServing,
        }
    }
}
