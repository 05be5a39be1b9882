//! Which of the two methods the server implements, the callers' own and the batch method, and for whom.

use std::{
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering::Relaxed},
    },
    time::Duration,
};

use ferry_layers::{clock::now, wire::key_hash};
use tonic::Status;

use super::{permitted::Permitted, presence::Presence, subject::Subject};
use crate::{
    breaker::{Admission, Breaker, Event, Evidence, Level, Scope, Trigger},
    gated::Gated,
};

/// What UNIMPLEMENTED from the batch method turns out to be.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Refusal {
    /// A probe has confirmed it, so the server lacks the method.
    Absent,
    /// A trial or a read got it on a connection where the method has not succeeded.
    Stub,
    /// Other writes got it on such a connection, and a probe has not confirmed it.
    Unexplained,
    /// Writes got it on a connection where the method has succeeded. An entry may be the cause, or a
    /// proxy may have picked another replica.
    WhereServed { is_trial: bool },
}

#[derive(Debug)]
pub(crate) struct Methods {
    subject: Arc<Subject>,
    breaker: Arc<Breaker>,
    presence: Gated<Presence>,
    permitted: Permitted,
    has_worked: AtomicBool,
    lacks_own: AtomicBool,
    own_has_worked: AtomicBool,
}

impl Methods {
    pub(super) fn new(subject: &Arc<Subject>, breaker: &Arc<Breaker>) -> Self {
        Self {
            subject: Arc::clone(subject),
            breaker: Arc::clone(breaker),
            presence: Gated::new(Presence::default(), Presence::is_shown),
            permitted: Permitted::default(),
            has_worked: false.into(),
            lacks_own: false.into(),
            own_has_worked: false.into(),
        }
    }

    /// Whether the batch method has succeeded, so that the failure of a batch of one is its caller's own.
    pub(crate) fn has_worked(&self) -> bool {
        self.has_worked.load(Relaxed)
    }

    pub(super) fn needs_trial(&self, scope: impl FnOnce() -> Scope) -> bool {
        !self.presence.is_clear()
            && self
                .presence
                .with(|presence, _| presence.needs_trial(scope()))
    }

    /// Returns `false` if another trial is in flight.
    pub(super) fn begin_trial(&self) -> bool {
        self.presence.with(Presence::begin_trial)
    }

    pub(crate) fn end_trial(&self) {
        self.presence.with(|presence, _| presence.end_trial());
    }

    pub(crate) fn on_batch_success(&self, is_trial: bool) {
        let is_first = !self.has_worked.swap(true, Relaxed);
        if !self.presence.is_clear() {
            self.presence
                .with(|presence, _| presence.on_success(is_trial || is_first));
        }
    }

    /// The batch method, which is not the callers' own, has served this `scope`.
    pub(crate) fn on_permitted(&self, scope: Scope) {
        if self.permitted.insert(scope.identity) {
            self.breaker.on(|| scope, &Event::Permitted);
        }
    }

    /// It has denied this `scope`. A client's role may list only the methods that the client calls.
    pub(crate) fn on_denied(&self, scope: Scope, status: &Status) {
        if !self.permitted.contains(scope.identity) {
            self.report(
                scope,
                Evidence::new(Trigger::Denied, "all its batches have failed"),
                status,
            );
        }
    }

    /// It has answered this `scope` with UNIMPLEMENTED, as this `status`.
    pub(crate) fn on_refusal(&self, scope: Scope, refusal: Refusal, status: &Status) {
        let doubt_writes = || {
            if !self.subject.plan.rules().read {
                self.presence.with(|presence, _| presence.doubt_all());
            }
        };
        let suspend =
            |trigger| self.report(scope, Evidence::new(trigger, "a batch failed"), status);
        match refusal {
            Refusal::Absent => {
                suspend(Trigger::Unimplemented);
                doubt_writes();
            }
            Refusal::Stub => {
                suspend(Trigger::Stub);
                doubt_writes();
            }
            _ if self.subject.bisects_unimplemented() => {}
            Refusal::Unexplained => doubt_writes(),
            Refusal::WhereServed { is_trial } => {
                match self.presence.with(|presence, _| presence.doubt(scope)) {
                    _ if !is_trial => {}
                    Level::Method => suspend(Trigger::Stub),
                    Level::Identity(_) | Level::Partition(_) => suspend(Trigger::PartialStub),
                }
            }
        }
    }

    fn report(&self, scope: Scope, evidence: Evidence, status: &Status) {
        let evidence = evidence.with_status(status).see("call");
        self.breaker
            .on(|| scope, &Event::failed(1, now(), evidence));
    }

    /// Remembers the text of an UNIMPLEMENTED that writes got from the batch method.
    pub(crate) fn remember_text(&self, status: &Status) {
        let text = key_hash([status.message().as_bytes()]);
        self.presence
            .with(|presence, now| presence.on_refusal(text, now));
    }

    /// Whether a call that got this `status` from its own method would fare no better with the batch method:
    /// the server lacks that, or it has lately said the same. Both might then apply the call.
    pub(crate) fn would_refuse_too(&self, scope: Scope, status: &Status) -> bool {
        let text = key_hash([status.message().as_bytes()]);
        self.breaker.admit(|| scope, Duration::ZERO) == Admission::Suspended(Trigger::Unimplemented)
            || self
                .presence
                .with(|presence, now| presence.has_refused_with(text, now))
    }

    /// Whether the server has said that it lacks the callers' own method, and not since the batch method.
    pub(crate) fn lacks_own(&self) -> bool {
        self.lacks_own.load(Relaxed)
    }

    pub(crate) fn set_lacks_own(&self, lacks: bool) {
        self.lacks_own.store(lacks, Relaxed);
    }

    /// Whether an UNIMPLEMENTED from the callers' own method may mean that the server has only the
    /// batch method. Once the former has worked, that status is about the call.
    pub(crate) fn may_lack_own(&self) -> bool {
        self.subject.plan.rules().own_path.is_some() && !self.own_has_worked.load(Relaxed)
    }

    pub(crate) fn on_own_success(&self) {
        self.own_has_worked.store(true, Relaxed);
        self.set_lacks_own(false);
    }
}
