//! Calls to the addresses of an upstream. `endpoint_picker.rs` chooses the pool for each; a call
//! that certainly was not taken is sent again.

use std::{
    collections::BTreeMap,
    future::Future,
    sync::{Arc, OnceLock},
    time::Duration,
};

use bytes::Bytes;
use ferry_base::{
    telemetry::CertificateExpiry,
    transport::{ClientFiles, EgressProxy, Endpoint, ReloadingTls, TlsError},
};
use ferry_policy::{Connections, Pooling, UpstreamSpec};
use h2::{SendStream, client::ResponseFuture};
use http::{
    HeaderMap, HeaderValue, Request, Response, StatusCode, Uri, request::Parts, uri::PathAndQuery,
};
use http_body::Body;
use hyper::body::Incoming;
use rustls::ClientConfig;
use tokio::time::{Instant, timeout_at};
use tonic::Status;
use tonic_health::pb::health_check_response::ServingStatus;

use super::{
    body::{BodyError, ReplyBody, RequestBody},
    late_end::read_late_end,
    origin::Origin,
    repeat::Repeats,
};
use crate::connected::Connected;
use crate::upstream::pool::{
    Affinity, CallError, CallGuard, Connection, ConnectionPool, EndpointPicker, HealthSignal,
    PendingAnswer, PickedEndpoint, PoolSettings, Target, check_health,
};

/// How often one call is sent if nobody takes it. An upstream that shuts down says so
/// to many calls at once, and its successor is already there.
const ATTEMPTS: usize = 3;
/// The most closed connections that one call may come across, beyond as many as a pool
/// may have: a few may have been made since.
const MORE_CLOSED: usize = 6;
/// How often a call that waits for the upstream asks for another attempt to connect.
const RECONNECT_POLL: Duration = Duration::from_millis(20);
/// The header in which a call says how long it will wait.
pub(crate) const GRPC_TIMEOUT: &str = "grpc-timeout";

/// A client of an upstream's endpoints.
///
/// Its HTTP/2 connections are made at once, and made again when lost.
#[derive(Clone, Debug)]
pub struct RemoteClient {
    picker: Arc<EndpointPicker>,
    endpoints: Arc<[Endpoint]>,
    tls: ClientFiles,
    /// Made from these files, if an endpoint is of `https`.
    secured: Option<Arc<ReloadingTls<ClientFiles, ClientConfig>>>,
    connections: Connections,
    settings: Arc<PoolSettings>,
    proxy: Option<Arc<EgressProxy>>,
    /// The calls that wait for the end of an outage.
    line: Arc<tokio::sync::Mutex<()>>,
    /// The client that a reload has put in its place.
    successor: Arc<OnceLock<Self>>,
}

/// An extension of a request: it waits for a connection until its deadline.
#[derive(Clone, Copy, Debug)]
pub(crate) struct WaitsForReady;

/// An extension of a batch's request: the earliest of its callers' deadlines.
#[derive(Clone, Copy, Debug)]
pub(crate) struct EarliestDeadline(pub(crate) Instant);

impl RemoteClient {
    /// A client of `endpoints`, with `tls` for those of `https`.
    ///
    /// It must be made inside a tokio runtime, and starts to connect there.
    ///
    /// # Errors
    /// If an endpoint is of `https` and the files cannot be used.
    ///
    /// # Panics
    /// If there is no endpoint, or one without a host; the policy's loader rules both out.
    pub fn new(
        endpoints: Vec<Endpoint>,
        tls: ClientFiles,
        connections: Connections,
    ) -> Result<Self, TlsError> {
        Self::through(None, endpoints, tls, connections)
    }

    /// Like `new`, but connects through `proxy` if there is one.
    #[doc(hidden)]
    pub fn through(
        proxy: Option<EgressProxy>,
        endpoints: Vec<Endpoint>,
        tls: ClientFiles,
        connections: Connections,
    ) -> Result<Self, TlsError> {
        Self::pooled(proxy, endpoints, tls, connections, Pooling::default())
    }

