//! Manages a running sidecar's policy: applies reloads, runs the background tasks that watch its
//! files and descriptors, and provides the admin pages' controls.

use std::{
    collections::HashSet,
    sync::{Arc, Weak},
};

use arc_swap::ArcSwap;
use ferry_base::{telemetry::CertificateExpiry, transport::ServerTls};
use ferry_policy::{Guards, Policy, ReloadablePolicy, Secret, Source};
use ferry_proxy::{
    accept::request::Dispatcher,
    pipeline::WaitForReady,
    telemetry::{Metrics, UnsentCalls},
};
use tokio::sync::Notify;

use super::{StackError, assembly::Assembly, open_files, reflection::keep_reflected};
use crate::admin::{Bypassed, Controls};

/// The state that the listeners use for connections and calls, and that a reload replaces.
pub(super) struct Frontend {
    pub(super) dispatcher: Arc<ArcSwap<Dispatcher<WaitForReady>>>,
    pub(super) guards: Arc<ArcSwap<Guards>>,
    /// The TLS configuration of each listener, if it has one.
    pub(super) tls: Vec<Option<ServerTls>>,
}

impl Frontend {
    /// Loads the listeners' TLS files that `policy` names. Returns a closure for each, which puts
    /// the files into use and cannot fail.
    fn secured(&self, policy: &Policy) -> Result<Vec<impl FnOnce() + use<>>, StackError> {
        let both = self.tls.iter().zip(&policy.listen).enumerate();
        let both = both.filter_map(|(i, (tls, listen))| {
            let (tls, files) = (tls.as_ref()?, listen.tls.as_ref()?);
            let prepared = tls.prepare(files);
            Some(prepared.map_err(|error| StackError::ServerTls { i, error }))
        });
        both.collect()
    }
}

/// The part of a stack that only a sidecar has: a reloadable policy, and the layers built from it.
pub(super) struct Sidecar {
    pub(super) assembly: Arc<Assembly>,
    pub(super) live: Arc<ReloadablePolicy>,
    dispatcher: Weak<ArcSwap<Dispatcher<WaitForReady>>>,
    watch: tokio::task::JoinHandle<()>,
}

impl Drop for Sidecar {
    fn drop(&mut self) {
        self.watch.abort();
    }
}

impl Sidecar {
    /// Registers the sidecar's metrics, and starts its background tasks, one of which watches the
    /// files of `source`. Each reload replaces the contents of `frontend`.
    pub(super) fn new(
        policy: &Policy,
        source: Option<Source>,
        assembly: Arc<Assembly>,
        frontend: Frontend,
        metrics: &Metrics,
    ) -> Result<Self, StackError> {
        // Use weak references. The registry may outlive the sidecar, and must not keep the
        // dispatcher, and thus its batching, alive.
        let (tls, dispatcher) = (frontend.tls.clone(), Arc::downgrade(&frontend.dispatcher));
        let assembled = Arc::downgrade(&assembly);
        CertificateExpiry::register(metrics.registry(), move || {
            let dispatcher = dispatcher.upgrade();
            let upstream = dispatcher.and_then(|now| now.load().forward.certificate_expiry());
            let listeners = tls.iter().flatten().filter_map(ServerTls::expiry);
            let traces = assembled.upgrade().and_then(|assembly| assembly.traces());
            let collector = traces.and_then(|traces| traces.certificate_expiry());
            listeners.chain(upstream).chain(collector).collect()
        })?;
        let in_force = Arc::downgrade(&frontend.dispatcher);
        let builder = Arc::clone(&assembly);
        let install = move |policy: &Policy| {
            // Do all fallible steps before swapping anything. Build the dispatcher last among them,
            // because that also changes the limit for the old dispatcher's calls.
            let secured = frontend
                .secured(policy)
                .map_err(|error| error.to_string())?;
            let next = builder
                .dispatcher(policy)
                .map_err(|error| error.to_string())?;
            frontend.dispatcher.load().forward.hand_over(&next.forward);
            frontend.dispatcher.store(Arc::new(next));
            let files = open_files::per_connection(policy);
            open_files::raise_limit(files, &policy.guards);
            let guards = open_files::fit_to_limit(files, &policy.guards);
            frontend.guards.store(Arc::new(guards));
            secured.into_iter().for_each(|swap| swap());
            Ok(())
        };
        let live = ReloadablePolicy::new(
            policy.clone(),
            source,
            Box::new(install),
            metrics.reloads()?,
        );
        let resumed = Arc::clone(&assembly);
        let live = Arc::new(live.on_request(move || resumed.resume_merging()));
        let asked = Arc::downgrade(&live);
        metrics.reflection(move || {
            asked
                .upgrade()
                .is_some_and(|live| !live.policy().reflection.pending.is_empty())
        })?;
        let asked = Arc::downgrade(&live);
        metrics.stopped_rules(move || {
            let policy = asked.upgrade().map(|live| live.policy());
            let rules = policy.iter().flat_map(|policy| policy.enforced_rules());
            rules
                .map(|(path, stop)| (path.to_owned(), stop.is_some()))
                .collect()
        })?;
        let asked = Arc::downgrade(&assembly);
        metrics.bypass(move || {
            asked
                .upgrade()
                .is_some_and(|assembly| assembly.bypass.is_on())
        })?;
        let watched = Arc::clone(&live);
        let reported = Arc::downgrade(&assembly);
        Ok(Self {
            assembly,
            live,
            dispatcher: in_force.clone(),
            watch: tokio::spawn(async move {
                let has_lost_field = || {
                    let assembly = reported.upgrade();
                    assembly.is_some_and(|assembly| assembly.evidence.has_lost_field())
                };
                tokio::join!(
                    watched.watch(),
                    keep_reflected(&watched, &in_force, has_lost_field),
                    keep_warning(&reported, &watched)
                );
            }),
        })
    }

