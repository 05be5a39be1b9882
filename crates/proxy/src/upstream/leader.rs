//! Finds the endpoint that leads an upstream, from what the upstream itself says in the
//! text of its errors.
//!
//! The hint is followed here, and only to endpoints that the policy names. Callers
//! never see it, since the address that they know is the sidecar's.
//!
//! All calls of a method go to one endpoint at any time, whether or not it has proved
//! to lead: the other endpoints may lag behind, so reads must not be spread over them.
//! An endpoint that fails, falls silent or cannot be reached is replaced by the next.

use std::{
    pin::pin,
    sync::{Arc, Mutex, OnceLock},
};

use bytes::Bytes;
use ferry_base::transport::{Endpoint, TlsError};
use ferry_layers::{
    clock::{STANDSTILL, answered_by},
    lock::lock,
};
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

/// How many endpoints one call is sent to in turn. A second hint means that the leader
/// has just changed; a third means that the hints go round in a circle.
pub(crate) const MAX_REDIRECTS: usize = 3;

/// What openraft says, besides naming the new leader, of a log entry that it had begun
/// to replicate.
const DISCARDED: &str = "log entry discarded";

/// An upstream whose leader is found from its errors.
#[derive(Clone, Debug)]
pub struct LeaderTracker(Arc<Endpoints>);

#[derive(Debug)]
struct Endpoints {
    /// All of its calls of a method go to one endpoint.
    client: RemoteClient,
    hint: Regex,
    /// The leaders logged so far that are none of the endpoints.
    log: Mutex<LogOnChange>,
    /// The tracker that a reload has put in its place.
    successor: OnceLock<LeaderTracker>,
}

/// What an error that says who leads means for its call.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum LeaderHint {
    /// It was refused. An endpoint that the policy allows leads, and calls go there from
    /// now on.
    Known,
    /// It was refused. Nobody leads, or nobody whom the policy allows.
    NoLeader,
    /// It was taken by an endpoint that has lost the lead since, so it may yet take
    /// effect.
    LostLead,
}

impl LeaderTracker {
    /// Follows the leader among the endpoints of `client`.
    ///
    /// `hint` matches the text of an error that says who leads; its first group is the
    /// leader's `HOST:PORT`.
    ///
    /// # Errors
    /// If an endpoint is of `https` and the files cannot be used.
    pub fn new(client: &RemoteClient, hint: Regex) -> Result<Self, TlsError> {
        Ok(Self(Arc::new(Endpoints {
            client: client.to_one()?,
            hint,
            log: Mutex::default(),
            successor: OnceLock::new(),
        })))
    }

    /// Begins with the endpoint that was taken for the leader `before`, if it still is one of the
    /// endpoints: any other may refuse writes, and lag behind with reads.
    #[must_use]
    pub fn after(self, before: Option<&Self>) -> Self {
        let own = &self.0.client;
        let known = before.and_then(|before| {
            let client = &before.0.client;
            // No method has this name, so this is where calls go of which nothing else is known.
            let leader = &client.endpoints()[client.picker().at("")];
            own.endpoints().iter().position(|own| own == leader)
        });
        if let Some(at) = known {
            own.picker().begin_at(at);
        }
        self
    }

    /// Picks the endpoint for a call of `method`, a path: the leader, as far as is
    /// known.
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

    /// Has the `next` tracker, or else `client`, send the calls that this one has not sent yet.
    pub(crate) fn hand_over(&self, client: &RemoteClient, next: Option<&Self>) {
        self.0
            .client
            .hand_over(next.map_or(client, |it| &it.0.client));
        if let Some(next) = next.filter(|it| !Arc::ptr_eq(&it.0, &self.0)) {
            _ = self.0.successor.set(next.clone());
        }
    }

    /// Like `pick`, for a batch.
    pub(crate) fn pick_for_batch(&self, method: &str) -> LeaderCall {
        LeaderCall {
            activity: Activity::Batches,
            ..self.pick(method)
        }
    }

    /// Whether leaders are found by this `hint`.
    #[must_use]
    pub fn uses_hint(&self, hint: &Regex) -> bool {
        self.0.hint.as_str() == hint.as_str()
    }
}

/// The endpoint that is taken for the leader, and asked.
#[derive(Debug)]
pub struct LeaderCall {
    tracker: LeaderTracker,
    method: Box<str>,
    /// Which one that is, and since when. An answer that names another one changes both.
    asked: Mutex<(usize, Instant)>,
    /// What shows that it is merely slow while its answer is awaited.
    activity: Activity,
    is_stepwise: bool,
}