    /// Like `through`, with the `pooling` settings from the policy's `connections`.
    ///
    /// # Errors
    /// If an endpoint is of `https` and the TLS files cannot be used.
    #[doc(hidden)]
    pub fn pooled(
        proxy: Option<EgressProxy>,
        endpoints: Vec<Endpoint>,
        tls: ClientFiles,
        connections: Connections,
        pooling: Pooling,
    ) -> Result<Self, TlsError> {
        Self::to(
            EndpointPicker::any,
            endpoints,
            tls,
            connections,
            PoolSettings {
                pooling,
                ..connections.into()
            },
            proxy,
        )
    }

    /// Like `new`, with the further settings of a policy's `upstream`.
    ///
    /// # Errors
    /// If an endpoint is of `https` and the TLS files cannot be used.
    #[doc(hidden)]
    pub fn of_upstream(
        upstream: &UpstreamSpec,
        endpoints: Vec<Endpoint>,
        tls: ClientFiles,
        connections: Connections,
    ) -> Result<Self, TlsError> {
        let settings = PoolSettings {
            pooling: upstream.pooling,
            polls_health: !upstream.skips_health_checks,
            ..connections.into()
        };
        Self::to(
            EndpointPicker::any,
            endpoints,
            tls,
            connections,
            settings,
            upstream.proxy.clone(),
        )
    }

    /// Whether it has the further settings of this `upstream`.
    #[doc(hidden)]
    pub fn follows(&self, upstream: &UpstreamSpec) -> bool {
        self.proxy() == upstream.proxy.as_ref()
            && self.pooling() == upstream.pooling
            && self.settings.polls_health != upstream.skips_health_checks
    }

    #[doc(hidden)]
    pub fn pooling(&self) -> Pooling {
        self.settings.pooling
    }

    /// What the best of its addresses says of the health of `service`; `None` if none says anything.
    #[doc(hidden)]
    pub async fn check_health(&self, service: &str) -> Option<ServingStatus> {
        check_health(self.picker.pools(), service).await
    }

    /// The proxy that its endpoints are behind.
    #[doc(hidden)]
    pub fn proxy(&self) -> Option<&EgressProxy> {
        self.proxy.as_deref()
    }

    /// A client of the same endpoints whose calls all go to one of them.
    pub(super) fn to_one(&self) -> Result<Self, TlsError> {
        let endpoints = self.endpoints.to_vec();
        Self::to(
            EndpointPicker::one,
            endpoints,
            self.tls.clone(),
            self.connections,
            *self.settings,
            self.proxy().cloned(),
        )
    }

    fn to(
        picker: impl FnOnce(Vec<Target>, PoolSettings) -> EndpointPicker,
        endpoints: Vec<Endpoint>,
        tls: ClientFiles,
        connections: Connections,
        settings: PoolSettings,
        proxy: Option<EgressProxy>,
    ) -> Result<Self, TlsError> {
        assert!(!endpoints.is_empty(), "a remote upstream has an endpoint");
        let mut secured = None;
        if endpoints.iter().any(Endpoint::is_secure) {
            secured = Some(Arc::new(ReloadingTls::new(tls.clone())?));
        }
        let target = |endpoint| Target::of(endpoint, &tls, secured.as_ref(), proxy.as_ref());
        let targets = endpoints.iter().map(target).collect();
        Ok(Self {
            picker: Arc::new(picker(targets, settings)),
            endpoints: endpoints.into(),
            tls,
            secured,
            connections,
            settings: Arc::new(settings),
            proxy: proxy.map(Arc::new),
            line: Arc::default(),
            successor: Arc::default(),
        })
    }

    /// Takes the place of the client `before`. If that one reached its upstream, this one counts as
    /// reachable until its attempts to connect have failed: a reload must not look like an outage.
    #[must_use]
    pub fn after(self, before: Option<&Self>) -> Self {
        if before.is_some_and(|before| before.unreachable().is_none()) {
            self.picker.expect_connection();
        }
        self
    }

    /// Has `next` send the calls that this one has not sent yet, unless it is the same.
    pub(crate) fn hand_over(&self, next: &Self) {
        if !Arc::ptr_eq(&self.picker, &next.picker) {
            _ = self.successor.set(next.clone());
        }
    }

