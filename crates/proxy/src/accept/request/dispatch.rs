//! One call, from its headers to its answer: route, read, scan, enqueue, await.
//!
//! Whatever is wrong with a call is found here and reported to its caller alone, before the
//! call joins any window.

use std::{future::Future, sync::Arc, time::Instant};

use bytes::Bytes;
use ferry_layers::{
    batch::{BatchError, TraceContext},
    clock::now,
    wire::{Form, Plan, frame::HEADER},
};
use ferry_policy::MetadataRules;
use futures_util::FutureExt;
use http::{HeaderMap, Request, Response, StatusCode, Version, request::Parts};
use http_body_util::Full;
use tonic::{Code, Status, body::Body};

use super::{
    call_future::{CallFuture, Step},
    caller::{self, AloneKey, METADATA},
    incoming_body::{IncomingBody, yield_if_suspect},
    inspect::{self, Finding},
    limited::Held,
    observe::Observer,
    read_body::{BodyReader, ReadError},
    relayed,
    response::{self, HTTP_1, ResponseBody},
    route::{Route, Router},
};
use crate::{
    call::{
        Call, Origin, Submit,
        inflate::Encoding,
        origin,
        status::{self, ShedAnswer},
    },
    clients::{ClientConnection, ReadBudget},
    forward::Forwarder,
    health,
    pipeline::{Pass, UNMERGED},
    telemetry::{
        AccessLine, AccessLog, CallRecord, CallRecords, EXPLAIN, MethodMetrics, OwnMetadata,
        explained, outcome_name,
    },
};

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

/// What the dispatcher decides from a call's body and metadata.
pub(super) enum Verdict {
    /// With its body, if it may have to be forwarded after all.
    Batch(Call, Option<Bytes>),
    /// Cannot share a batch, for this reason, and is forwarded.
    Alone(Bytes, &'static str),
    /// Would find no company in a window, and is forwarded under this permit.
    Unmerged(Bytes, Pass),
    Refused(Status),
}

impl<S: Submit> Dispatcher<S> {
    /// Answers one call.
    pub fn answer(self: Arc<Self>, mut request: Request<IncomingBody>) -> CallFuture<S> {
        let is_http1 = request.version() < Version::HTTP_2;
        if !is_http1 {
            caller::take_host(&mut request);
        }
        let path = request.uri().path();
        let access = self.access.as_ref();
        let access = access.and_then(|log| log.begin(path, |of| fastrand::u32(..of)));
        let from = Arc::clone(request.body().from());
        let refused = request.body().refused(request.headers());
        let refused = refused.or_else(|| caller::malformed(request.uri()));
        let deadline = caller::deadline(request.headers());
        let step = match (refused, self.router.validator(path)) {
            (refused, _) if is_http1 => self.pass_http1(request, refused),
            (Some(status), _) => Step::Refused {
                response: Some(request.into_body().refuse(status)),
            },
            (None, Some(validator)) => {
                let bound = self.router.validators[validator].max_message_bytes;
                Step::Validating {
                    validator,
                    deadline,
                    call: Some(reading(request, bound, deadline)),
                }
            }
            (None, None) => self.route(request, deadline),
        };
        CallFuture::new(self, from, access, step)
    }

    #[inline]
    fn route(&self, request: Request<IncomingBody>, deadline: Option<Instant>) -> Step<S::Answer> {
        let method = match self.router.route(request.uri().path()) {
            Route::Forward => return self.pass(request, deadline, None),
            Route::Observe(method) => return self.observe(method, request, deadline),
            Route::Batch(method) => method,
        };
        self.router.watch(request.headers());
        let rules = &self.methods[method];
        match caller::not_grpc(&request) {
            Some(refusal) if !rules.plan.rules().forwards_unreadable => Step::Refused {
                response: Some(refusal),
            },
            None if caller::is_protobuf(request.headers()) => Step::Reading {
                method,
                deadline,
                call: Some(reading(request, rules.max_message_bytes, deadline)),
            },
            _ => {
                rules.metrics.on_alone(caller::ENCODING, 1);
                self.pass(request, deadline, Some(caller::ENCODING))
            }
        }
    }

