//! Builds what a policy describes: which layer stands in front of which, outermost first.
//!
//! An [`Assembly`] is what outlives a policy: counters, a limiter for each group, the groups
//! themselves, and the connections upstream. Each policy gets a dispatcher of its own, with
//! its own windows. All dispatchers share the counts of what waits, and those in front of the
//! same upstream its limiters, so no bound is exceeded while the windows of an old policy drain.

use std::{
    collections::HashMap,
    num::NonZeroU32,
    sync::{Arc, Mutex, MutexGuard, Weak, atomic::AtomicUsize},
};

use ferry_layers::{
    batch::{BatchLayer, NotMerging, Obstacles, Queue, Timeout},
    clock::now,
    limit::{LimitLayer, LimitSettings, LimitView},
    lock::lock,
    wire::KeyUse,
};
use ferry_policy::{
    CollectorSettings, Health, Method, MethodState, Mode, Policy, Resolved, Upstream,
};
use ferry_proxy::{
    accept::request::{DispatchMethod, Dispatcher, Observer},
    call::{AccessLog, BarrierRule, Barriers, Batches, ByStatus, Call, CallRecords},
    forward::{Broadcast, Forward, Forwarder},
    health,
    pipeline::{
        BarrierWait, CallRules, MethodRules, RecordCallsLayer, RecordFailures, RetryLayer, Sharded,
        WaitForReady, Waiting,
    },
    route::{
        Admission,
        router::{Guarded, Router},
    },
    telemetry::{
        ForwardedMetrics, Incident, LimitMetrics, MethodMetrics, Metrics, ObservedMetrics, Recent,
        SeparatingKey, SeparatingKeys, Traces, UnsentCalls, UnsentReport,
    },
};
use prometheus::IntCounterVec;
use tower::ServiceBuilder;

use super::{
    StackError,
    bypass::{Bypass, NO_LIMIT},
    evidence::Evidence,
    readiness::Readiness,
    upstreams::{self, Lanes},
};
use crate::admin::MethodCounts;