    /// What chooses the endpoint of a call that is sent now.
    pub(super) fn latest(&self) -> &Arc<EndpointPicker> {
        let all = std::iter::successors(Some(self), |it| it.successor.get());
        &all.last().unwrap_or(self).picker
    }

    /// Returns a function that gives the client for a further call like the one from `origin`. It keeps none of
    /// this client's connections open, since a stream may outlive the policy by days.
    pub(crate) fn downgrade(&self, origin: &Origin) -> impl Fn() -> Option<Self> + use<> {
        let picker = origin.picked.picker.clone();
        let Self {
            endpoints,
            tls,
            secured,
            connections,
            settings,
            proxy,
            line,
            successor,
            ..
        } = self.clone();
        move || match picker.upgrade() {
            None => successor.get().cloned(),
            Some(picker) => Some(Self {
                picker,
                endpoints: Arc::clone(&endpoints),
                tls: tls.clone(),
                secured: secured.clone(),
                connections,
                settings: Arc::clone(&settings),
                proxy: proxy.clone(),
                line: Arc::clone(&line),
                successor: Arc::clone(&successor),
            }),
        }
    }

    /// Whether a new client of these settings would be the same as this one.
    #[must_use]
    pub fn serves(
        &self,
        endpoints: &[Endpoint],
        tls: &ClientFiles,
        connections: Connections,
    ) -> bool {
        *self.endpoints == *endpoints && self.tls == *tls && self.connections == connections
    }

    /// Whether its calls may go to any of `endpoints`.
    #[must_use]
    pub fn has_any(&self, endpoints: &[Endpoint]) -> bool {
        endpoints.iter().any(|one| self.endpoints.contains(one))
    }

    /// The endpoints that its calls may go to.
    pub(super) fn endpoints(&self) -> &[Endpoint] {
        &self.endpoints
    }

    /// What chooses the endpoint of each call.
    pub(super) fn picker(&self) -> &EndpointPicker {
        &self.picker
    }

    /// Why no call can be sent now; `None` if one can, or if a lost connection is being
    /// made again.
    #[must_use]
    pub fn unreachable(&self) -> Option<String> {
        self.picker.unreachable()
    }

    /// Whether an endpoint may serve `service`, whose health is polled from now on.
    #[doc(hidden)]
    pub fn has_serving(&self, service: &str) -> bool {
        self.picker.serves(service)
    }

    /// Notes that a client calls the health service's Watch.
    pub(crate) fn on_watch(&self) {
        self.picker.on_watch();
    }

    /// Whether each endpoint can be reached, as far as is known, by its name in the policy.
    #[must_use]
    pub fn endpoints_up(&self) -> BTreeMap<String, bool> {
        let reachable = self.picker.reachable();
        // Also those whose names stand for no address at present.
        let shown = self.endpoints.iter().map(|endpoint| {
            let name = endpoint.to_string();
            let is_up = reachable.contains(&*name);
            (name, is_up)
        });
        shown.collect()
    }

    /// When the certificate that it shows the upstream expires, if it shows one.
    #[must_use]
    pub(crate) fn certificate_expiry(&self) -> Option<CertificateExpiry> {
        self.secured.as_ref()?.expiry()
    }

    /// Sends a request.
    ///
    /// Its path and headers stay as they are, except that `grpc-timeout` is set to the time
    /// that remains until `deadline`.
    ///
    /// # Errors
    /// UNAVAILABLE if the call certainly was not taken; the status that gRPC assigns to the
    /// reset if the upstream reset it; UNKNOWN if the connection was lost under it;
    /// DEADLINE_EXCEEDED if its time was up before it could be sent.
    pub fn send<B>(
        &self,
        request: Request<B>,
        deadline: Option<Instant>,
    ) -> impl Future<Output = Result<Response<ReplyBody>, Status>>
    where
        B: Body<Data = Bytes> + Send + Unpin + 'static,
        B::Error: Into<BodyError>,
    {
        // Not an `async fn`, since its future would hold the request once more.
        self.send_as(request, deadline, |_, _| Ok(()), |_| false)
    }