    /// Routes a call whose body has been read, unless its validator refuses it.
    pub(super) fn validate(
        &self,
        validator: usize,
        (parts, reading): (Parts, BodyReader),
        deadline: Option<Instant>,
        whole: Result<Bytes, ReadError>,
    ) -> Step<S::Answer> {
        let validator = &self.router.validators[validator];
        let body = match whole {
            Ok(whole) => validator
                .check(&parts.headers, &whole, reading.budget())
                .map(|()| reading.into_body().put_back(whole)),
            Err(ReadError::TooLarge(_)) if !validator.refuses => Ok(reading.into_body()),
            Err(error) => Err(error.status(validator.max_message_bytes)),
        };
        match body {
            Ok(body) => self.route(Request::from_parts(parts, body), deadline),
            Err(status) => {
                if let Route::Batch(method) = self.router.route(parts.uri.path()) {
                    self.methods[method].metrics.on_refused(status.code());
                }
                self.refuse(&parts, status)
            }
        }
    }

    pub(super) fn refuse(&self, parts: &Parts, status: Status) -> Step<S::Answer> {
        let mut response = response::status(status);
        if self.wants_explain(&parts.headers) {
            let explanation = explained("invalid", None);
            response.headers_mut().append(EXPLAIN, explanation);
        }
        Step::Refused {
            response: Some(response),
        }
    }

    /// Whether the policy refuses calls of `path` that fail its checks.
    fn is_checked(&self, path: &str) -> bool {
        let validator = self.router.validator(path);
        validator.is_some_and(|validator| self.router.validators[validator].refuses)
            || matches!(self.router.route(path),
                Route::Batch(method) if !self.methods[method].plan.rules().forwards_unreadable)
    }

    /// Passes on a request of HTTP/1, unless a guard has `refused` it.
    fn pass_http1(
        &self,
        request: Request<IncomingBody>,
        refused: Option<Status>,
    ) -> Step<S::Answer> {
        let (code, why) = match refused {
            // The policy has been reloaded since the connection began.
            _ if !self.metadata.extensions().http1 => {
                (StatusCode::HTTP_VERSION_NOT_SUPPORTED, HTTP_1.to_owned())
            }
            Some(status) => match status.code() {
                Code::ResourceExhausted => (
                    StatusCode::SERVICE_UNAVAILABLE,
                    format!("{}\n", status.message()),
                ),
                _ => (StatusCode::BAD_REQUEST, format!("{}\n", status.message())),
            },
            // gRPC-Web would carry a call past the checks that the policy declares.
            None if self.is_checked(request.uri().path()) => {
                let why = "the policy checks the calls of this method; use gRPC over HTTP/2\n";
                (StatusCode::UNSUPPORTED_MEDIA_TYPE, why.to_owned())
            }
            None => {
                let forwarded = self.forward.clone().forward_http1(request.map(Body::new));
                let response = forwarded.map(|answer| match answer {
                    Ok(response) => response.map(|body| ResponseBody::Local(body.into())),
                    Err((code, why)) => response::http(code, format!("{why}\n")),
                });
                return Step::Forwarding {
                    response: response.boxed(),
                };
            }
        };
        let response = Some(response::http(code, why));
        Step::Refused { response }
    }

    /// Passes a call on as it came.
    fn pass(
        &self,
        request: Request<IncomingBody>,
        deadline: Option<Instant>,
        alone: Option<&'static str>,
    ) -> Step<S::Answer> {
        if self.router.limited(request.uri().path()).is_some() {
            let call = Some(Box::new(Held::new(request, deadline, alone)));
            return Step::Holding { call };
        }
        let from = Arc::clone(request.body().from());
        self.forward(request, deadline, alone, &from)
    }