/// Builds the upstream that a policy names: one for batches, and one for all other calls.
pub(super) type Upstreams =
    Box<dyn Fn(&Resolved<'_>) -> Result<(Lanes, Forward), StackError> + Send + Sync>;

/// What all policies of one sidecar share.
pub(super) struct Assembly {
    upstreams: Upstreams,
    lanes: Vec<Lane>,
    counters: MethodCounters,
    forwarded: ForwardedMetrics,
    calls: IntCounterVec,
    retries: IntCounterVec,
    validation_failures: IntCounterVec,
    limited_calls: IntCounterVec,
    pub(super) evidence: Evidence,
    pub(super) bypass: Bypass,
    readiness: Arc<Readiness>,
    /// The services that the policy in force knows, for those who watch their health.
    services: health::Services,
    records: CallRecords,
    /// Bytes that are kept of observed calls on their way, whatever policy they came under.
    kept: Arc<AtomicUsize>,
    barriers: Arc<Barriers>,
    recent: Arc<Recent>,
    traces: Mutex<Option<Exporter>>,
    separating: Mutex<Arc<SeparatingKeys>>,
    unsent: Mutex<UnsentCalls>,
}

/// What sends spans, and where to.
type Exporter = (CollectorSettings, Arc<Traces>);

/// What outlives a policy in front of one group: the limit, and the count of what waits.
struct Lane {
    /// The group's number; `None` if there are no groups.
    group: Option<u32>,
    limit: LimitLayer<ByStatus>,
    queue: Mutex<Option<Arc<Queue>>>,
    /// The queue of the latest policy, which shares its counts with `queue`.
    windows: Mutex<Weak<Queue>>,
}

impl Assembly {
    /// What `policy` and its successors share, over this number of Raft `groups` if
    /// there are any. `upstreams` is called for each policy.
    pub(super) fn new(
        policy: &Policy,
        groups: Option<NonZeroU32>,
        upstreams: Upstreams,
        readiness: &Arc<Readiness>,
        metrics: &Metrics,
    ) -> Result<Self, StackError> {
        let lane = |group| Lane {
            group,
            limit: LimitLayer::classified(policy.limit, ByStatus),
            queue: Mutex::default(),
            windows: Mutex::default(),
        };
        Ok(Self {
            upstreams,
            lanes: match groups {
                None => vec![lane(None)],
                Some(groups) => (0..groups.get()).map(|group| lane(Some(group))).collect(),
            },
            counters: MethodCounters::new(metrics.clone()),
            forwarded: metrics.forwarded()?,
            calls: metrics.calls()?,
            retries: metrics.retries()?,
            validation_failures: metrics.validation_failures()?,
            limited_calls: metrics.limited_calls()?,
            evidence: Evidence::new(metrics.breakers()?),
            bypass: Bypass::default(),
            readiness: Arc::clone(readiness),
            services: health::Services::default(),
            records: CallRecords::default(),
            kept: Arc::default(),
            barriers: Arc::default(),
            recent: Arc::clone(metrics.recent()),
            traces: Mutex::default(),
            separating: Mutex::new(Arc::new(SeparatingKeys::new(policy.metadata.clone()))),
            unsent: Mutex::default(),
        })
    }

    /// Builds the dispatcher of `policy`. Until the dispatcher answers calls, this changes only
    /// what all dispatchers share: the limit's settings, the time after which a batch counts as
    /// slow, the exporter of spans, and the services whose health is known.
    pub(super) fn dispatcher(
        &self,
        policy: &Policy,
    ) -> Result<Dispatcher<WaitForReady>, StackError> {
        let resolved = &policy.resolve();
        let methods = resolved.in_mode(Mode::Enforce);
        let observed = resolved.in_mode(Mode::Observe);
        let counters = self.counters.methods(&methods)?;
        // Before the upstreams, which take this policy for the last one from then on.
        let exporter = self.exporter(policy)?;
        let (lanes, forward) = (self.upstreams)(resolved)?;
        let broadcast = Broadcast::of(policy, &forward)?;
        let knowledge = self
            .evidence
            .keep_for(resolved, &forward, self.bypass.is_on());
        let Lanes { services, keys, .. } = lanes;
        let plain: Vec<_> = methods.iter().map(|state| &state.method).collect();
        let requests = Arc::clone(lock(&self.unsent).requests());
        let is_remote = matches!(policy.upstream, Upstream::Remote { .. });
        for method in &resolved.methods {
            let may_have_profile = is_remote && method.mode == Mode::Enforce;
            requests.set_lacks_profile(
                &method.path,
                may_have_profile && method.kind.profile.is_none(),
            );
        }
        let retry = RetryLayer::of_methods(&plain, resolved.into(), self.retries.clone())
            .reporting_to(&requests, &plain);
        let rules = Arc::new(call_rules(policy, &methods, &counters));
        lock(&self.traces).clone_from(&exporter);
        let traces = exporter.map(|(_, traces)| traces);
        let traced = traces.is_some();
        let paths: Arc<[String]> = methods.iter().map(|method| method.path.clone()).collect();
        let layers =
            |limit: &LimitLayer<ByStatus>, beside: Option<&Arc<Queue>>, upstream: Batches| {
                let plans: Vec<_> = methods
                    .iter()
                    .map(|method| Arc::clone(&method.plan))
                    .collect();
                let mut batch = BatchLayer::new(Arc::clone(&rules))
                    .with_kinds(methods.iter().map(|method| method.kind))
                    .sorting_by(move |call: &Call| plans[call.method].sort_key(&call.piece));
                if let Some(queue) = beside {
                    batch = batch.beside(queue);
                }
                let record_calls = RecordCallsLayer::new(
                    self.records.clone(),
                    limit.view(),
                    traces.clone(),
                    Arc::clone(&paths),
                );
                // The layers, outermost first; each group has its own.
                ServiceBuilder::new()
                    // Always ready. Gathers calls into windows, and sheds calls that cannot be
                    // served in time.
                    .layer(batch)
                    // Records what became of each call, for whoever asked, and makes the spans of
                    // traced batches.
                    .layer(record_calls)
                    // Records the status of a failed batch.
                    .layer_fn(|below| RecordFailures::new(below, counters.clone()))
                    // Sends again what may be sent again after a failure, each time with a new
                    // permit.
                    .layer(retry.clone())
                    // Ready when a permit is free, which is when a window is sealed.
                    .layer(limit.clone())
                    // Merges and sends. The permit is returned with the answer.
                    .service(upstream)
            };
        let unlimited = is_remote.then(|| {
            layers(
                &LimitLayer::classified(NO_LIMIT, ByStatus),
                None,
                services[0].clone(),
            )
        });
        let mut admission = None;
        let batched = self.lanes.iter().zip(services).map(|(lane, upstream)| {
            let mut queue = lock(&lane.queue);
            if lanes.lead_elsewhere {
                // What hangs at the upstream of before takes no place at this one.
                lane.limit.renew();
                queue.iter().for_each(|queue| queue.forget_largest());
            }
            let batched = layers(&lane.limit, queue.as_ref(), upstream);
            lane.limit.retune(policy.limit);
            lane.limit
                .expect_group_commit(resolved.upstream.group_commit || lanes.has_group_commit);
            lane.limit.set_proxies(resolved.upstream.proxies);
            queue.get_or_insert_with(|| Arc::clone(batched.queue()));
            *lock(&lane.windows) = Arc::downgrade(batched.queue());
            // Only endpoints admit single calls, and they have one lane.
            if is_remote {
                let (lane, timeout) = ((&lane.limit, batched.queue()), policy.batch_timeout);
                // A fixed limit states the server's room. Under any other, long polls would use it up.
                let is_fixed = policy.limit.algorithm == ferry_layers::limit::Algorithm::Fixed;
                let own = Admission::new(&resolved.routes, lane, timeout, &self.limited_calls);
                admission = Some(
                    own.holding_until_deadline(is_fixed && resolved.timeout == Timeout::Never)
                        .counting_forwarded(resolved.upstream.proxies == Some(NonZeroU32::MIN)),
                );
            }
            batched
        });
        self.recent.slower_than(policy.telemetry.slow_batch);
        // In front of the groups: finds the group of each call, and splits calls of several
        // groups.
        let batched = Sharded::new(batched.collect(), keys).with_bypass(unlimited);
        // In front of that: makes calls wait where the policy has barriers.
        let rules = barrier_rules(&methods);
        let batched = BarrierWait::new(batched, rules, Arc::clone(&self.barriers));
        let with_sampler = |(method, knowledge): (&MethodState, _)| -> Guarded {
            let sampler = || upstreams::sampler(resolved, method, &forward, &self.lanes[0].limit);
            (
                knowledge,
                (method.mode == Mode::Observe).then(sampler).flatten(),
            )
        };
        let guarded = knowledge.into_iter().map(with_sampler).collect();
        // In front of all: holds calls through an outage, where the policy says so.
        let forward = Forwarder::new(forward, self.forwarded.clone()).broadcasting(broadcast);
        let upstream = forward
            .client()
            .filter(|_| resolved.upstream.wait_for_ready);
        let batched = WaitForReady {
            below: batched.clone(),
            waiting: upstream.map(|to| Arc::new(Waiting::new(to, batched, resolved))),
        };
        Ok(Dispatcher {
            router: Router::of(resolved.routes.clone(), &self.validation_failures)
                .counting(self.calls.clone())
                .limiting(admission)
                .guarded(guarded)
                .reporting_to(requests)
                .bypassed_by(self.bypass.rules_for(resolved))
                .watching(self.separating(policy)),
            methods: dispatch_methods(&methods, &counters),
            metadata: policy.metadata.clone(),
            shed: policy.shed,
            explain: policy.telemetry.explain,
            traced,
            records: self.records.clone(),
            access: policy.telemetry.access_log.map(AccessLog::one_in),
            observer: self.observer(policy, &observed)?,
            batched,
            forward,
            health: self
                .health(resolved)
                .map(|own| Forwarder::new(own, self.forwarded.clone())),
        })
    }

    /// Ends all suspensions.
    pub(super) fn resume_merging(&self) {
        self.evidence.resume(self.bypass.is_on());
    }

    /// Gives every limit these `settings`.
    pub(super) fn retune(&self, settings: LimitSettings) {
        for lane in &self.lanes {
            lane.limit.retune(settings);
        }
    }

    /// Sets whether the windows of the policy in force are due at once.
    pub(super) fn set_flushing(&self, is_flushing: bool) {
        for lane in &self.lanes {
            if let Some(windows) = lock(&lane.windows).upgrade() {
                windows.set_flushing(is_flushing);
            }
        }
    }

    /// How many requests hold a permit.
    pub(super) fn in_flight(&self) -> u32 {
        self.lanes
            .iter()
            .map(|lane| lane.limit.view().in_flight())
            .sum()
    }

    /// How many entries and limited calls wait.
    pub(super) fn waiting(&self) -> u64 {
        let queues = self
            .lanes
            .iter()
            .filter_map(|lane| lock(&lane.queue).clone());
        queues.map(|queue| queue.entries()).sum()
    }

    /// What answers health checks, unless they are forwarded.
    fn health(&self, resolved: &Resolved<'_>) -> Option<Forward> {
        let policy = resolved.policy;
        if policy.health == Health::Own {
            return Some(own_health(&self.readiness, &self.services, &policy.methods));
        }
        resolved.sums_up_health.then(|| {
            let (own, others) = (Arc::clone(&self.readiness), Arc::clone(&self.readiness));
            let state = Arc::new(move || own.serving_state());
            Forward::Local(Box::new(health::routes_of_upstream(state, move || {
                others.upstream()
            })))
        })
    }

    /// What models batching for the calls of observed `methods`; `None` if there are none.
    fn observer(
        &self,
        policy: &Policy,
        methods: &[&MethodState],
    ) -> Result<Option<Arc<Observer>>, StackError> {
        if methods.is_empty() {
            return Ok(None);
        }
        let rules = call_rules(policy, methods, &self.counters.methods(methods)?);
        let kinds: Vec<_> = methods.iter().map(|method| method.kind).collect();
        Ok(Some(Observer::with_limit(
            dispatch_methods(methods, &self.counters.observed(methods)?),
            rules,
            policy.metadata.clone(),
            policy.limit,
            &kinds,
            Arc::clone(&self.kept),
        )))
    }

    /// What watches the metadata under `policy`: the present one, unless the rules have changed.
    fn separating(&self, policy: &Policy) -> Arc<SeparatingKeys> {
        let mut present = lock(&self.separating);
        if !present.follows(&policy.metadata) {
            *present = Arc::new(SeparatingKeys::new(policy.metadata.clone()));
        }
        Arc::clone(&present)
    }

    /// The metadata keys that have kept calls apart under the present rules.
    pub(super) fn separating_keys(&self) -> Vec<SeparatingKey> {
        lock(&self.separating).found()
    }

    /// The calls that have ended unsent behind a limit since the start.
    pub(super) fn unsent(&self) -> Vec<UnsentReport> {
        self.collect_unsent().totals(now())
    }

    /// Logs the warnings about such calls and their causes that are due.
    pub(super) fn warn_of_unsent(&self) {
        let mut unsent = self.collect_unsent();
        let reports = unsent.warnings(now());
        let causes = unsent.new_causes(now());
        drop(unsent);
        for warning in reports.iter().map(ToString::to_string).chain(causes) {
            tracing::warn!("{warning}");
        }
    }

    /// The methods whose calls fail at present, and why.
    pub(super) fn incidents(&self) -> Vec<Incident> {
        self.collect_unsent().incidents(now())
    }

    fn collect_unsent(&self) -> MutexGuard<'_, UnsentCalls> {
        let mut unsent = lock(&self.unsent);
        for lane in &self.lanes {
            if let Some(queue) = &*lock(&lane.queue) {
                unsent.collect(now(), queue, &lane.limit.view());
            }
        }
        unsent
    }

    /// What has lately kept the calls of `path` apart, in any group.
    pub(super) fn obstacles(&self, path: &str) -> Obstacles {
        self.lanes
            .iter()
            .filter_map(|lane| lock(&lane.queue).clone())
            .map(|queue| queue.obstacles(path))
            .fold(Obstacles::default(), Obstacles::or)
    }

    /// What was counted of the calls of `path`.
    pub(super) fn counts(&self, path: &str) -> MethodCounts {
        let queues = self
            .lanes
            .iter()
            .filter_map(|lane| lock(&lane.queue).clone());
        let last_batch = queues.clone().find_map(|queue| queue.last_batch(path));
        let reasons = queues.map(|queue| queue.why_not_merging(path));
        // The group that has most to say stands for all.
        let reason = reasons.min_by_key(|it| it.map(|it| it == NotMerging::NoCalls));
        MethodCounts {
            knowledge: self.evidence.of(path),
            last_batch,
            obstacles: self.obstacles(path),
            per_call_key: lock(&self.separating).per_call_key(path),
            ..self.counters.counts(path, reason.flatten())
        }
    }

    /// The exporter for the spans that `policy` asks for: the present one, if that is for the
    /// same.
    fn exporter(&self, policy: &Policy) -> Result<Option<Exporter>, StackError> {
        let present = lock(&self.traces).clone();
        let asked = policy.telemetry.traces.as_ref();
        if present.as_ref().map(|(to, _)| to) == asked {
            return Ok(present);
        }
        let Some(to) = asked else {
            return Ok(None);
        };
        Ok(Some((to.clone(), Arc::new(Traces::to(to)?))))
    }

    /// Where spans go at present.
    pub(super) fn traces(&self) -> Option<Arc<Traces>> {
        lock(&self.traces).clone().map(|(_, traces)| traces)
    }

    /// Sends the spans that have ended. No more will follow.
    pub(super) async fn finish_traces(&self) {
        let traces = lock(&self.traces).take();
        if let Some((_, traces)) = traces {
            // This blocks on a connection that needs the runtime's own threads.
            let finished = tokio::task::spawn_blocking(move || traces.finish());
            if let Err(error) = finished.await {
                tracing::warn!(%error, "the last spans were not sent");
            }
        }
    }

    /// The current limit, summed over all groups.
    pub(super) fn limit(&self) -> u32 {
        let views = self.lanes.iter().map(|lane| lane.limit.view());
        views.map(|view| LimitView::limit(&view)).sum()
    }

    /// The gauges of each limiter and of the entries that wait for it.
    ///
    /// # Panics
    /// If there has been no dispatcher yet.
    pub(super) fn gauges(&self, metrics: &Metrics) -> Result<Vec<LimitMetrics>, StackError> {
        let lanes = self.lanes.iter().map(|lane| {
            let queue = lock(&lane.queue).clone();
            let queue = queue.expect("gauges are asked for once there is a dispatcher");
            Ok(metrics.limiter(lane.group, lane.limit.view(), queue)?)
        });
        lanes.collect()
    }

    /// How many entries wait, plus how many batches are in flight, at any upstream that there has
    /// been.
    pub(super) fn unanswered(&self) -> u64 {
        let queues = self
            .lanes
            .iter()
            .filter_map(|lane| lock(&lane.queue).clone());
        queues
            .map(|queue| queue.entries() + queue.in_flight())
            .sum()
    }

    /// How many entries were sent upstream although their callers had already left.
    pub(super) fn ghosts(&self) -> u64 {
        self.counters.ghosts()
    }
}

