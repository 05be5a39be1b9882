//! Everything that listens and serves: a sidecar, or a node that answers callers itself.
//! `assembly` builds the layers that a policy describes.

mod assembly;
mod bypass;
#[cfg_attr(not(feature = "store"), path = "stack/no_store.rs")]
mod embedded;
pub(crate) mod error;
mod evidence;
pub(crate) mod open_files;
pub(crate) mod pipelines;
mod readiness;
mod reflection;
mod sidecar;
mod sockets;
mod upstreams;

use std::{
    collections::BTreeMap,
    net::SocketAddr,
    sync::{Arc, Mutex},
    time::Duration,
};

use arc_swap::ArcSwap;
use ferry_base::{
    telemetry::Refusals,
    transport::{ListenAddress, Listener, ServerTls},
};
use ferry_layers::lock::lock;
use ferry_policy::{
    Guards, Policy, Reload, ReloadCause, ReloadablePolicy, Resolved, Source, Upstream,
};
use ferry_proxy::{
    accept::{
        connection::Server,
        request::{Dispatcher, tap::Tap},
    },
    call::Submit,
    forward::Forward,
    telemetry::{LimitMetrics, Metrics},
};
use tokio::{net::TcpListener, sync::Notify};

pub(crate) use self::embedded::Groups;
#[cfg(feature = "store")]
#[doc(hidden)]
pub use self::embedded::embedded_upstream;
#[cfg(feature = "store")]
pub use self::embedded::open_node;
use self::{
    assembly::{Assembly, Upstreams},
    embedded::MetaService,
    readiness::Readiness,
    sidecar::{Frontend, Sidecar},
    sockets::Sockets,
    upstreams::Lanes,
};
pub use self::{embedded::open_groups, error::StackError};
use crate::admin::{Admin, AdminView, Controls};
pub use ferry_proxy::call::Batches;

/// A process's listeners and what serves behind them: a sidecar, or a node by itself.
pub struct Stack {
    servers: Vec<Server>,
    admin: Option<Admin>,
    readiness: Arc<Readiness>,
    drain_asked: Arc<Notify>,
    sidecar: Option<Sidecar>,
    metrics: Metrics,
    refusals: Arc<Refusals>,
}

/// What a drain had to cut off at its end.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct DrainReport {
    /// Connections that were still open.
    pub connections: usize,
    /// Batches and waiting entries whose calls were not answered.
    pub unanswered: u64,
}

impl std::fmt::Debug for Stack {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Stack")
            .field("servers", &self.servers)
            .finish_non_exhaustive()
    }
}

/// Checks whether these places can be listened on, so that no data directory is created for a
/// process that cannot serve.
///
/// A process that was handed its sockets passes, since it uses those.
///
/// # Errors
/// If one of them is taken, forbidden, or does not belong to this machine.
pub fn are_free(addresses: impl IntoIterator<Item = ListenAddress>) -> Result<(), StackError> {
    if Listener::may_inherit() {
        return Ok(());
    }
    for address in addresses {
        Listener::is_free(&address)?;
    }
    Ok(())
}

impl Stack {
    /// Starts the sidecar that a policy describes.
    ///
    /// `groups` are the embedded groups; the caller has to shut them down after
    /// [`Stack::drain`].
    ///
    /// # Errors
    /// If an address cannot be listened on, or if the embedded groups have no write for one of
    /// the methods.
    pub async fn proxy(
        policy: &Policy,
        groups: Option<Groups>,
        metrics: Metrics,
    ) -> Result<Self, StackError> {
        Self::of_source(policy, None, groups, metrics).await
    }