    pub(super) fn inspect(
        &self,
        method: usize,
        parts: &Parts,
        deadline: Option<Instant>,
        access: Option<&AccessLine>,
        budget: &ReadBudget,
        whole: Result<Bytes, ReadError>,
    ) -> Verdict {
        let rules = &self.methods[method];
        let (plan, bound, metrics) = (&rules.plan, rules.max_message_bytes, &rules.metrics);
        let whole = match whole {
            Ok(whole) => whole,
            Err(error) => return Verdict::Refused(error.status(bound)),
        };
        let encoding = || Encoding::of(&parts.headers);
        let piece = match inspect::inspect(plan, bound, encoding, budget, &whole) {
            Finding::Merge(piece) => piece,
            Finding::Alone(reason, single) => {
                // Its entries were not read, so it counts as one.
                metrics.on_alone(reason, 1);
                let lifted = single.map(|message| inspect::lifted(plan, &message));
                return Verdict::Alone(lifted.unwrap_or(whole), reason);
            }
            Finding::Refused(status) => return Verdict::Refused(status),
        };
        // A call of the single form is forwarded in the batch form, the only one that newer
        // services know.
        let forwardable = |whole| match piece.form() {
            Form::Single => inspect::lifted(plan, piece.message()),
            _ => whole,
        };
        let unmerged = self.router.unmerged.as_ref();
        if let Some(pass) = unmerged.and_then(|it| it.pass(method, piece.entries(), deadline)) {
            metrics.on_alone(UNMERGED, piece.entries());
            return Verdict::Unmerged(forwardable(whole), pass);
        }
        let caller = caller::caller(&self.metadata, parts);
        if let Err(AloneKey(key)) = &caller {
            metrics.on_alone(METADATA, piece.entries());
            metrics.on_alone_key(key.as_str());
        }
        match caller {
            Ok(caller) => Verdict::Batch(
                Call {
                    method,
                    group: 0, // set when the call's group is found (`shard.rs`)
                    piece,
                    identity: caller.identity,
                    authority: caller.authority,
                    deadline,
                    record: self.record(caller.wants_explain, caller.trace, caller.own, access),
                    is_unrecorded: caller.is_unrecorded,
                    barrier_guard: None, // set where its method has a barrier
                },
                (plan.rules().read || !plan.rules().unbatch_on.is_empty()).then_some(whole),
            ),
            Err(_) => Verdict::Alone(forwardable(whole), METADATA),
        }
    }

    pub(super) fn next(
        &self,
        method: usize,
        parts: Parts,
        deadline: Option<Instant>,
        verdict: Verdict,
        from: &Arc<ClientConnection>,
    ) -> Step<S::Answer> {
        match verdict {
            Verdict::Batch(call, whole) => Step::Waiting {
                kept: whole.map(|whole| {
                    let plan = &self.methods[method].plan;
                    let whole = match call.piece.form() {
                        Form::Single => inspect::lifted(plan, call.piece.message()),
                        _ => whole,
                    };
                    Box::new((Request::from_parts(parts, Full::new(whole)), deadline))
                }),
                method,
                entries: call.piece.entries(),
                record: call.record.clone(),
                answer: self.batched.submit(call),
            },
            Verdict::Alone(whole, reason) => {
                let request = Request::from_parts(parts, Full::new(whole));
                self.forward_whole(request, deadline, Some(reason), from)
            }
            Verdict::Unmerged(whole, pass) => {
                let request = Request::from_parts(parts, Full::new(whole));
                let forwarded = self.forwarded(request, deadline, Some(UNMERGED), from);
                Step::Forwarding {
                    response: yield_if_suspect(from.is_suspect(), pass.during(forwarded)),
                }
            }
            Verdict::Refused(status) => {
                self.methods[method].metrics.on_refused(status.code());
                self.refuse(&parts, status)
            }
        }
    }

    /// Starts a record of the call if anything needs one: a caller that asks what became of its
    /// call, the span of a traced batch, the access log, or a remote upstream's metadata.
    fn record(
        &self,
        wants_explain: bool,
        trace: Option<TraceContext>,
        own: OwnMetadata,
        access: Option<&AccessLine>,
    ) -> Option<Arc<CallRecord>> {
        let wants_explain = wants_explain && self.explain;
        let trace = trace.filter(|_| self.traced);
        if !wants_explain && trace.is_none() && access.is_none() {
            return self.forward.is_remote().then(|| CallRecord::unasked(own));
        }
        let arrived = access.map_or_else(now, AccessLine::started);
        Some(self.records.start_with(arrived, wants_explain, trace, own))
    }

    pub(super) fn wants_explain(&self, headers: &HeaderMap) -> bool {
        // Compared with the few headers there are, since a look-up would parse and hash it.
        self.explain && headers.keys().any(|name| name.as_str() == EXPLAIN)
    }