/// The counters of every method that any policy has named. Each is registered once and kept.
pub(super) struct MethodCounters {
    metrics: Metrics,
    methods: Mutex<HashMap<String, Arc<MethodMetrics>>>,
    observed: Mutex<HashMap<String, Arc<ObservedMetrics>>>,
}

impl MethodCounters {
    pub(super) fn new(metrics: Metrics) -> Self {
        Self {
            metrics,
            methods: Mutex::default(),
            observed: Mutex::default(),
        }
    }

    /// The counters of `methods`, in their order.
    pub(super) fn methods(
        &self,
        methods: &[&MethodState],
    ) -> Result<Vec<Arc<MethodMetrics>>, StackError> {
        counters_of(&self.methods, methods, |path| self.metrics.method(path))
    }

    /// The counters of `methods` as observed methods, in their order.
    fn observed(&self, methods: &[&MethodState]) -> Result<Vec<Arc<ObservedMetrics>>, StackError> {
        counters_of(&self.observed, methods, |path| self.metrics.observed(path))
    }

    fn counts(&self, path: &str, not_merging: Option<NotMerging>) -> MethodCounts {
        let counters = lock(&self.methods).get(path).cloned();
        let observed = lock(&self.observed).get(path).cloned();
        MethodCounts {
            not_merging,
            obstacles: Obstacles::default(),
            knowledge: None,
            last_batch: None,
            per_call_key: None,
            is_over_quota: counters
                .as_ref()
                .is_some_and(|counters| counters.is_over_quota()),
            last_key: counters.as_ref().and_then(|counters| counters.last_key()),
            alone: counters
                .map(|counters| counters.alone())
                .unwrap_or_default(),
            failed_calls: observed.as_ref().map(|it| it.failed_calls()),
            forecast: observed.as_ref().and_then(|it| it.forecast()),
            linger_forecast: observed.as_ref().and_then(|it| it.linger_forecast()),
            observed: observed.map(|observed| observed.counts()),
        }
    }

