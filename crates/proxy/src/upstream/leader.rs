//! Tracks which endpoint is an upstream's leader, for batches and forwarded calls. A *hint* is an
//! error whose message matches the policy's pattern, and may name the leader.
//!
//! ferry follows hints itself, and only to endpoints that the policy lists. Callers never see a
//! hint, since the only address that they know is ferry's.
//!
//! All calls of a method go to one endpoint at a time, even before it is confirmed as the leader.
//! Reads must not be spread over the other endpoints, which may lag behind. If the endpoint fails,
//! stalls or is unreachable, calls fail over to the next.

use std::{
    pin::pin,
    sync::{Arc, Mutex, OnceLock},
};

use bytes::Bytes;
use ferry_base::transport::{Endpoint, TlsError};
use ferry_layers::internal::{STANDSTILL, answered_by, lock};
use http::{Request, Response};
use http_body::Body;
use regex::Regex;
use tokio::time::Instant;
use tonic::Status;

use super::{
    body::{BodyError, ReplyBody},
    client::RemoteClient,
};
use crate::upstream::pool::{Activity, HealthSignal, LogOnChange, RECENT, status_in};

/// The most attempts for one batch while following hints. A second hint means that the leader has
/// just changed; a third means that the hints form a loop.
pub(crate) const MAX_REDIRECTS: usize = 3;

/// The text that openraft adds to its hint if it had already begun to replicate the call's log
/// entry.
const DISCARDED: &str = "log entry discarded";

/// A client of an upstream that sends each call to the leader, which it learns from the upstream's
/// errors.
#[derive(Clone, Debug)]
pub struct LeaderTracker(Arc<Endpoints>);

#[derive(Debug)]
struct Endpoints {
    /// A client that sends all calls of a method to one endpoint.
    client: RemoteClient,
    hint: Regex,
    /// Limits the warnings about leaders that are not among the endpoints.
    log: Mutex<LogOnChange>,
    /// The tracker that has replaced this one in a policy reload.
    successor: OnceLock<LeaderTracker>,
}

/// The meaning of a hint for the call that received it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum LeaderHint {
    /// The call was refused, and the hint names one of the policy's endpoints. Calls go there from
    /// now on.
    Known,
    /// The call was refused, and the hint names no leader, or one that the policy does not list.
    NoLeader,
    /// The endpoint accepted the call, or a part of it, and then lost its leadership. The call may
    /// still take effect.
    LostLead,
}

impl LeaderTracker {
    /// Creates a tracker for the endpoints of `client`.
    ///
    /// `hint` matches the message of an error that redirects to the leader. Its first capture group
    /// is the leader's `HOST:PORT`.
    ///
    /// # Errors
    /// If an endpoint uses `https` and the TLS files cannot be used.
    pub fn new(client: &RemoteClient, hint: Regex) -> Result<Self, TlsError> {
        Ok(Self(Arc::new(Endpoints {
            client: client.to_one()?,
            hint,
            log: Mutex::default(),
            successor: OnceLock::new(),
        })))
    }

    /// Starts at the presumed leader of the tracker `before`, which this one replaces, if that
    /// leader is still among the endpoints. Any other endpoint may refuse writes and serve stale
    /// reads.
    #[must_use]
    pub fn after(self, before: Option<&Self>) -> Self {
        let own = &self.0.client;
        let known = before.and_then(|before| {
            let client = &before.0.client;
            // No method has the empty path, so this gives the endpoint for methods without a known
            // leader.
            let leader = &client.endpoints()[client.picker().at("")];
            own.endpoints().iter().position(|own| own == leader)
        });
        if let Some(at) = known {
            own.picker().begin_at(at);
        }
        self
    }

    /// Prepares a call of the method with the path `method`, to the endpoint that is presumed to be
    /// its leader.
    #[must_use]
    pub fn pick(&self, method: &str) -> LeaderCall {
        if let Some(next) = self.0.successor.get() {
            return next.pick(method);
        }
        LeaderCall {
            asked: Mutex::new((self.0.client.picker().at(method), Instant::now())),
            method: method.into(),
            tracker: self.clone(),
            activity: Activity::Calls,
            is_stepwise: false,
        }
    }

