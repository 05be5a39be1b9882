//! One call, from its headers to its answer: route, read, scan, enqueue, await.
//!
//! Whatever is wrong with a call is found here and reported to its caller alone, before the
//! call joins any window.

use std::sync::Arc;

use bytes::Bytes;
use ferry_base::command::WRITE_ID;
use ferry_layers::{
    batch::{BatchError, TraceContext},
    clock::now,
    wire::{
        Plan,
        frame::{self, HEADER},
    },
};
use ferry_policy::{Fallback, Merge, MetadataRules};
use futures_util::FutureExt;
use http::{HeaderMap, Request, Response, StatusCode, Version, request::Parts};
use tonic::{Code, Status, body::Body};

use super::{
    call_future::{Arrived, CallFuture, Step},
    call_log::CallLog,
    incoming_body::IncomingBody,
    kept::Kept,
    observe::{ObservedBody, Observer},
    read_body::{BodyReader, ReadError},
    relayed,
    response::{self, HTTP_1, ResponseBody},
};
use crate::{
    breaker::{Event, Scope},
    call::{
        AccessLine, AccessLog, Call, CallRecord, CallRecords, Cause, EXPLAIN, Failure, Identity,
        LogId, Submit, Unbatched, as_direct, explained, fingerprint, joined_ids, receipt, scope_of,
        status::{self, ShedAnswer},
    },
    clients::{ClientConnection, header_bytes},
    forward::Forwarder,
    health,
    memory::{self, Charge, HTTP1_BUFFER},
    route::{
        caller,
        decide::{Decision, Finding, Reason, Windows, decide},
        inspect::{self, Inspected},
        missed::Missed,
        router::Router,
        single::{Admit, Skipping},
        table::{self, MethodRoute, Table},
    },
    telemetry::{CallCount, MethodMetrics, outcome_name},
};

/// A larger call of a limited method takes no permit: it is more than gRPC servers accept by default.
const LIMITED_BYTES: usize = 4 << 20;
/// From this size on, the callers of an equal read share its reply's memory.
const SHARED_BYTES: usize = 16 << 10;

/// What has to be known of a method whose calls are batched, or observed.
#[derive(Debug)]
pub struct DispatchMethod<M = MethodMetrics> {
    /// How its messages are scanned.
    pub plan: Arc<Plan>,
    /// Most bytes a message may have.
    pub max_message_bytes: usize,
    /// Where its calls are counted.
    pub metrics: Arc<M>,
}

/// Answers every call of a listener.
#[derive(Debug)]
pub struct Dispatcher<S> {
    /// Which paths batch.
    pub router: Router,
    /// The batched methods, by the router's index.
    pub methods: Vec<DispatchMethod>,
    /// What a call's metadata means for its batch.
    pub metadata: MetadataRules,
    /// How a shed call is answered.
    pub shed: ShedAnswer,
    /// Whether callers that ask are told what became of their calls.
    pub explain: bool,
    /// Whether batches are linked to their callers' spans.
    pub traced: bool,
    /// Counts the calls that have a record.
    pub records: CallRecords,
    /// Which calls get a line in the access log, if any do.
    pub access: Option<AccessLog>,
    /// Looks at calls of observed methods, if there are any.
    pub observer: Option<Arc<Observer>>,
    /// Takes calls that batch.
    pub batched: S,
    /// Takes all others.
    pub forward: Forwarder,
    /// Answers `grpc.health.v1`, unless the upstream is asked for it.
    pub health: Option<Forwarder>,
}

