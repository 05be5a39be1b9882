//! Holds everything that ferry has learned about one method, or about one model of a method. The
//! pipeline reports most events directly to the fields of [`Knowledge`].

use std::sync::{Arc, atomic::AtomicBool};

use ferry_layers::internal::now;
use ferry_wire::Doubt;

use super::{
    absences::Absences, audits::AuditSchedule, conflicts::Conflicts, guesses::GuessState,
    methods::Methods, resends::Resends, rows::ModelRows, subject::Subject,
};
use crate::breaker::{Breaker, Event, Evidence, Notices, Scope, Trigger};

/// A reply is not reported to the breaker if fewer than 1/4 of its reads are in doubt. Those reads
/// are resent, and merging still saves calls.
const FEW_IN_DOUBT: usize = 4;

#[derive(Debug)]
pub(crate) struct Knowledge {
    pub(crate) subject: Arc<Subject>,
    pub(crate) breaker: Arc<Breaker>,
    pub(crate) methods: Methods,
    pub(crate) rows: Option<ModelRows>,
    pub(crate) absences: Absences,
    pub(crate) resends: Resends,
    pub(crate) conflicts: Conflicts,
    pub(crate) audits: AuditSchedule,
    /// Whether a gzip-compressed request has succeeded, and none has been refused since.
    pub(crate) takes_gzip: AtomicBool,
}

impl Knowledge {
    pub(super) fn new(subject: Arc<Subject>, model: Option<&str>) -> Self {
        let breaker = Arc::new(Breaker::new(Notices::new(&subject.path, model)));
        Self {
            methods: Methods::new(&subject, &breaker),
            rows: ModelRows::new(&subject, &breaker, model),
            absences: Absences::new(&subject),
            resends: Resends::new(&subject),
            conflicts: Conflicts::new(),
            audits: AuditSchedule::new(subject.audited.is_some()),
            takes_gzip: false.into(),
            breaker,
            subject,
        }
    }

    /// Returns how far the rows of the model have been tested. Other methods need no test.
    pub(super) fn standing(&self) -> GuessState {
        self.rows
            .as_ref()
            .map_or(GuessState::PROVEN, ModelRows::standing)
    }

    /// Handles a reply that is in `doubt` for `concerned` of its batch's `calls`.
    pub(crate) fn on_doubt(&self, scope: Scope, doubt: &Doubt, concerned: usize, calls: usize) {
        let evidence = |trigger| Evidence::new(trigger, doubt.to_string()).see(doubt.key());
        let report = |trigger| {
            let event = Event::failed(concerned.max(1), now(), evidence(trigger));
            self.breaker.on(|| scope, &event);
        };
        let is_read = self.subject.plan.shape().read;
        match doubt {
            // Unlike a read, a write cannot be resent, so every batch would fail its calls.
            Doubt::UnknownField(_) if !is_read => report(Trigger::LostField),
            // Without parts, no caller can be told apart from the one whose entry failed.
            Doubt::Tally { .. } if !is_read && self.subject.plan.reply().split.is_none() => {
                report(Trigger::LostField)
            }
            _ if is_read && concerned * FEW_IN_DOUBT < calls => {}
            _ => {
                report(Trigger::Doubt);
                if !is_read && concerned > 1 {
                    report(Trigger::WritesInDoubt);
                }
            }
        }
    }

    /// Ends all suspensions, and forgets the conflicts. Test results are kept.
    pub(super) fn resume(&self) {
        self.breaker.resume();
        self.conflicts.forget_all();
    }

    /// Returns whether nothing has been learned that would be lost by evicting this model.
    pub(super) fn is_empty(&self) -> bool {
        !self.breaker.has_evidence()
            && self.conflicts.is_empty()
            && self.rows.as_ref().is_none_or(ModelRows::is_untested)
    }

    /// Returns whether at least some calls may merge.
    pub(super) fn may_merge(&self) -> bool {
        !self.breaker.suspends_all() && self.standing().max_entries.is_some()
    }

    /// Returns why some or all calls may not merge now, followed by any advice on the policy.
    /// Returns `None` if there is neither.
    pub(super) fn why_not_merging(&self, may_see_data: bool) -> Option<String> {
        let unproven = || self.standing().describe(&self.breaker.notices.prefix);
        let mut reasons = Vec::from_iter(self.breaker.describe(may_see_data).or_else(unproven));
        reasons.extend(self.absences.advice().map(str::to_owned));
        reasons.extend(self.resends.advice().map(str::to_owned));
        (!reasons.is_empty()).then(|| reasons.join("; "))
    }
}