    /// Like `send`, but calls `before_send` each time there is a connection for the request. It
    /// decides whether the request is still to be sent, and with which body, because that may have
    /// changed while the request waited for a connection.
    ///
    /// `goes_on` is whether an answer only says that the request belongs elsewhere, where it
    /// is then sent.
    pub(crate) async fn send_as<B>(
        &self,
        request: Request<B>,
        deadline: Option<Instant>,
        mut before_send: impl BeforeSend<B>,
        goes_on: impl Fn(&Response<ReplyBody>) -> bool + Send,
    ) -> Result<Response<ReplyBody>, Status>
    where
        B: Body<Data = Bytes> + Send + Unpin + 'static,
        B::Error: Into<BodyError>,
    {
        let (head, body) = request.into_parts();
        let mut body = RequestBody::of(body)
            .await
            .map_err(|_| Status::cancelled("the call was aborted"))?;
        let mut attempt = 1;
        let mut repeats = Repeats::default();
        loop {
            let sent = self.attempt(&head, &mut body, deadline, &mut before_send);
            let answer = sent.await;
            if let Some(again) = repeats.after(&head, &answer, deadline).map(Box::new) {
                drop(answer);
                body.take_back().await;
                let (pause, status) = *again;
                if !body.is_here() {
                    return Err(status);
                }
                tracing::debug!(reason = ?status.code(), ?pause, "resending");
                Box::pin(tokio::time::sleep(pause)).await;
                continue;
            }
            if attempt < ATTEMPTS && answer.as_ref().is_err_and(|error| error.unprocessed) {
                body.take_back().await;
            }
            let is_last = !body.is_here() || attempt == ATTEMPTS;
            match answer {
                Ok(response) if is_last || !goes_on(&response) => return Ok(response),
                Err(error) if is_last || !error.unprocessed => {
                    // Nobody has taken it, and its end may still come.
                    let rest = body.rest.take();
                    rest.map(|rest| tokio::spawn(read_late_end(rest)));
                    return Err(error.status);
                }
                Ok(_) => tracing::debug!(reason = "another endpoint leads", "resending"),
                Err(error) => tracing::debug!(reason = error.status.message(), "resending"),
            }
            attempt += 1;
        }
    }

    /// Whether some endpoint has a connection now.
    pub(crate) fn is_connected(&self) -> bool {
        self.latest().is_connected()
    }

    /// Whether a call that is sent now may wait for a health check.
    pub(crate) fn has_stale_health(&self) -> bool {
        self.latest().has_stale_health()
    }

    /// Waits until some endpoint has a connection. Only the first in line looks, and the others
    /// follow in their order. One that `has_failed` in spite of a connection pauses first.
    pub(crate) async fn until_connected(&self, has_failed: bool) {
        if has_failed {
            tokio::time::sleep(RECONNECT_POLL).await;
        }
        let _first = self.line.lock().await;
        // Boxed, so that the others in line do not pay for its size.
        while Box::pin(self.latest().connected("")).await.is_err() {
            tokio::time::sleep(RECONNECT_POLL).await;
        }
    }

    /// A connection for the call with this `head`, which may wait for one through an outage.
    async fn connected(
        &self,
        head: &Parts,
    ) -> Result<(PickedEndpoint, Arc<Connection>), CallError> {
        let waits = head.extensions.get::<WaitsForReady>().is_some();
        loop {
            match self.latest().connected(head.uri.path()).await {
                Err(_) if waits => self.until_connected(true).await,
                connected => return connected,
            }
        }
    }

    /// Sends an HTTP/1 request to an address at which gRPC can be spoken.
    ///
    /// # Errors
    /// 503 if it was not sent, and 502 if it got no response; each with the reason.
    pub(crate) async fn send_http1(
        &self,
        request: Request<tonic::body::Body>,
    ) -> Result<Response<Incoming>, (StatusCode, String)> {
        let unsent = StatusCode::SERVICE_UNAVAILABLE;
        let connected = self.latest().connected("").await;
        let (picked, _) = connected.map_err(|error| (unsent, error.status.message().into()))?;
        picked.pool.http1().send(request).await.map_err(|error| {
            let code = if error.is_connect() {
                unsent
            } else {
                StatusCode::BAD_GATEWAY
            };
            let cause = std::error::Error::source(&error).map(ToString::to_string);
            let cause = cause.unwrap_or_else(|| error.to_string());
            (
                code,
                format!("upstream {}: {cause}", picked.pool.target.name),
            )
        })
    }