impl<S: Submit> Dispatcher<S> {
    /// Answers one call.
    pub fn answer(self: Arc<Self>, mut request: Request<IncomingBody>) -> CallFuture<S> {
        let is_http1 = request.version() < Version::HTTP_2;
        if !is_http1 {
            caller::take_host(&mut request);
        }
        let log = LogId::with_span().map(|(log_id, span)| {
            request.extensions_mut().insert(log_id);
            let deadline = caller::deadline(request.headers());
            CallLog::boxed(span, request.uri().path(), deadline)
        });
        let entered = log.as_deref().map(|log| log.span.enter());
        let path = request.uri().path();
        let route = self.table().get(path);
        let access = self.access.as_ref();
        let mut access = access.and_then(|log| log.begin(path, |of| fastrand::u32(..of)));
        let from = Arc::clone(request.body().from());
        if let Some(line) = &mut access {
            line.set_call_ids(caller::ids(&self.metadata, request.headers()));
            line.set_grpc(!is_http1 && caller::is_grpc(request.headers()));
        }
        if let Some(max_age) = self.table().max_connection_age {
            from.check_age(max_age);
        }
        from.set_keep_alive(self.table().client_keep_alive);
        let refused = request.body().refused(request.headers());
        // A probe that fails would have the process restarted, or taken out of service.
        let is_probe = path.starts_with(health::PREFIX);
        let refused = refused.filter(|status| !(memory::is_refusal(status) && is_probe));
        let refused = refused.or_else(|| is_http1.then(memory::refusal)?);
        let refused = refused.or_else(|| caller::malformed(request.uri()));
        if let Some(status) = &refused {
            tracing::debug!(
                method = path,
                call_id = joined_ids(caller::ids(&self.metadata, request.headers())),
                reason = status.message(),
                "refused a call"
            );
        }
        // Health checks succeed even in an outage, and would hide it.
        let count = if is_probe {
            CallCount::default()
        } else {
            CallCount::new(route.calls.clone())
        };
        let step = match refused {
            refused if is_http1 => self.pass_http1(route, request, refused),
            Some(status) => Step::refused(
                request
                    .into_body()
                    .refuse(relayed::as_shed(status, &self.table().shed)),
            ),
            None => self.begin(route, request, &mut access),
        };
        drop(entered);
        CallFuture::new(self, from, access, log, count, step)
    }

    /// Whether a caller of the method with this `path` has got its answer from a shared batch.
    #[doc(hidden)]
    pub fn has_shared_answer(&self, path: &str) -> bool {
        self.table().get(path).replies.has_shared_answer()
    }

    pub(super) fn table(&self) -> &Table {
        self.router.table.get_or_init(|| {
            let plan_of = |merge| match merge {
                Merge::No => None,
                Merge::Observe(at) => self.observer.as_ref()?.plan(at),
                Merge::Batch(at) => self
                    .methods
                    .get(at)
                    .map(|it| (&*it.plan, it.max_message_bytes)),
            };
            let parts = table::Parts {
                forward: &self.forward,
                health: self.health.as_ref(),
                metadata: &self.metadata,
                shed: self.shed,
                plan_of: &plan_of,
            };
            Table::of(&self.router, &parts)
        })
    }

    /// The first step of a call: its body is read only if its route needs that.
    #[inline]
    fn begin(
        &self,
        route: &Arc<MethodRoute>,
        request: Request<IncomingBody>,
        access: &mut Option<Box<AccessLine>>,
    ) -> Step<S::Answer> {
        let ((head, body), spec) = (request.into_parts(), &route.spec);
        if let Some(separating) = self
            .router
            .separating
            .as_ref()
            .filter(|_| spec.merge != Merge::No)
        {
            separating.on_call(head.uri.path(), &head.headers);
        }
        if spec.takes_batches {
            route.missed.count(head.uri.path(), Missed::Unlisted);
        }
        let finding = match spec.merge {
            Merge::Batch(_) if spec.may_stream && route.streaming.was_seen() => {
                Some(Finding::Unscanned)
            }
            Merge::Batch(_) => inspect::of_head(&head),
            Merge::No | Merge::Observe(_) => Some(Finding::Unscanned),
        };
        let needs_message = finding.is_none() || inspect::validation(spec).is_some();
        let deadline = caller::deadline(&head.headers);
        let bound = if needs_message {
            spec.max_message_bytes
        } else {
            LIMITED_BYTES
        };
        let body = BodyReader::new(body, HEADER + bound, deadline);
        let route = Arc::clone(route);
        let call = Arrived {
            route,
            head,
            body,
            finding,
        };
        match needs_message || call.route.is_limited() {
            true => Step::reading(Box::new(call), needs_message && !spec.may_stream),
            // Most calls of a proxy have nothing to inspect.
            false
                if finding.is_some_and(|it| {
                    decide(spec, it, Windows::InUse) == Decision::Single(None)
                }) =>
            {
                self.log_route(&call.head, Decision::Single(None), None);
                self.send(call, None, None, Admit::Free, true)
            }
            false => self.next(Box::new(call), None, access),
        }
    }