    /// Starts the sidecar of a policy that was read from `source`.
    ///
    /// It is read from there again when its files change, or on request.
    ///
    /// # Errors
    /// The same as for [`Stack::proxy`].
    pub async fn of_source(
        policy: &Policy,
        source: Option<Source>,
        groups: Option<Groups>,
        metrics: Metrics,
    ) -> Result<Self, StackError> {
        let groups = match (groups, &policy.upstream) {
            (None, Upstream::Embedded { .. }) => open_groups(policy, &metrics).await?,
            (groups, _) => groups,
        };
        let (service, kept) = (groups.clone().map(MetaService::new), Mutex::new(None));
        let upstreams = move |resolved: &Resolved<'_>| {
            let mut kept = lock(&kept);
            let made = upstreams::of(resolved, service.as_ref(), kept.as_ref())?;
            // Connections are kept if the next policy names the same endpoints.
            if let Forward::Remote(client, tracker) = &made.1 {
                *kept = Some((client.clone(), tracker.clone()));
            }
            Ok(made)
        };
        Self::assemble(policy, source, Box::new(upstreams), groups, None, metrics).await
    }

    /// Starts a proxy that forwards every call to the endpoints of `policy`, through `tap`.
    pub(crate) async fn tapped(policy: &Policy, tap: Arc<Tap>) -> Result<Self, StackError> {
        let upstreams = |resolved: &Resolved<'_>| upstreams::of(resolved, None, None);
        let policy = policy.clone().only_forwarding();
        Self::assemble(
            &policy,
            None,
            Box::new(upstreams),
            None,
            Some(tap),
            Metrics::default(),
        )
        .await
    }

    /// Starts the sidecar that a policy describes, but over the caller's own upstream instead
    /// of the policy's: to embed ferry, or to measure it.
    ///
    /// Calls that are not batched go to `forward`. The calls of a batch name their method by
    /// its index among the policy's enforced methods. An `attempt_timeout` counts from the
    /// moment at which `upstream` reports that a batch was handed over, with
    /// [`HandedOver::on`](ferry_layers::batch::HandedOver::on); if it never does, no attempt times
    /// out, and no ghost is counted.
    ///
    /// # Errors
    /// If an address cannot be listened on.
    pub async fn over(
        policy: &Policy,
        upstream: Batches,
        forward: Forward,
        metrics: Metrics,
    ) -> Result<Self, StackError> {
        let upstreams =
            move |_: &Resolved<'_>| Ok((Lanes::single(upstream.clone()), forward.clone()));
        // ferry does not see that upstream's replies, so it has no evidence for a breaker.
        let policy = policy.clone().always_merging();
        Self::assemble(&policy, None, Box::new(upstreams), None, None, metrics).await
    }

    /// `groups` are the groups that `/ready` waits for, if there are any.
    async fn assemble(
        policy: &Policy,
        source: Option<Source>,
        upstreams: Upstreams,
        groups: Option<Groups>,
        tap: Option<Arc<Tap>>,
        metrics: Metrics,
    ) -> Result<Self, StackError> {
        let count = groups.as_ref().map(Groups::count);
        let readiness = Readiness::of(groups);
        let assembly = Assembly::new(policy, count, upstreams, &readiness, &metrics)?;
        let assembly = Arc::new(assembly);
        let dispatcher = Arc::new(ArcSwap::from_pointee(assembly.dispatcher(policy)?));
        // Weak, since the dispatcher's own health service holds the readiness.
        let looked_at = Arc::downgrade(&dispatcher);
        readiness.set_upstream(move || looked_at.upgrade()?.load().forward.client());
        let looked_at = Arc::downgrade(&dispatcher);
        let endpoints = metrics.endpoints(move || {
            let dispatcher = looked_at.upgrade();
            dispatcher.map_or_else(BTreeMap::new, |now| now.load().forward.endpoints_up())
        })?;
        let limits = assembly.gauges(&metrics)?;
        let refresh = move || {
            limits.iter().for_each(LimitMetrics::refresh);
            endpoints.refresh();
        };
        let sockets = Sockets::open(&policy.listen, policy.admin).await?;
        let guards = open_files::fit_to_limit(open_files::per_connection(policy), &policy.guards);
        let guards = Arc::new(ArcSwap::from_pointee(guards));
        let (listeners, arrive) = (sockets.listeners, Arc::clone(&dispatcher));
        let mut stack = Self::serve(listeners, arrive, tap, &guards, readiness, metrics)?;
        let tls = stack.servers.iter().map(|server| server.tls().cloned());
        let frontend = Frontend {
            dispatcher,
            guards,
            tls: tls.collect(),
        };
        let sidecar = Sidecar::new(policy, source, assembly, frontend, &stack.metrics)?;
        if let Some(socket) = sockets.admin {
            let controls = sidecar.controls(Arc::clone(&stack.drain_asked), stack.addresses());
            let (controls, is_token) = (Some(Arc::new(controls)), sidecar.is_token());
            stack.admin = Some(stack.serve_admin(socket, refresh, controls, is_token)?);
        }
        stack.sidecar = Some(sidecar);
        Ok(stack)
    }

    fn serve<S>(
        listeners: Vec<(Listener, Option<ServerTls>)>,
        dispatcher: Arc<ArcSwap<Dispatcher<S>>>,
        tap: Option<Arc<Tap>>,
        guards: &Arc<ArcSwap<Guards>>,
        readiness: Arc<Readiness>,
        metrics: Metrics,
    ) -> Result<Self, StackError>
    where
        S: Submit,
    {
        let mut servers = Vec::new();
        let refusals = Arc::new(metrics.refusals()?);
        for (listener, tls) in listeners {
            let (dispatcher, in_force) = (Arc::clone(&dispatcher), Arc::clone(&dispatcher));
            let http1 = Arc::new(move || in_force.load().router.speaks_http1());
            let (guards, refusals) = (Arc::clone(guards), Arc::clone(&refusals));
            // Loaded once per call: whatever is swapped later, the call stays with this
            // dispatcher.
            servers.push(if let Some(tap) = tap.clone() {
                let answer =
                    move |request| Arc::clone(&tap).answer(dispatcher.load_full(), request);
                Server::with_http1(listener, tls, guards, refusals, answer, http1)
            } else {
                let answer = move |request| dispatcher.load_full().answer(request);
                Server::with_http1(listener, tls, guards, refusals, answer, http1)
            });
        }
        Ok(Self {
            servers,
            admin: None,
            readiness,
            drain_asked: Arc::default(),
            sidecar: None,
            metrics,
            refusals,
        })
    }

    fn serve_admin(
        &self,
        socket: (TcpListener, SocketAddr),
        refresh_gauges: impl Fn() + Send + Sync + 'static,
        controls: Option<Arc<Controls>>,
        is_token: impl Fn(&[u8]) -> bool + Send + Sync + 'static,
    ) -> Result<Admin, StackError> {
        let (readiness, ready) = (Arc::clone(&self.readiness), self.metrics.ready()?);
        let looked_at = Arc::clone(&readiness);
        let refresh = move || {
            ready.set(i64::from(looked_at.why_not().is_none()));
            refresh_gauges();
        };
        self.metrics.register_process()?;
        let view = AdminView {
            store: readiness.groups().cloned().map(embedded::pages),
            registry: self.metrics.registry().clone(),
            recent: Arc::clone(self.metrics.recent()),
            refresh: Box::new(refresh),
            not_ready: Box::new(move || readiness.why_not()),
            is_token: Arc::new(is_token),
            controls,
            refusals: Arc::clone(&self.refusals),
        };
        Ok(Admin::on(socket, view))
    }

    /// Whether a caller of the method with this `path` has got its answer from a shared batch.
    pub(crate) fn has_shared_answer(&self, path: &str) -> bool {
        self.sidecar
            .as_ref()
            .is_some_and(|sidecar| sidecar.has_shared_answer(path))
    }

    /// The first TCP address that it listens on.
    ///
    /// # Panics
    /// If it listens only on Unix sockets.
    #[must_use]
    pub fn local_addr(&self) -> SocketAddr {
        let mut addresses = self.servers.iter().map(Server::address);
        let address = addresses.find_map(|address| match address {
            ListenAddress::Tcp(address) => Some(*address),
            ListenAddress::Unix(_) => None,
        });
        address.expect("whoever asks for an address listens on one")
    }

    /// All addresses and sockets that it listens on.
    #[must_use]
    pub fn addresses(&self) -> Vec<String> {
        let addresses = self.servers.iter().map(Server::address);
        addresses.map(ToString::to_string).collect()
    }

    /// The admin address, if there is one.
    #[must_use]
    pub fn admin_addr(&self) -> Option<SocketAddr> {
        self.admin.as_ref().map(Admin::local_addr)
    }

    /// The adaptive limit now, in batches in flight, summed over all groups; 0 for a node.
    #[must_use]
    pub fn limit(&self) -> u32 {
        let sidecar = self.sidecar.as_ref();
        sidecar.map_or(0, |sidecar| sidecar.assembly.limit())
    }

    /// How many entries were sent upstream although their callers had already left.
    #[must_use]
    pub fn ghosts(&self) -> u64 {
        let sidecar = self.sidecar.as_ref();
        sidecar.map_or(0, |sidecar| sidecar.assembly.ghosts())
    }

    /// A sidecar's policy.
    pub(crate) fn live_policy(&self) -> Option<&ReloadablePolicy> {
        Some(&self.sidecar.as_ref()?.live)
    }

    /// Reads a sidecar's policy again; `None` for a node, which has no policy.
    pub async fn reload(&self, cause: ReloadCause) -> Option<Reload> {
        Some(self.sidecar.as_ref()?.live.reload(cause).await)
    }

    /// Fails `/ready` from now on. Calls are served as before.
    pub(crate) fn announce_shutdown(&self) {
        self.readiness.leave();
    }

    /// Resolves when somebody asks for a drain at the admin address.
    pub async fn drain_asked(&self) {
        self.drain_asked.notified().await;
    }

    /// Drains: refuses new connections, sends GOAWAY on open ones, answers the calls that were
    /// accepted, and after `patience` closes what is left.
    ///
    /// Returns how many connections had to be closed.
    pub async fn drain(self, patience: Duration) -> usize {
        self.finish(patience).await.connections
    }

    /// Drains like [`Stack::drain`], and also reports what was cut off on the
    /// connections.
    pub async fn finish(self, patience: Duration) -> DrainReport {
        self.finish_until(tokio::time::sleep(patience)).await
    }

    /// Like `finish`, but closes what is left when `over` completes.
    pub(crate) async fn finish_until(self, over: impl Future<Output = ()>) -> DrainReport {
        self.readiness.drain();
        let over = futures_util::FutureExt::shared(over);
        let servers = self.servers.into_iter();
        let drains = servers.map(|server| server.drain_until(over.clone()));
        let connections = futures_util::future::join_all(drains).await.iter().sum();
        let mut report = DrainReport {
            connections,
            unanswered: 0,
        };
        if let Some(sidecar) = &self.sidecar {
            // Without a cut connection, whatever still waits belongs to callers who have left.
            if connections > 0 {
                report.unanswered = sidecar.assembly.unanswered();
            }
            sidecar.assembly.finish_traces().await;
        }
        report
    }
}