    fn ghosts(&self) -> u64 {
        let methods = lock(&self.methods);
        methods.values().map(|method| method.ghosts()).sum()
    }
}

/// Serves the health of the process and of the services that `methods` belong to, which become
/// the known `services`. A method's mode does not matter: its calls are served in every mode.
pub(super) fn own_health(
    readiness: &Arc<Readiness>,
    services: &health::Services,
    methods: &[Method],
) -> Forward {
    let readiness = Arc::clone(readiness);
    let known = methods.iter().filter_map(|method| {
        let (service, _) = method.path.strip_prefix('/')?.split_once('/')?;
        Some(service.to_owned())
    });
    let state = Arc::new(move || readiness.serving_state());
    services.store(Arc::new(known.collect()));
    let routes = health::routes(state, Arc::clone(services));
    Forward::Local(Box::new(routes))
}

/// Looks up the counters of `methods`, and registers those that are new.
fn counters_of<C>(
    known: &Mutex<HashMap<String, Arc<C>>>,
    methods: &[&MethodState],
    register: impl Fn(&str) -> prometheus::Result<C>,
) -> Result<Vec<Arc<C>>, StackError> {
    let mut known = lock(known);
    let mut counters = Vec::with_capacity(methods.len());
    for method in methods {
        if !known.contains_key(&method.path) {
            let registered = Arc::new(register(&method.path)?);
            known.insert(method.path.clone(), registered);
        }
        counters.push(Arc::clone(&known[&method.path]));
    }
    Ok(counters)
}