    /// Begins the call on the first connection that takes it. A connection that does not
    /// take it has announced that it goes away, and is dropped; there may be many of
    /// those at once.
    async fn begin<B>(
        &self,
        head: &Parts,
        body: &mut RequestBody<B>,
        deadline: Option<Instant>,
        before_send: &mut impl BeforeSend<B>,
    ) -> Result<StartedCall, CallError> {
        let awaits_health = self.has_stale_health();
        if awaits_health {
            let earliest = head.extensions.get::<EarliestDeadline>();
            let deadline = earliest
                .map(|earliest| earliest.0)
                .into_iter()
                .chain(deadline)
                .min();
            Box::pin(self.latest().refresh_health(deadline)).await;
        }
        let mut closed = 0;
        loop {
            let asked = head.extensions.get::<Origin>().and_then(Origin::ready);
            let is_asked_for = asked.is_some();
            let ready = asked.or_else(|| self.latest().ready(head.uri.path()));
            let mut waits = awaits_health || ready.is_none();
            let (picked, mut connection) = match ready {
                Some(ready) => ready,
                None => {
                    let connected = self.connected(head);
                    // Boxed: few calls wait, and every call pays for the size of its future.
                    Box::pin(before_deadline(deadline, connected)).await??
                }
            };
            let pool = &picked.pool;
            let mut affinity = Affinity::Any;
            if let Some(client) = head.extensions.get::<Arc<Connected>>() {
                affinity = pool.affinity(client);
                if matches!(affinity, Affinity::Pending) {
                    waits = true;
                    affinity = Box::pin(pool.until_pinned(client, deadline)).await;
                }
            }
            let is_pinned = matches!(affinity, Affinity::Pinned(_));
            if let Affinity::Pinned(own) = affinity {
                connection = own;
            } else if body.rest.is_some() {
                let own = pool.upload_connection(connection);
                connection = Box::pin(before_deadline(deadline, own)).await?;
            }
            let Some((mut calls, carried)) = connection.take(&pool.call_count) else {
                continue;
            };
            before_send(waits, body)?;
            let request = addressed(head, pool, deadline)?;
            tracing::debug!(
                endpoint = &*pool.target.name,
                address = pool.target.socket_address().map(tracing::field::display),
                method = head.uri.path(),
                reason = if is_asked_for {
                    "a trial or reflection needs this replica"
                } else {
                    self.latest().reason()
                },
                is_pinned,
                "chose an endpoint"
            );
            match calls.send_request(request, body.is_empty()) {
                Ok(sent) => return Ok((picked, connection, carried, sent)),
                Err(error) => {
                    pool.lose(&connection);
                    closed += 1;
                    if closed > self.connections.max + MORE_CLOSED {
                        return Err(CallError::unreachable(
                            &pool.target.name,
                            &error.to_string(),
                        ));
                    }
                }
            }
        }
    }

    async fn attempt<B>(
        &self,
        head: &Parts,
        body: &mut RequestBody<B>,
        deadline: Option<Instant>,
        before_send: &mut impl BeforeSend<B>,
    ) -> Result<Response<ReplyBody>, CallError>
    where
        B: Body<Data = Bytes> + Send + Unpin + 'static,
        B::Error: Into<BodyError>,
    {
        let (picked, connection, carried, (answer, to)) =
            self.begin(head, body, deadline, before_send).await?;
        // A stream that the upstream has ended takes no more data, which is no error
        // here: the answer says why it was ended.
        let pump = body.send(to, &connection.state).unwrap_or_default();
        let upstream = &picked.pool.target.name;
        match PendingAnswer::new(answer, carried).await {
            Ok((response, carried)) => {
                if let Some(error) = CallError::malformed(upstream, response.headers()) {
                    return Err(error);
                }
                picked.learn_from(response.status(), response.headers());
                let is_answer = response.status().is_success();
                let origin = Origin {
                    picked,
                    connection: Arc::downgrade(&connection),
                };
                Ok(response
                    .map(|stream| ReplyBody::new(stream, is_answer, (origin, carried), pump)))
            }
            Err(error) => {
                let call_error = CallError::of(upstream, &error, &connection.state);
                match call_error.unprocessed {
                    // Another connection may take it.
                    true if error.is_go_away() => picked.pool.lose(&connection),
                    true => picked.report(HealthSignal::Unavailable),
                    // The connection broke. One that breaks under each call always has the fewest.
                    false if error.is_io() || error.is_go_away() => {
                        picked.pool.report(HealthSignal::Unavailable);
                    }
                    // Ferry has reset it, because its caller broke off the request.
                    false if !error.is_remote() && !error.is_library() => {}
                    false => {
                        let code = call_error.status.code();
                        picked.pool.errors.count(code);
                        picked.pool.report(HealthSignal::of(code));
                    }
                }
                Err(call_error)
            }
        }
    }
}

