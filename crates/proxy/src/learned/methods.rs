//! Which of the two methods the server implements, the callers' own and the batch method, and for whom.

use std::{
    sync::{
        Arc,
        atomic::{AtomicBool, AtomicU32, Ordering::Relaxed},
    },
    time::Duration,
};

use ferry_layers::clock::now;
use tonic::{Code, Status};

use super::{permitted::Permitted, presence::Presence, subject::Subject};
use crate::{
    breaker::{Admission, Breaker, Event, Evidence, Level, Scope, Trigger},
    gated::Gated,
};

/// After this many unconfirmed UNIMPLEMENTED from the callers' own method, which has never succeeded,
/// it is taken for a stub. A single one may be about its call.
const OWN_REFUSALS: u32 = 3;
/// The keys that help if the batch method is a stub, and if the callers' own is.
const IF_STUB: &str = "call (or set mode: off if the server lacks that method)";
const IF_OWN_STUB: &str = "lone_call (set it to batched if the server has only the batch method)";

/// What UNIMPLEMENTED from the batch method turns out to be.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Refusal {
    /// The batch had no effect, and the method has not succeeded on its connection.
    Absent,
    /// Writes got it on such a connection, and may have run. A stub or an entry may be the cause.
    Unconfirmed { is_trial: bool },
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
    own_refusals: AtomicU32,
    has_retried_own: AtomicBool,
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
            own_refusals: 0.into(),
            has_retried_own: false.into(),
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
            // No setting helps, and the other callers still merge.
            let what = "its credentials are invalid or do not cover the batch method, since all its batches have failed";
            self.report(
                scope,
                Evidence::new(Trigger::Denied, what).with_status(status),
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
        let evidence = |trigger| Evidence::new(trigger, "a batch failed").with_status(status);
        let suspend = |trigger| self.report(scope, evidence(trigger).see("call"));
        match refusal {
            Refusal::Absent => {
                suspend(Trigger::Unimplemented);
                doubt_writes();
            }
            _ if self.subject.bisects_unimplemented() => {}
            Refusal::Unconfirmed { is_trial } => {
                let evidence = evidence(Trigger::Stub).see(IF_STUB);
                if is_trial {
                    self.report(scope, evidence);
                } else {
                    self.warn(&evidence);
                }
                doubt_writes();
            }
            Refusal::WhereServed { is_trial } => {
                match self.presence.with(|presence, _| presence.doubt(scope)) {
                    _ if !is_trial => {}
                    Level::Method => suspend(Trigger::Unimplemented),
                    Level::Identity(_) | Level::Partition(_) => suspend(Trigger::PartialStub),
                }
            }
        }
    }

    fn report(&self, scope: Scope, evidence: Evidence) {
        self.breaker
            .on(|| scope, &Event::failed(1, now(), evidence));
    }

    fn warn(&self, evidence: &Evidence) {
        self.breaker
            .notices
            .warn(|with_data| Some(evidence.describe(with_data)));
    }

    /// Whether the server has said that it lacks the callers' own method, and not since the batch method.
    pub(crate) fn lacks_own(&self) -> bool {
        self.lacks_own.load(Relaxed) && self.subject.can_convert
    }

    pub(crate) fn set_lacks_own(&self, lacks: bool) {
        self.lacks_own.store(lacks, Relaxed);
    }

    /// Whether an UNIMPLEMENTED from the own method of calls of `scope` may mean that the server has
    /// only the batch method. Once the former has worked, that status is about the call.
    pub(crate) fn may_lack_own(&self, scope: impl FnOnce() -> Scope) -> bool {
        let lacks_batch_method = || {
            self.breaker.admit(scope, Duration::ZERO)
                == Admission::Suspended(Trigger::Unimplemented)
        };
        // If both methods keep refusing, probes would only double the requests.
        let is_worth_asking = self.has_worked() || self.own_refusals.load(Relaxed) < OWN_REFUSALS;
        self.subject.can_convert
            && self.is_own_untried()
            && is_worth_asking
            && !lacks_batch_method()
    }

    /// Whether batches go to another method than the callers' own, and that has never succeeded.
    pub(crate) fn is_own_untried(&self) -> bool {
        self.subject.plan.rules().own_path.is_some() && !self.own_has_worked.load(Relaxed)
    }

    /// Whether the server may still turn out to lack the callers' own method, and ferry could then convert their calls.
    pub(crate) fn may_need_conversion(&self) -> bool {
        self.subject.can_convert && self.is_own_untried()
    }

    /// A write got this UNIMPLEMENTED `status` from its own method, and may have run.
    pub(crate) fn on_own_refusal(&self, status: &Status) {
        if self.own_refusals.fetch_add(1, Relaxed) >= OWN_REFUSALS - 1 {
            self.set_lacks_own(true);
        }
        let evidence = Evidence::new(Trigger::Stub, "a call to its own method failed");
        self.warn(&evidence.with_status(status).see(IF_OWN_STUB));
    }

    /// A batch of one has failed with this `status`. If only a guess sent its call there, the next call tries
    /// its own method again, which may word that error differently. A stub fails that call, so this happens only
    /// once with a batch method that serves calls.
    pub(crate) fn on_lone_failure(&self, status: &Status) {
        let serves =
            self.has_worked() || matches!(status.code(), Code::NotFound | Code::AlreadyExists);
        if self.own_refusals.load(Relaxed) >= OWN_REFUSALS
            && status.code() != Code::Unimplemented
            && !self.has_retried_own.fetch_or(serves, Relaxed)
        {
            self.own_refusals.store(OWN_REFUSALS - 1, Relaxed);
            self.set_lacks_own(false);
        }
    }

    pub(crate) fn on_own_success(&self) {
        self.own_has_worked.store(true, Relaxed);
        self.set_lacks_own(false);
    }
}