/// What the barriers of a policy demand of the calls of `methods`.
fn barrier_rules(methods: &[&MethodState]) -> Vec<Option<BarrierRule>> {
    let rule = |method: &&MethodState| {
        let mut others = methods.iter();
        let awaited = others.any(|other| other.barrier.contains(&method.path));
        let awaits = method.barrier.iter().map(String::as_str);
        let mut rule = BarrierRule::new(&method.path, awaited, awaits);
        if method.plan.rules().read {
            rule = rule.for_reads();
        }
        (awaited || !method.barrier.is_empty()).then_some(rule)
    };
    methods.iter().map(rule).collect()
}

pub(super) fn call_rules(
    policy: &Policy,
    methods: &[&MethodState],
    counters: &[Arc<MethodMetrics>],
) -> CallRules {
    let rules = methods
        .iter()
        .zip(counters)
        .map(|(method, metrics)| MethodRules {
            path: method.path.clone(),
            window: method.window,
            queue: method.queue,
            distinct: method.plan.keys() == KeyUse::Distinct,
            timeout: policy.batch_timeout,
            max_partitions: method.max_partitions,
            metrics: Arc::clone(metrics),
        });
    CallRules(rules.collect())
}

pub(super) fn dispatch_methods<M>(
    methods: &[&MethodState],
    counters: &[Arc<M>],
) -> Vec<DispatchMethod<M>> {
    let methods = methods
        .iter()
        .zip(counters)
        .map(|(method, metrics)| DispatchMethod {
            plan: Arc::clone(&method.plan),
            max_message_bytes: method.max_message_bytes,
            metrics: Arc::clone(metrics),
        });
    methods.collect()
}