    /// What a call is, now that `read` is known of its body: nothing if it is still coming.
    #[inline]
    fn inspect(
        &self,
        call: &Arrived,
        read: Option<Result<&Bytes, &ReadError>>,
    ) -> (Finding, Inspected) {
        let (route, budget) = (&call.route, call.body.budget());
        let is_checked = || inspect::validation(&route.spec).is_some_and(|(_, refuses)| refuses);
        let refusal = match read {
            Some(Ok(whole)) => (call.body.from().memory_refusal(whole.len()))
                .or_else(|| route.validate(&call.head.headers, whole, budget)),
            Some(Err(ReadError::TooLarge(_))) if !is_checked() => None,
            Some(Err(error)) => Some(error.status(route.spec.max_message_bytes)),
            None => None,
        };
        match (call.finding, read, route.spec.merge) {
            _ if refusal.is_some() => Inspected::only(Finding::Invalid, refusal),
            (None, Some(Ok(whole)), Merge::Batch(method)) => {
                let plan = &self.methods[method].plan;
                inspect::inspect(
                    route.scanning(plan),
                    &self.metadata,
                    (&call.head, whole),
                    budget,
                )
            }
            (None, Some(Err(error)), _) => Inspected::only(
                Finding::Oversized,
                Some(error.status(route.spec.max_message_bytes)),
            ),
            (finding, ..) => Inspected::only(finding.unwrap_or(Finding::Unscanned), None),
        }
    }

    /// Decides about a call, and begins what becomes of it.
    #[inline]
    pub(super) fn next(
        &self,
        call: Box<Arrived>,
        read: Option<Result<Bytes, ReadError>>,
        access: &mut Option<Box<AccessLine>>,
    ) -> Step<S::Answer> {
        let (finding, inspected) = self.inspect(&call, read.as_ref().map(Result::as_ref));
        let (route, deadline, whole) = (&call.route, call.body.deadline, read.and_then(Result::ok));
        let idle = route.admission.as_ref().filter(|admission| matches!(route.spec.merge, Merge::Batch(method) if admission.is_futile(method)));
        let may_skip = || {
            let knowledge = inspected.knowledge.as_ref();
            !route.is_in_outage() && knowledge.is_none_or(|it| !it.methods.is_own_untried())
        };
        let idle = idle.filter(|_| may_skip());
        let is_bypassed = route.is_bypassed();
        // Only the pipeline adds write ids, and converts a call whose method the upstream lacks.
        let may_need_conversion = || {
            inspected
                .knowledge
                .as_ref()
                .is_some_and(|known| known.methods.may_need_conversion())
        };
        let needs_pipeline = is_bypassed && (route.has_write_ids || may_need_conversion());
        let windows = if needs_pipeline {
            Windows::InUse
        } else if is_bypassed {
            Windows::Bypassed
        } else {
            idle.map_or(Windows::InUse, |_| Windows::Idle)
        };
        let method = match route.spec.merge {
            Merge::Batch(method) => Some((method, &self.methods[method])),
            Merge::No | Merge::Observe(_) => None,
        };
        if let (Finding::Mergeable, Some((_, rules))) = (finding, method) {
            rules.metrics.on_mergeable();
        }
        let (mut decision, mut skipping) = (decide(&route.spec, finding, windows), None);
        if decision == Decision::Single(Some(Reason::Unmerged)) {
            skipping = method
                .and_then(|(method, _)| route.skip(method, inspected.call.as_ref()?, deadline));
            if skipping.is_none() {
                decision = decide(&route.spec, finding, Windows::InUse);
            }
        }
        self.log_route(&call.head, decision, Some(&inspected));
        let lifted = || inspected.lifted(&method?.1.plan);
        match (decision, method) {
            (Decision::Batch, Some((method, _))) => {
                let mut step = self.submit(method, &call, inspected, is_bypassed, access);
                if self.methods[method].plan.rules().merges_equal
                    && let (Step::Waiting { kept, .. }, Some(whole)) = (&mut step, whole)
                {
                    let identity =
                        caller::identity(&self.metadata, &call.head).map(Identity::shared);
                    *kept = Some(Box::new(Kept::of(*call, whole, identity)));
                }
                step
            }
            (Decision::Single(reason), _) => {
                if let Some((reason, (_, rules))) = reason.zip(method) {
                    rules.metrics.on_unbatched(
                        reason.label(),
                        inspected.entries,
                        Some(&rules.plan),
                    );
                    inspected
                        .key
                        .iter()
                        .for_each(|key| rules.metrics.on_alone_key(key.as_str()));
                }
                if inspected
                    .key
                    .as_ref()
                    .is_some_and(|key| key.as_str() == WRITE_ID)
                {
                    route.missed.count(call.head.uri.path(), Missed::WriteId);
                }
                self.single(*call, lifted().or(whole), reason, skipping)
            }
            _ => Step::refused(match inspected.refusal {
                None => response::not_grpc(&call.head),
                Some(status) => {
                    method.inspect(|(_, rules)| rules.metrics.on_refused(status.code()));
                    let mut response =
                        response::status(relayed::as_shed(*status, &self.table().shed));
                    if self.wants_explain(&call.head.headers) {
                        response
                            .headers_mut()
                            .append(EXPLAIN, explained("invalid", None));
                    }
                    response
                }
            }),
        }
    }

