//! The circuit breaker of one method or model. It suspends merging when the upstream's answers speak
//! against it. The windows ask it to admit a batch, and the pipeline reports events to it.
//!
//! `terms.rs` says what each cause leads to, and `backoff.rs` carries that out.

mod backlog;
mod backoff;
mod codes;
mod event;
mod evidence;
mod ledger;
mod notices;
mod suspension;
mod terms;

use std::time::Duration;

use self::ledger::Ledger;
pub(crate) use self::{
    backlog::Backlog,
    codes::Codes,
    event::{Admission, Answer, Event, Harm},
    evidence::{Evidence, Level, Scope},
    notices::Notices,
    terms::Trigger,
};
use crate::gated::Gated;

/// A scope costs two hashes, so its methods ask for one only while they have evidence.
#[derive(Debug)]
pub(crate) struct Breaker {
    ledger: Gated<Ledger>,
    pub(crate) notices: Notices,
}

impl Breaker {
    pub(crate) fn new(notices: Notices) -> Self {
        Self {
            ledger: Gated::new(Ledger::default(), Ledger::is_empty),
            notices,
        }
    }

    /// Whether calls of this `scope` may share a batch, if the first of them has `waited`.
    pub(crate) fn admit(&self, scope: impl FnOnce() -> Scope, waited: Duration) -> Admission {
        if self.ledger.is_clear() {
            return Admission::Free;
        }
        let scope = scope();
        self.ledger
            .with(|ledger, now| ledger.admit(now, scope, waited))
    }

    /// Books an `event` of this `scope`, and logs a suspension that it begins.
    pub(crate) fn on(&self, scope: impl FnOnce() -> Scope, event: &Event) {
        if self.ledger.is_clear() && !matches!(event, Event::Harm(_)) {
            return;
        }
        let scope = scope();
        let suspended = self.ledger.with(|ledger, now| ledger.on(now, scope, event));
        let Event::Harm(Harm { evidence, .. }) = event else {
            return;
        };
        if let Some(level) = suspended {
            tracing::debug!(
                method = self.notices.method,
                scope = level.name(),
                cause = evidence.trigger.label(),
                reason = evidence.describe(false),
                "suspended merging"
            );
            self.notices.warn(|with_data| self.describe(with_data));
        } else if matches!(evidence.trigger, Trigger::Doubt | Trigger::Conflict)
            && !matches!(
                self.admit(|| scope, Duration::ZERO),
                Admission::Suspended(_) | Admission::Waived(_)
            )
        {
            self.notices
                .warn(|with_data| Some(evidence.describe(with_data)));
        }
    }

    /// Ends all suspensions.
    pub(crate) fn resume(&self) {
        self.ledger.with(|ledger, _| *ledger = Ledger::default());
        self.notices.forget();
    }

    pub(crate) fn has_evidence(&self) -> bool {
        self.ledger.with(Ledger::sweep);
        !self.ledger.is_clear()
    }

    pub(crate) fn suspends_all(&self) -> bool {
        self.ledger
            .with(|ledger, now| matches!(ledger.widest(now), Some((Level::Method, _))))
    }

    /// The cause of its widest suspension.
    pub(crate) fn cause(&self) -> Option<Trigger> {
        self.ledger
            .with(|ledger, now| Some(ledger.widest(now)?.1.evidence.trigger))
    }

    /// Its widest suspension in words, with the upstream's own if the reader `may_see_data`.
    pub(crate) fn describe(&self, may_see_data: bool) -> Option<String> {
        self.ledger.with(|ledger, now| {
            let (level, suspension) = ledger.widest(now)?;
            let whose = match level {
                Level::Method => "",
                Level::Identity(_) => " for one identity",
                Level::Partition(_) => " for one partition",
            };
            let end = match suspension.until {
                Some(_) => "for a while",
                None => "until ferry gets SIGHUP or POST /reload",
            };
            let evidence = suspension.evidence.describe(may_see_data);
            let prefix = &self.notices.prefix;
            Some(format!(
                "{prefix}merging is suspended{whose} {end}: {evidence}"
            ))
        })
    }
}
