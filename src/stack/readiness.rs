//! Decides whether the process is ready to serve calls. The admin page `/ready` and
//! `grpc.health.v1` both report the result.

use std::sync::{
    Arc, OnceLock,
    atomic::{AtomicBool, Ordering},
};

use ferry_proxy::{health::ServingState, upstream::RemoteClient};

use super::embedded::{self, Groups};

type UpstreamInForce = Box<dyn Fn() -> Option<RemoteClient> + Send + Sync>;

/// The state that determines readiness: the progress of a shutdown, and the groups or the upstream.
#[derive(Default)]
pub(super) struct Readiness {
    draining: AtomicBool,
    /// Whether a shutdown has been announced. The process keeps serving until it drains.
    leaving: AtomicBool,
    groups: Option<Groups>,
    /// Returns the current policy's upstream client. It is set once the dispatcher exists.
    upstream: OnceLock<UpstreamInForce>,
}

impl Readiness {
    /// Creates a readiness that depends on `groups`, or on the remote upstream if that is `None`.
    pub(super) fn of(groups: Option<Groups>) -> Arc<Self> {
        Arc::new(Self {
            groups,
            ..Self::default()
        })
    }

    /// Sets the function that returns the upstream's client. Without embedded groups, readiness
    /// depends on whether that client can reach the upstream.
    pub(super) fn set_upstream(
        &self,
        upstream: impl Fn() -> Option<RemoteClient> + Send + Sync + 'static,
    ) {
        // A second call changes nothing.
        let _ = self.upstream.set(Box::new(upstream));
    }

    /// Returns the upstream's client, if the upstream is remote.
    pub(super) fn upstream(&self) -> Option<RemoteClient> {
        self.upstream.get()?()
    }

    /// Returns the embedded groups, if there are any.
    pub(super) const fn groups(&self) -> Option<&Groups> {
        self.groups.as_ref()
    }

    /// Makes both `/ready` and the health service report from now on that the process is draining.
    pub(super) fn drain(&self) {
        self.draining.store(true, Ordering::Relaxed);
    }

    /// Makes `/ready` fail from now on, so that load balancers stop sending calls before the drain.
    /// The health service is unaffected, since a sidecar's own application may be watching it.
    pub(super) fn leave(&self) {
        self.leaving.store(true, Ordering::Relaxed);
    }

    /// Returns why `/ready` fails, or `None` if it succeeds.
    pub(super) fn why_not(&self) -> Option<String> {
        if self.draining.load(Ordering::Relaxed) {
            return Some("draining".to_owned());
        }
        if self.leaving.load(Ordering::Relaxed) {
            return Some("shutting down".to_owned());
        }
        self.obstacle()
    }

    /// Returns why the upstream or the groups cannot serve calls, or `None` if they can.
    fn obstacle(&self) -> Option<String> {
        let Some(groups) = &self.groups else {
            return self.upstream()?.unreachable();
        };
        embedded::obstacle(groups)
    }

    /// Returns the state for the health service to report.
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