    /// Redirects the calls that this tracker has not sent yet to the tracker `next`, or to `client`
    /// if `next` is `None`.
    pub(crate) fn hand_over(&self, client: &RemoteClient, next: Option<&Self>) {
        self.0
            .client
            .hand_over(next.map_or(client, |it| &it.0.client));
        if let Some(next) = next.filter(|it| !Arc::ptr_eq(&it.0, &self.0)) {
            _ = self.0.successor.set(next.clone());
        }
    }

    /// Prepares a batch as `pick` prepares a call. Only the acceptance of other batches then shows
    /// that the endpoint has not stalled.
    pub(crate) fn pick_for_batch(&self, method: &str) -> LeaderCall {
        LeaderCall {
            activity: Activity::Batches,
            ..self.pick(method)
        }
    }

    /// Returns whether this tracker uses the same pattern as `hint`.
    #[must_use]
    pub fn uses_hint(&self, hint: &Regex) -> bool {
        self.0.hint.as_str() == hint.as_str()
    }
}

/// One call to the presumed leader.
#[derive(Debug)]
pub struct LeaderCall {
    tracker: LeaderTracker,
    method: Box<str>,
    /// The index of the endpoint that is being called, and since when. Following a hint updates
    /// both.
    asked: Mutex<(usize, Instant)>,
    /// The activity that shows that the endpoint is merely slow, and not stalled, while this call
    /// waits.
    activity: Activity,
    is_stepwise: bool,
}

impl LeaderCall {
    /// Sets whether the call writes to several Raft groups in turn. For such a call, a hint does
    /// not prove that nothing was applied.
    pub(crate) fn stepwise(self, is_stepwise: bool) -> Self {
        Self {
            is_stepwise,
            ..self
        }
    }

    /// Forwards `request`, and resends it if the response is a hint that names a known leader. That
    /// is safe, because a follower applies nothing.
    ///
    /// The request is not resent if its body was still arriving, or if the hint is in the trailers,
    /// since the caller has received the response headers by then.
    pub(crate) fn forward<B>(
        &self,
        request: Request<B>,
        deadline: Option<Instant>,
        is_idempotent: bool,
    ) -> impl Future<Output = Result<Response<ReplyBody>, Status>>
    where
        B: Body<Data = Bytes> + Send + Unpin + 'static,
        B::Error: Into<BodyError>,
    {
        let is_redirect = move |answer: &Response<ReplyBody>| {
            let said = status_in(answer.headers());
            said.and_then(|said| self.learn(&said)) == Some(LeaderHint::Known)
        };
        self.make(deadline, move |leader| {
            leader.send_with_hooks(request, deadline, is_idempotent, |_, _| Ok(()), is_redirect)
        })
    }

    /// Makes `call`, and returns its answer, however late that is. Fails over if the endpoint seems
    /// to have stalled.
    ///
    /// An endpoint has stalled if it has not answered by `stall_deadline`, and has answered no
    /// other call in the second half of that wait. A frozen process breaks no connection, so
    /// silence is the only sign, whereas an endpoint that answers others is merely slow. For a
    /// batch, only other batches count. An answer that only reports a timeout counts as no answer.
    pub async fn make<'a, F, T>(
        &'a self,
        stall_deadline: Option<Instant>,
        call: impl FnOnce(&'a RemoteClient) -> F,
    ) -> Result<T, Status>
    where
        F: Future<Output = Result<T, Status>>,
    {
        let mut answer = pin!(call(&self.tracker.0.client));
        let Some(stall_deadline) = stall_deadline else {
            return answer.await;
        };
        let mut stall_guard = StallGuard {
            leader_call: self,
            stall_deadline: Some(stall_deadline),
        };
        if let Some(answer) = answered_by(stall_deadline, &mut answer).await {
            let signal = answer
                .as_ref()
                .map_err(|status| HealthSignal::of(status.code()));
            if !matches!(signal, Err(HealthSignal::TimedOut)) {
                stall_guard.stall_deadline = None;
            }
            return answer;
        }
        // The deadline has passed, even allowing for a pause of this process.
        stall_guard.stall_deadline = Some(Instant::now());
        drop(stall_guard);
        answer.await
    }

    /// Records that the endpoint has accepted this batch.
    pub(crate) fn took(&self) {
        self.tracker
            .0
            .client
            .picker()
            .record_batch(&self.method, self.endpoint());
    }

    fn endpoint(&self) -> usize {
        lock(&self.asked).0
    }