    #[inline]
    fn log_route(&self, head: &Parts, decision: Decision, inspected: Option<&Inspected>) {
        let describe = || match decision {
            Decision::Batch => ("batch", "mergeable"),
            Decision::Single(Some(reason)) => ("unbatched", reason.label()),
            Decision::Single(None) => ("forward", "its method does not batch"),
            Decision::Refuse => {
                let refusal = inspected.and_then(|found| found.refusal.as_deref());
                ("refuse", refusal.map_or("not gRPC", Status::message))
            }
        };
        tracing::debug!(
            method = head.uri.path(),
            call_id = joined_ids(caller::ids(&self.metadata, &head.headers)),
            route = describe().0,
            reason = describe().1,
            key = inspected.and_then(|found| Some(found.key.as_ref()?.as_str())),
            "routed a call"
        );
    }

    /// Submits a mergeable call. If it `is_bypassed`, it shares no batch and skips the limit.
    #[inline]
    fn submit(
        &self,
        method: usize,
        call: &Arrived,
        inspected: Inspected,
        is_bypassed: bool,
        access: &mut Option<Box<AccessLine>>,
    ) -> Step<S::Answer> {
        let (piece, caller) = inspected.call.expect("a mergeable call has been scanned");
        let is_retry = inspected.knowledge.as_ref().is_some_and(|knowledge| {
            knowledge.conflicts.contains(|| {
                let scope = scope_of(
                    caller.identity.as_deref(),
                    caller.authority.as_ref(),
                    &piece,
                );
                fingerprint(scope, &knowledge.subject.plan, &piece)
            })
        });
        let record = self.record(
            caller.wants_explain,
            caller.trace,
            CallRecord::unasked(caller.own, inspected.knowledge, is_retry)
                .with_codec(caller.codec)
                .accepting(caller.accepts)
                .with_client(&call.body.from().connected),
            access.as_deref(),
            call.head.extensions.get().copied(),
        );
        // A call to the embedded store has no record by default, but a receipt travels in one.
        let record = record.or_else(|| {
            receipt::is_asked(caller.identity.as_deref())
                .then(|| Arc::new(CallRecord::unasked(Vec::new(), None, false)))
        });
        if is_bypassed && let Some(record) = &record {
            record.set_unbatched(Unbatched::Bypass);
        }
        if let Some((line, record)) = access.as_mut().zip(record.as_ref()) {
            line.on_batch(Arc::clone(record));
        }
        let charge = call.body.from().charge_message(piece.message().len());
        let latency = self.methods[method].metrics.time_call();
        let answer = self.batched.submit(Call {
            method,
            group: 0, // set when the call's group is found (`shard.rs`)
            piece,
            identity: caller.identity,
            authority: caller.authority,
            deadline: call.body.deadline,
            record: record.clone(),
            is_unrecorded: caller.is_unrecorded,
            barrier_guard: None, // set where its method has a barrier
        });
        Step::Waiting {
            method,
            entries: inspected.entries,
            record,
            charge,
            latency,
            kept: None,
            answer,
        }
    }