/// Decides about a call that has got a connection; the flag says whether the call had
/// to wait for it.
pub(crate) trait BeforeSend<B>:
    FnMut(bool, &mut RequestBody<B>) -> Result<(), CallError> + Send
{
}
impl<B, F> BeforeSend<B> for F where
    F: FnMut(bool, &mut RequestBody<B>) -> Result<(), CallError> + Send
{
}

/// A call that was begun: where it went, and the handles to its request and its answer.
type StartedCall = (
    PickedEndpoint,
    Arc<Connection>,
    CallGuard,
    (ResponseFuture, SendStream<Bytes>),
);

/// Awaits `ready`, unless the call's time is up first.
async fn before_deadline<T>(
    deadline: Option<Instant>,
    ready: impl Future<Output = T>,
) -> Result<T, CallError> {
    let Some(deadline) = deadline else {
        return Ok(ready.await);
    };
    let late = |_| CallError::late("while there was no connection to the upstream");
    timeout_at(deadline, ready).await.map_err(late)
}

/// The call's head for this `pool`. It is a copy, since the call may have to be sent
/// again.
pub(super) fn addressed(
    head: &Parts,
    pool: &ConnectionPool,
    deadline: Option<Instant>,
) -> Result<Request<()>, CallError> {
    let mut uri = http::uri::Parts::default();
    uri.scheme = Some(pool.target.scheme.clone());
    // The upstream may want to know which host the caller addressed. An upstream that
    // proves its name by TLS is addressed by that name instead.
    let own = &pool.target.authority;
    let authority = match pool.target.is_secure() {
        true => own,
        false => head.uri.authority().unwrap_or(own),
    };
    uri.authority = Some(authority.clone());
    let path = head.uri.path_and_query().cloned();
    uri.path_and_query = Some(path.unwrap_or_else(|| PathAndQuery::from_static("/")));
    let uri = Uri::from_parts(uri).expect("scheme, authority and path make a URI");

    let mut request = Request::new(());
    request.method_mut().clone_from(&head.method);
    *request.uri_mut() = uri;
    request.headers_mut().clone_from(&head.headers);
    if let Some(deadline) = deadline {
        update_timeout(request.headers_mut(), deadline)?;
    }
    Ok(request)
}

/// Updates the call's `grpc-timeout` to the time that remains, if it has one. gRPC
/// allows eight digits.
fn update_timeout(headers: &mut HeaderMap, deadline: Instant) -> Result<(), CallError> {
    let Some(told) = headers.get_mut(GRPC_TIMEOUT) else {
        return Ok(());
    };
    let remains = deadline.saturating_duration_since(Instant::now());
    let (value, unit) = match remains.as_micros() {
        0 => return Err(CallError::late("before it could be sent")),
        micros if micros < 100_000_000 => (micros, 'u'),
        micros if micros < 100_000_000_000 => (micros / 1_000, 'm'),
        micros => ((micros / 1_000_000).min(99_999_999), 'S'),
    };
    let value = HeaderValue::try_from(format!("{value}{unit}"));
    *told = value.expect("digits and a letter");
    // This keeps it out of the table of known headers. Nearly every call has another value, and
    // h2 would compare each with all that the table holds.
    told.set_sensitive(true);
    Ok(())
}

#[cfg(test)]
mod tests;
