//! What ferry's own program does with a [`Stack`], beyond the library's three methods.

use std::{net::SocketAddr, sync::Mutex, time::Duration};

use ferry_layers::internal::lock;
use ferry_policy::{Destination, Policy, Reload, ReloadCause, Resolved, Source};
use ferry_proxy::{accept::connection::Server, forward::Forward, telemetry::Metrics};

use super::{Groups, MetaService, Stack, StackError, open_groups, upstreams};
use crate::admin::Admin;

/// The work that was cut off when a drain ran out of time.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct DrainReport {
    /// The number of connections that were still open.
    pub connections: usize,
    /// The number of batches in flight plus the number of queued entries. It is 0 if no connection
    /// was cut off, and always for a node.
    pub unanswered: u64,
}

/// The operations on a stack that the program, its tests and its benchmarks use.
pub trait StackExt: Sized {
    /// Starts a sidecar like [`Stack::proxy`], for a `policy` that was read from `source`.
    ///
    /// The policy is reloaded from `source` when its files change, or on request.
    ///
    /// # Errors
    /// The same as for [`Stack::proxy`].
    fn of_source(
        policy: &Policy,
        source: Option<Source>,
        groups: Option<Groups>,
        metrics: Metrics,
    ) -> impl Future<Output = Result<Self, StackError>>;

    /// Returns all TCP addresses and Unix sockets on which the stack listens for calls.
    #[must_use]
    fn addresses(&self) -> Vec<String>;

    /// Returns the admin address, if there is one.
    #[must_use]
    fn admin_addr(&self) -> Option<SocketAddr>;

    /// Returns the current limit on batches in flight, summed over all groups, or 0 for a node.
    #[must_use]
    fn limit(&self) -> u32;

    /// Returns how many entries were sent upstream although their callers had already left.
    #[must_use]
    fn ghosts(&self) -> u64;

    /// Reloads the sidecar's policy, and returns the outcome. Returns `None` for a node, which has
    /// no policy.
    fn reload(&self, cause: ReloadCause) -> impl Future<Output = Option<Reload>>;

    /// Waits until a drain is requested at the admin address.
    fn drain_asked(&self) -> impl Future<Output = ()>;

    /// Drains like [`Stack::drain`], and also reports how much work was left unanswered.
    fn finish(self, patience: Duration) -> impl Future<Output = DrainReport>;
}

impl StackExt for Stack {
    async fn of_source(
        policy: &Policy,
        source: Option<Source>,
        groups: Option<Groups>,
        metrics: Metrics,
    ) -> Result<Self, StackError> {
        let groups = match (groups, &policy.upstream.destination) {
            (None, Destination::Embedded { .. }) => open_groups(policy, &metrics).await?,
            (groups, _) => groups,
        };
        let (service, kept) = (groups.clone().map(MetaService::new), Mutex::new(None));
        let upstreams = move |resolved: &Resolved<'_>| {
            let mut kept = lock(&kept);
            let made = upstreams::of(resolved, service.as_ref(), kept.as_ref())?;
            // Remember the client, so that a reload with the same endpoints keeps its connections.
            if let Forward::Remote(client, tracker) = &made.1 {
                *kept = Some((client.clone(), tracker.clone()));
            }
            Ok(made)
        };
        Self::assemble(policy, source, Box::new(upstreams), groups, None, metrics).await
    }

    fn addresses(&self) -> Vec<String> {
        let addresses = self.servers.iter().map(Server::address);
        addresses.map(ToString::to_string).collect()
    }

    fn admin_addr(&self) -> Option<SocketAddr> {
        self.admin.as_ref().map(Admin::local_addr)
    }

    fn limit(&self) -> u32 {
        let sidecar = self.sidecar.as_ref();
        sidecar.map_or(0, |sidecar| sidecar.assembly.limit())
    }

    fn ghosts(&self) -> u64 {
        let sidecar = self.sidecar.as_ref();
        sidecar.map_or(0, |sidecar| sidecar.assembly.ghosts())
    }

    async fn reload(&self, cause: ReloadCause) -> Option<Reload> {
        Some(self.sidecar.as_ref()?.live.reload(cause).await)
    }

    async fn drain_asked(&self) {
        self.drain_asked.notified().await;
    }

    async fn finish(self, patience: Duration) -> DrainReport {
        self.finish_until(tokio::time::sleep(patience)).await
    }
}