    pub(super) fn has_shared_answer(&self, path: &str) -> bool {
        let dispatcher = self.dispatcher.upgrade();
        dispatcher.is_some_and(|dispatcher| dispatcher.load().has_shared_answer(path))
    }

    /// Returns a function that returns the current policy's admin token.
    pub(super) fn admin_token(&self) -> impl Fn() -> Option<Secret> + Send + Sync + use<> {
        let live = Arc::clone(&self.live);
        move || live.policy().admin_token.clone()
    }

    /// Returns the callbacks through which the admin pages inspect and control the sidecar.
    pub(super) fn controls(&self, drain_asked: Arc<Notify>, listeners: Vec<String>) -> Controls {
        let (assembly, watched) = (Arc::clone(&self.assembly), Arc::clone(&self.assembly));
        let reported = Arc::clone(&self.assembly);
        let (switched, live) = (Arc::clone(&self.assembly), Arc::clone(&self.live));
        let bypassed = Arc::clone(&self.assembly);
        let diagnosed = Arc::clone(&self.assembly);
        Controls {
            set_bypass: Box::new(move |is_on| {
                let (assembly, live) = (Arc::clone(&switched), Arc::clone(&live));
                // Spawn a task, so that the limit is restored even if the admin client disconnects.
                tokio::spawn(async move { assembly.set_bypass(&live, is_on).await })
            }),
            bypass: Box::new(move |policy| {
                bypassed
                    .bypass
                    .is_on()
                    .then(|| Bypassed::new(policy, bypassed.staying_enforced(policy)))
            }),
            live: Arc::clone(&self.live),
            drain_asked,
            listeners,
            separating: Box::new(move || watched.separating_keys()),
            unsent: Box::new(move || reported.unsent()),
            incidents: Box::new(move || diagnosed.incidents()),
            counts: Box::new(move |path| assembly.counts(path)),
        }
    }
}

/// Periodically logs the causes of failing calls. Also warns, once per method, if calls queue
/// behind a hot key.
async fn keep_warning(assembly: &Weak<Assembly>, live: &ReloadablePolicy) {
    let mut warned = HashSet::new();
    loop {
        tokio::time::sleep(UnsentCalls::POLL_EVERY).await;
        let Some(assembly) = assembly.upgrade() else {
            return;
        };
        assembly.log_causes();
        for method in &live.policy().methods {
            if !warned.contains(&method.path)
                && assembly.obstacles(&method.path).queues_on_key
                && let Some(finding) = crate::admin::hot_key::describe(method)
            {
                tracing::warn!("{}: {finding}", &method.path[1..]);
                warned.insert(method.path.clone());
            }
        }
    }
}