    /// Sends a call outside any batch, with its `whole` body if that has been read. `reason` says
    /// why, if its method batches.
    fn single(
        &self,
        call: Arrived,
        whole: Option<Bytes>,
        reason: Option<Reason>,
        skipping: Option<Skipping>,
    ) -> Step<S::Answer> {
        let skip = match skipping {
            Some(Skipping::Now(turn)) => {
                return self.send(call, whole, reason, Admit::Unmerged(turn), true);
            }
            Some(Skipping::WithoutPermit(skip)) => Some(skip),
            None => None,
        };
        let (route, head) = (&call.route, &call.head);

        let unary = whole
            .as_ref()
            .filter(|it| skip.is_some() || route.is_limited() && frame::unary(it).is_ok());
        let identity = unary.and_then(|_| caller::identity(&self.metadata, head));
        let size = |it: &Bytes| {
            (
                identity.as_ref().map_or(0, Identity::flow),
                it.len() + header_bytes(&head.headers),
            )
        };
        let admit = route.admit(
            call.body.deadline,
            skip.is_some(),
            unary.map(|it| move || size(it)),
        );
        let ticket = match admit {
            Ok(admit) => return self.send(call, whole, reason, admit, true),
            Err(ticket) => ticket,
        };
        let whole = whole.expect("only a whole call has a ticket");
        if let Some((observer, method)) = self.observer_of(route) {
            observer.judge(
                (route, method),
                (head, call.body.deadline),
                &whole,
                call.body.budget(),
            );
        }
        let identity = identity.map(Identity::shared);
        Step::Queued {
            admit: Arc::clone(route).queue(ticket, skip),
            reason: reason.map(Box::new),
            charge: call.body.from().charge_message(whole.len()),
            kept: Some(Box::new(Kept::of(call, whole, identity))),
        }
    }

    /// Sends or refuses a single call whose wait for a permit has ended.
    pub(super) fn dequeued(
        &self,
        kept: Kept,
        reason: Option<Reason>,
        admit: Result<Admit, BatchError<Status>>,
        to: &Arc<ClientConnection>,
    ) -> Step<S::Answer> {
        let error = match admit {
            Ok(admit) => {
                let (call, whole) = kept.restore(self.table());
                return self.send(call, whole, reason, admit, false);
            }
            Err(error) => error,
        };
        let (outcome, reason) = (outcome_name(&error, false), log_if_shed(&error));
        let mut response = relayed::failure(error, &self.table().shed, None, to);
        if self.wants_explain(&kept.headers()) {
            response
                .headers_mut()
                .append(EXPLAIN, explained(outcome, reason));
        }
        Step::refused(response)
    }

    /// Streams the reply to an equal read that was not held for this `cause`. If that reply is gone, the
    /// call is forwarded: its caller has seen nothing yet.
    pub(super) fn stream(&self, kept: Kept, cause: &Cause) -> Step<S::Answer> {
        let (call, whole) = kept.restore(self.table());
        let (route, uri) = (Arc::downgrade(&call.route), call.head.uri.clone());
        let on_stream = move || {
            if let Some(route) = route.upgrade() {
                route.streaming.on_seen(uri.path());
            }
        };
        match (cause, self.send(call, whole, None, Admit::Free, false)) {
            (Cause::PassedOn(tee), Step::Forwarding { response }) => {
                let own = response.map(|response| response.map(Body::new));
                let response = tee.take(own, Box::new(on_stream));
                let local = |body: Body| ResponseBody::Local(body.into());
                Step::Forwarding {
                    response: response.map(move |response| response.map(local)).boxed(),
                }
            }
            (_, forwarded) => {
                on_stream();
                forwarded
            }
        }
    }