    /// Follows the hint in `status`, the endpoint's answer, and returns what it means for this
    /// call. Returns `None` if `status` is not a hint.
    pub(crate) fn learn(&self, status: &Status) -> Option<LeaderHint> {
        let text = status.message();
        let named = self.tracker.0.hint.captures(text)?.get(1);
        let hint = self.follow(named.map(|named| named.as_str()));
        Some(match self.is_stepwise || text.contains(DISCARDED) {
            true => LeaderHint::LostLead,
            false => hint,
        })
    }

    /// Moves the method to the leader that is `named`. If the hint names none of the endpoints,
    /// moves the method to the next endpoint, which may know the leader.
    fn follow(&self, named: Option<&str>) -> LeaderHint {
        let client = &self.tracker.0.client;
        let known = |named: &str| {
            let mut endpoints = client.endpoints().iter();
            endpoints.position(|known| place(known).eq_ignore_ascii_case(named))
        };
        if let Some(leader) = named.and_then(known) {
            client.picker().set_leader(&self.method, leader);
            *lock(&self.asked) = (leader, Instant::now());
            return LeaderHint::Known;
        }
        if let Some(leader) = named.filter(|named| self.tracker.0.should_log(named)) {
            tracing::warn!(
                leader,
                "the upstream's leader is not among upstream.endpoints: add it there"
            );
        }
        client
            .picker()
            .fail_over_method(&self.method, self.endpoint());
        LeaderHint::NoLeader
    }

    /// If `status` is a hint, follows it, and returns the status that the caller should get
    /// instead.
    ///
    /// `was_answered` is whether the caller has already received a message. If so, a part of the
    /// call is done, and the outcome is reported as unknown.
    #[must_use]
    pub fn status_for_caller(&self, status: &Status, was_answered: bool) -> Option<Status> {
        self.learn(status).map(|hint| match hint {
            LeaderHint::Known | LeaderHint::NoLeader if !was_answered => no_leader(),
            _ => lost_leader(),
        })
    }
}

impl Endpoints {
    /// Returns whether to warn about the leader at `place`, which is not among the endpoints. Every
    /// refused call names it again, so most warnings are suppressed.
    fn should_log(&self, place: &str) -> bool {
        let mut log = lock(&self.log);
        log.should_log(place, Instant::now())
    }
}

/// Fails over when it is dropped, if the endpoint has stalled. As a guard, it also covers a call
/// that is cancelled while it waits.
struct StallGuard<'a> {
    leader_call: &'a LeaderCall,
    /// When the endpoint should have answered; `None` once it has.
    stall_deadline: Option<Instant>,
}

impl Drop for StallGuard<'_> {
    fn drop(&mut self) {
        let Some(stall_deadline) = self.stall_deadline else {
            return;
        };
        let picker = self.leader_call.tracker.0.client.picker();
        let (at, since) = *lock(&self.leader_call.asked);
        let now = Instant::now();
        let time = stall_deadline.saturating_duration_since(since);
        let waited = now.saturating_duration_since(since);
        // A caller that leaves just before the deadline has timed out too, since its clock started
        // earlier than ferry's.
        let is_over = stall_deadline <= now + RECENT.min(time / 10);
        // If the deadline is long past, ferry itself was paused, and the answer may be waiting
        // unread.
        let was_awaited = stall_deadline.elapsed() < STANDSTILL;
        let second_half = waited.saturating_sub(time / 2);
        // Require a wait of at least `RECENT`, since a caller's timeout may be too short for any
        // leader.
        if is_over
            && was_awaited
            && waited >= RECENT
            && picker.idle_for(at, self.leader_call.activity) >= second_half.max(RECENT)
        {
            picker.fail_over(at);
        }
    }
}

/// Returns the status for a call that no leader accepted. Nothing was applied, so a retry is safe.
pub(crate) fn no_leader() -> Status {
    Status::unavailable(
        "the upstream has no leader at the moment and did not take the call: try again",
    )
}

/// Returns the status for a call whose leader accepted it and then lost its leadership.
pub(crate) fn lost_leader() -> Status {
    Status::unknown("the upstream's leader changed during the call, which may have taken effect")
}

/// Returns `endpoint` as `HOST:PORT`, the form in which hints name a leader. Returns an empty
/// string for a Unix socket, which no hint names.
fn place(endpoint: &Endpoint) -> String {
    match endpoint {
        Endpoint::Url(uri) => uri.authority().map(ToString::to_string).unwrap_or_default(),
        Endpoint::Unix(_) => String::new(),
    }
}

#[cfg(test)]
mod tests;