    /// Passes a call on as it came, and observes it.
    fn observe(
        &self,
        method: usize,
        request: Request<IncomingBody>,
        deadline: Option<Instant>,
    ) -> Step<S::Answer> {
        let Some(observer) = self.observer.clone() else {
            return self.pass(request, deadline, None);
        };
        let from = Arc::clone(request.body().from());
        self.router.watch(request.headers());
        let started = tokio::time::Instant::now();
        let forwarded = self.forwarded(observer.observe(method, request), deadline, None, &from);
        let forwarded = forwarded.inspect(move |_| observer.answered(method, started.elapsed()));
        Step::Forwarding {
            response: yield_if_suspect(from.is_suspect(), forwarded),
        }
    }

    /// Forwards a call; `alone` says why, if its method batches. The future is boxed, since it
    /// is large, and rarer than those of calls that batch.
    pub(super) fn forward<B>(
        &self,
        request: Request<B>,
        deadline: Option<Instant>,
        alone: Option<&'static str>,
        from: &Arc<ClientConnection>,
    ) -> Step<S::Answer>
    where
        B: http_body::Body<Data = Bytes> + Send + Unpin + 'static,
        B::Error: Into<Box<dyn std::error::Error + Send + Sync>>,
    {
        let forwarded = self.forwarded(request, deadline, alone, from);
        Step::Forwarding {
            response: yield_if_suspect(from.is_suspect(), forwarded),
        }
    }

    pub(super) fn forwarded<B>(
        &self,
        mut request: Request<B>,
        deadline: Option<Instant>,
        alone: Option<&'static str>,
        from: &Arc<ClientConnection>,
    ) -> impl Future<Output = Response<ResponseBody>> + Send + use<B, S>
    where
        B: http_body::Body<Data = Bytes> + Send + Unpin + 'static,
        B::Error: Into<Box<dyn std::error::Error + Send + Sync>>,
    {
        caller::trim(&mut request, &self.metadata);
        let headers = request.headers();
        let explanation = self
            .wants_explain(headers)
            .then(|| caller::explained(&self.metadata, headers, alone));
        let path = request.uri().path();
        let own = self.health.as_ref();
        // Unless the policy gives ferry the whole service, a remote upstream keeps the rest of it.
        let is_shared = || self.metadata.extensions().lacks_health && self.forward.is_remote();
        let own = own.filter(|_| {
            path.starts_with(health::PREFIX) && (health::is_served(path) || !is_shared())
        });
        let to = own.unwrap_or(&self.forward).clone();
        let forwarded = to.forward(request, deadline, Arc::clone(from));
        forwarded.map(move |mut response| {
            if let Some(explanation) = explanation {
                // Appended, since another ferry upstream may have added its own.
                response.headers_mut().append(EXPLAIN, explanation);
            }
            response.map(Into::into)
        })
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
            Ok(reply) => (relayed::success(&reply, metadata, to), "committed", None),
            Err(error) => {
                let refused =
                    matches!(&error, BatchError::Upstream(status) if status::is_refusal(status));
                let metrics = &self.methods[method].metrics;
                metrics.on_error(&error, refused, entries);
                if let Some(Origin::Unmatched) = origin_of(&error) {
                    metrics.on_unmatched(entries);
                }
                let outcome = outcome_name(&error, refused);
                let reason = match &error {
                    BatchError::Shed { reason, .. } => Some(reason.name()),
                    _ => None,
                };
                let shed = (
                    self.shed,
                    self.metadata.extensions().shed_message.as_deref(),
                );
                (relayed::failure(error, shed, metadata, to), outcome, reason)
            }
        };
        if let Some(record) = record.filter(|record| record.wants_explain()) {
            let explanation = record.explained(outcome, reason);
            response.headers_mut().append(EXPLAIN, explanation);
        }
        response
    }
}

/// Begins to read a body whose message may have `bound` bytes.
#[inline]
fn reading(
    request: Request<IncomingBody>,
    bound: usize,
    deadline: Option<Instant>,
) -> (Parts, BodyReader) {
    let (parts, body) = request.into_parts();
    (parts, BodyReader::new(body, HEADER + bound, deadline))
}

pub(super) fn origin_of(error: &BatchError<Status>) -> Option<&Origin> {
    match error {
        BatchError::Upstream(status) | BatchError::Own(status) => origin(status),
        _ => None,
    }
}