impl LeaderCall {
    /// If the call writes to several groups in turn, a hint does not prove that nothing was done.
    pub(crate) fn stepwise(self, is_stepwise: bool) -> Self {
        Self {
            is_stepwise,
            ..self
        }
    }

    /// Forwards `request`. An endpoint that does not lead took nothing, so the request goes on to
    /// the leader that the refusal names. It does not if a part of it is still to come, or if the
    /// refusal is in trailers: by then the caller has the answer's head.
    pub(crate) fn forward<B>(
        &self,
        request: Request<B>,
        deadline: Option<Instant>,
    ) -> impl Future<Output = Result<Response<ReplyBody>, Status>>
    where
        B: Body<Data = Bytes> + Send + Unpin + 'static,
        B::Error: Into<BodyError>,
    {
        let goes_on = move |answer: &Response<ReplyBody>| {
            let said = status_in(answer.headers());
            said.and_then(|said| self.learn(&said)) == Some(LeaderHint::Known)
        };
        self.make(deadline, move |leader| {
            leader.send_as(request, deadline, |_, _| Ok(()), goes_on)
        })
    }

    /// Makes `call` and returns its answer, however late that is.
    ///
    /// An endpoint that seems to have stalled is no longer taken for the leader.
    ///
    /// That is the case if it has not answered by `stall_deadline`, and has answered nobody else
    /// in the second half of the time until then: a process that stands still breaks no
    /// connection, while one that answers others is merely slow. For a batch only other
    /// batches count. An answer that only says that the time was up counts as none.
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

    /// Records that the endpoint has taken the batch that it was sent.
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

    /// Reads who leads from `status`, the endpoint's answer, and remembers it; `None`
    /// if the status says nothing of a leader.
    pub(crate) fn learn(&self, status: &Status) -> Option<LeaderHint> {
        let text = status.message();
        let named = self.tracker.0.hint.captures(text)?.get(1);
        let hint = self.follow(named.map(|named| named.as_str()));
        Some(match self.is_stepwise || text.contains(DISCARDED) {
            true => LeaderHint::LostLead,
            false => hint,
        })
    }

    /// Sends calls to the leader that is `named`, or to the next endpoint, which may
    /// know it.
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

    /// What the caller is told instead of `status`, if that says who leads.
    ///
    /// `was_answered` is whether the caller has already received a message: then part of
    /// the call is done.
    #[must_use]
    pub fn status_for_caller(&self, status: &Status, was_answered: bool) -> Option<Status> {
        self.learn(status).map(|hint| match hint {
            LeaderHint::Known | LeaderHint::NoLeader if !was_answered => no_leader(),
            _ => lost_leader(),
        })
    }
}

impl Endpoints {
    /// Whether to log a leader that is none of the endpoints. Each call that is refused
    /// names it again.
    fn should_log(&self, place: &str) -> bool {
        let mut log = lock(&self.log);
        log.should_log(place, Instant::now())
    }
}

/// An endpoint that was asked and has not answered yet.
struct StallGuard<'a> {
    leader_call: &'a LeaderCall,
    /// Until when its answer is waited for; `None` once it has come.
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
        // A caller that leaves just before that has run out of time too: its clock began
        // earlier.
        let is_over = stall_deadline <= now + RECENT.min(time / 10);
        // Otherwise ferry itself stood still, and the answer may be there, unread.
        let was_awaited = stall_deadline.elapsed() < STANDSTILL;
        let second_half = waited.saturating_sub(time / 2);
        // A caller may have less time than any leader needs.
        if is_over
            && was_awaited
            && waited >= RECENT
            && picker.idle_for(at, self.leader_call.activity) >= second_half.max(RECENT)
        {
            picker.fail_over(at);
        }
    }
}

/// What a caller is told if no leader took its call. Nothing was done, so trying again
/// is safe.
pub(crate) fn no_leader() -> Status {
    Status::unavailable(
        "the upstream has no leader at the moment and did not take the call: try again",
    )
}

/// What a caller is told if a leader took its call and then lost the lead.
pub(crate) fn lost_leader() -> Status {
    Status::unknown("the upstream's leader changed during the call, which may have taken effect")
}

/// An endpoint in the form in which a leader's address is named. That is never a socket
/// file.
fn place(endpoint: &Endpoint) -> String {
    match endpoint {
        Endpoint::Url(uri) => uri.authority().map(ToString::to_string).unwrap_or_default(),
        Endpoint::Unix(_) => String::new(),
    }
}

#[cfg(test)]
mod tests;