    fn observer_of(&self, route: &MethodRoute) -> Option<(Arc<Observer>, usize)> {
        match route.spec.merge {
            Merge::Observe(method) if !route.is_bypassed() => {
                self.observer.as_ref().map(|it| (Arc::clone(it), method))
            }
            Merge::No | Merge::Observe(_) | Merge::Batch(_) => None,
        }
    }

    /// Sends a single call that has been admitted. An observer sees it if it `is_new`. The future is
    /// boxed, since it is large.
    #[inline]
    fn send(
        &self,
        Arrived {
            route,
            mut head,
            body,
            ..
        }: Arrived,
        whole: Option<Bytes>,
        reason: Option<Reason>,
        admit: Admit,
        is_new: bool,
    ) -> Step<S::Answer> {
        let deadline = body.deadline;
        let body = body.into_body(whole);
        let charge = body
            .from()
            .charge_message(body.whole().map_or(0, Bytes::len));
        let from = Arc::clone(body.from());
        let observer = self.observer_of(&route);
        let body = ObservedBody::new(
            body,
            observer.as_ref().filter(|_| is_new),
            &route,
            (&head, deadline),
        );
        let observed = observer.map(|observer| (observer, now()));
        caller::trim(&mut head, &self.metadata);
        let explanation = self.wants_explain(&head.headers);
        let explanation =
            explanation.then(|| caller::explained(&self.metadata, &head.headers, reason));
        // Boxed, or each future that it passes through would hold a copy.
        let request = Box::new(Request::from_parts(head, body));
        // Allocated first, so that the future is built in place and not copied.
        let response = Box::write(Box::new_uninit(), async move {
            let _charge = charge;
            // Lets the connection notice that the call has been reset. Sent and reset at once, it
            // is work for the upstream, which may then close a connection that others share.
            if from.is_suspect() {
                tokio::task::yield_now().await;
            }
            let mut response = route
                .send(request, deadline, admit, from)
                .await
                .map(Into::into);
            observed.inspect(|((it, method), at)| {
                it.answered(*method, now() - *at, response.headers())
            });
            // Appended, since another ferry upstream may have added its own.
            explanation.map(|explanation| response.headers_mut().append(EXPLAIN, explanation));
            response
        });
        Step::Forwarding {
            response: Box::into_pin(response),
        }
    }

    /// Passes on a request of HTTP/1, unless a guard has `refused` it.
    fn pass_http1(
        &self,
        route: &MethodRoute,
        request: Request<IncomingBody>,
        refused: Option<Status>,
    ) -> Step<S::Answer> {
        let spec = &route.spec;
        let is_checked = inspect::validation(spec).is_some_and(|(_, refuses)| refuses)
            || matches!(spec.merge, Merge::Batch(_)) && spec.unreadable == Fallback::Refuse;
        let (code, why) = match refused {
            // The policy has been reloaded since the connection began.
            _ if !self.table().http1 => (StatusCode::HTTP_VERSION_NOT_SUPPORTED, HTTP_1.to_owned()),
            Some(status)
                if matches!(status.code(), Code::ResourceExhausted | Code::Unavailable) =>
            {
                (
                    StatusCode::SERVICE_UNAVAILABLE,
                    format!("{}\n", status.message()),
                )
            }
            Some(status) => (StatusCode::BAD_REQUEST, format!("{}\n", status.message())),
            // gRPC-Web would carry a call past the checks that the policy declares.
            None if is_checked => {
                let why = "the policy checks the calls of this method; use gRPC over HTTP/2\n";
                (StatusCode::UNSUPPORTED_MEDIA_TYPE, why.to_owned())
            }
            None => {
                // Charged now, or a burst would be admitted before any of it counts.
                let buffers = Charge::of(4 * HTTP1_BUFFER);
                let forwarded = self
                    .forward
                    .clone()
                    .forward_http1(request.map(Body::new), buffers);
                let response = forwarded.map(|answer| match answer {
                    Ok(response) => response.map(|body| ResponseBody::Local(body.into())),
                    Err((code, why)) => response::http(code, format!("{why}\n")),
                });
                return Step::Forwarding {
                    response: response.boxed(),
                };
            }
        };
        Step::refused(response::http(code, why))
    }

    /// Starts a record of the call if anything needs one: a caller that asks what became of its
    /// call, the span of a traced batch, a log, or a remote upstream's metadata.
    fn record(
        &self,
        wants_explain: bool,
        trace: Option<TraceContext>,
        record: CallRecord,
        access: Option<&AccessLine>,
        log_id: Option<LogId>,
    ) -> Option<Arc<CallRecord>> {
        let wants_explain = wants_explain && self.explain;
        let trace = trace.filter(|_| self.traced);
        if !wants_explain && trace.is_none() && access.is_none() && log_id.is_none() {
            return self.forward.remote().map(|_| Arc::new(record));
        }
        let arrived = access.map_or_else(now, AccessLine::started);
        let record = self
            .records
            .start_with(arrived, wants_explain, trace, record);
        Some(Arc::new(record.logged(access.is_some(), log_id)))
    }

    fn wants_explain(&self, headers: &HeaderMap) -> bool {
        // Compared with the few headers there are, since a look-up would parse and hash it.
        self.explain && headers.keys().any(|name| name.as_str() == EXPLAIN)
    }

    pub(super) fn reply(
        &self,
        method: usize,
        entries: u32,
        record: Option<&CallRecord>,
        outcome: Result<Bytes, BatchError<Status>>,
        to: &Arc<ClientConnection>,
    ) -> Response<ResponseBody> {
        let metadata = record.and_then(CallRecord::metadata);
        let (mut response, outcome, reason) = match outcome {
            Ok(reply)
                if reply.len() >= SHARED_BYTES
                    && self.methods[method].plan.rules().merges_equal =>
            {
                (relayed::shared(reply, metadata, to), "committed", None)
            }
            Ok(reply) => (relayed::success(&reply, metadata, to), "committed", None),
            Err(error) => {
                let refused =
                    matches!(&error, BatchError::Upstream(status) if status::is_refusal(status));
                let metrics = &self.methods[method].metrics;
                let knowledge = record.and_then(|record| record.common.knowledge.as_ref());
                if Failure::of_part(&error).is_some_and(Failure::suggests_quota) {
                    metrics.on_quota_error();
                    if let Some(knowledge) = knowledge {
                        knowledge.breaker.on(Scope::default, &Event::Throttled);
                    }
                }
                let cause = Failure::of_part(&error).and_then(|failure| failure.cause);
                if let Some(Cause::Unmatched { .. }) = cause {
                    metrics.on_unmatched(entries);
                }
                if matches!(error, BatchError::Shed { .. })
                    && let Some(knowledge) = knowledge
                {
                    knowledge.breaker.on(Scope::default, &Event::Shed);
                }
                let outcome = outcome_name(&error, refused);
                let (reason, shed) = (log_if_shed(&error), &self.table().shed);
                let error = match error {
                    BatchError::Upstream(status) if self.table().reports_lost => {
                        BatchError::Upstream(as_direct(status))
                    }
                    error => error,
                };
                metrics.on_error(&error, refused, entries);
                let gateway_error = Failure::of_part(&error).and_then(Failure::gateway_error);
                let mut response = relayed::failure(error, shed, metadata, to);
                // Only a call of several entries can be another ferry's shared batch.
                if entries > 1
                    && let Some(error) = gateway_error
                {
                    error.mark(response.headers_mut());
                }
                (response, outcome, reason)
            }
        };
        let unbatched = record.and_then(CallRecord::unbatched);
        if let Some(why) = unbatched {
            self.methods[method].metrics.on_alone(why.label(), entries);
        }
        if let Some(record) = record.filter(|record| record.wants_explain()) {
            let explanation = match unbatched {
                Some(why) => explained("alone", Some(why.label())),
                None => record.explained(outcome, reason),
            };
            response.headers_mut().append(EXPLAIN, explanation);
        }
        response
    }
}

/// Returns the reason for which the call was shed.
fn log_if_shed(error: &BatchError<Status>) -> Option<&'static str> {
    let BatchError::Shed { reason, .. } = error else {
        return None;
    };
    tracing::debug!(reason = reason.name(), "shed a call");
    Some(reason.name())
}
