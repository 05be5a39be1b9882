//! Collects what `ferry verify` has found about one method, and derives its verdict. The passes,
//! the trials and the timing add to the `Findings`; the other modules of `report` read them.

use std::{collections::BTreeSet, fmt};

use ferry_base::printable::printable;
use ferry_layers::internal::KindSettings;

use ferry_policy::{Method, compare::Difference};
use serde::{Serialize, Serializer};
use serde_json::json;

use crate::{
    decide::{
        advice::{Advice, Topic},
        asks::Asks,
        conclusion::Conclusion,
        reason::{Question, Reason, Severity},
    },
    report::diagnosis::Diagnosis,
    speed::{capacity::Capacity, cost::Cost},
    trials::{
        baseline::Baseline,
        compare::{Allowed, Answer, Comparison},
        flaw::Flaw,
    },
};

const UNTESTED_PROMISE: &str = "no trial can refute on_error.atomic, since the reads need an id that a refused batch \
    does not return; if the service can find records by a field that callers send, add such a read";

/// The results for one method. They are also its item in the JSON report.
#[derive(Clone, Debug, Default, Serialize)]
pub(crate) struct Findings {
    pub(crate) method: String,
    samples: usize,
    /// Whether the method was not called, because it may write or because of `lacks_records`.
    pub(crate) skipped: bool,
    /// Whether the method was skipped because its samples need records from writes that may not be
    /// sent.
    #[serde(skip)]
    pub(crate) lacks_records: bool,
    /// The number of calls that were compared, summed over all orders.
    compared: usize,
    /// The number of compared calls that succeeded when sent directly.
    succeeded: usize,
    /// The most entries that one batch had in the passes.
    largest_batch: usize,
    /// The reasons that the proxy gave for sending calls unbatched.
    unbatched: BTreeSet<String>,
    /// The differences that the samples have shown in the passes through the proxy.
    pub(crate) differences: Vec<Found>,
    /// The differences that the trials have shown.
    pub(crate) trials: Vec<Flaw>,
    /// The fields that also differ between direct calls, and so are not compared.
    pub(crate) varies: BTreeSet<String>,
    #[serde(skip)]
    pub(crate) comparison: Comparison,
    pub(crate) advice: Vec<Advice>,
    /// The questions that no trial could answer.
    pub(crate) open: Vec<Question>,
    #[serde(flatten)]
    pub(crate) asks: Asks,
    /// Why `--write` does not enforce the method.
    pub(crate) observed: Option<Reason>,
    pub(crate) warnings: Vec<Warning>,
    /// The fields that keep a call unbatched, since no passed trial had them.
    #[serde(skip)]
    pub(crate) uncovered: Vec<String>,
    #[serde(skip)]
    batch_method: String,
    /// The result of the method's trials, or `None` if none ran.
    #[serde(skip)]
    pub(crate) conclusion: Option<Conclusion>,
    /// Whether `--write` needed a valid sample of the method, and had none.
    #[serde(skip)]
    pub(crate) has_no_valid_sample: bool,

    /// The checklist's line about the legacy form, if that form has passed its comparison.
    #[serde(skip)]
    pub(crate) legacy: Option<&'static str>,
    /// How the single form differs from the batch form, if a run without `--write` found a
    /// difference.
    #[serde(skip)]
    pub(crate) wrong_lift: Option<Reason>,
    /// The problems of the method's samples, if they are worth reporting.
    #[serde(skip)]
    pub(crate) diagnosis: Diagnosis,
    /// What an entry costs, if that could be measured.
    pub(crate) cost: Option<Cost>,
    pub(crate) capacity: Option<Capacity>,
    /// Whether to print "not timed" if `cost` and `capacity` are both missing. It is false under
    /// `--skip-timing`, and for a method that merges only equal calls.
    #[serde(skip)]
    pub(crate) is_timed: bool,
    /// Whether calls have shared a batch. `largest_batch` cannot show that, since one call may have
    /// many entries.
    #[serde(skip)]
    pub(crate) has_merged: bool,
    /// Whether a shared batch has succeeded, so that a batched answer was compared.
    shared_batch_succeeded: bool,
    #[serde(skip)]
    last_error: String,
}

/// A difference between a sample's direct answer and its answer through the proxy.
#[derive(Clone, Debug, Serialize)]
pub(crate) struct Found {
    /// The sample's line.
    pub(crate) line: usize,
    /// The first order of the samples in which the difference showed, counted from 1.
    pub(crate) order: u32,
    /// Whether the difference fails the verification. A minor one does so only in a strict pass.
    pub(crate) fails: bool,
    #[serde(flatten)]
    pub(crate) difference: Difference,
}

/// Something that the user should know, although it does not change the method's mode.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Warning {
    /// A reason that is reported, but does not stop an enforced rule from batching.
    Doubt(Reason),
    /// The conditions on these `fields` stay in the rule, since the trials did not pass without
    /// them.
    StayUnbatched {
        fields: Vec<String>,
        why: Reason,
    },
    Note(String),
}

impl Warning {
    pub(crate) const fn reason(&self) -> Option<&Reason> {
        match self {
            Self::Doubt(why) | Self::StayUnbatched { why, .. } => Some(why),
            Self::Note(_) => None,
        }
    }
}

impl fmt::Display for Warning {
    fn fmt(&self, to: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Doubt(reason) => to.write_str(&reason.with_step()),
            Self::StayUnbatched { fields, why } => write!(
                to,
                "calls that set {} stay unbatched: {}",
                fields.join(" or "),
                why.with_step()
            ),
            Self::Note(text) => to.write_str(text),
        }
    }
}

impl Serialize for Warning {
    fn serialize<S: Serializer>(&self, to: S) -> Result<S::Ok, S::Error> {
        to.collect_str(self)
    }
}

impl Findings {
    pub(crate) fn new(rule: &Method, samples: usize, skipped: bool, allowed: Allowed) -> Self {
        Self {
            method: rule.path[1..].to_owned(),
            batch_method: rule.target[1..].to_owned(),
            samples,
            skipped,
            comparison: Comparison::new(allowed),
            ..Self::default()
        }
    }

    /// Compares a sample's direct answer with its answer through the proxy, and records the
    /// differences. `place` has the sample's line, and the number of the order.
    pub(crate) fn compare(
        &mut self,
        place: (usize, u32),
        single: &Answer,
        batched: &Answer,
        strict: bool,
    ) {
        self.count(single, batched);
        self.varies
            .extend(self.comparison.varying().map(String::from));
        let differences = match batched.was_in_doubt() {
            true => vec![Difference {
                field: "reply".into(),
                single: json!("its own part"),
                batched: json!("in doubt, and sent again"),
            }],
            false => self.comparison.differences(single, batched),
        };
        for difference in differences {
            self.add(place, difference, strict);
        }
    }

    /// Adds the conclusion of the method's trials.
    pub(crate) fn on_trials(&mut self, baseline: &Baseline<'_>, conclusion: &Conclusion) {
        self.trials.extend(conclusion.flaws.iter().cloned());
        self.advice.extend(conclusion.advice.iter().cloned());
        self.open.extend(conclusion.open.iter().cloned());
        self.asks = conclusion.asks.clone();
        self.conclusion = Some(conclusion.clone());
        self.warnings
            .extend(conclusion.notes.iter().cloned().map(Warning::Note));
        if conclusion.is_atomicity_untested {
            self.warnings.push(Warning::Note(UNTESTED_PROMISE.into()));
        }

        self.is_timed &= !baseline.rule.plan.shape().merges_equal;
    }

    /// Records the `unbatched` fields, whose calls do not merge. Warns about the other `unset`
    /// fields, which no trial had.
    pub(crate) fn on_coverage(&mut self, unbatched: Vec<String>, mut unset: Vec<String>) {
        unset.retain(|field| !unbatched.contains(field));
        if !unset.is_empty() {
            self.warnings.push(Warning::Note(format!("no sample set {}, which the batch method may drop; add a sample that does, or use unbatchable_if", unset.join(", "))));
        }
        self.uncovered = unbatched;
    }

    /// Keeps `diagnosis` and adds its warnings, if it explains the verdict or is about recorded
    /// calls. In the latter case it may show that real clients would gain nothing.
    pub(crate) fn on_diagnosis(&mut self, diagnosis: Diagnosis) {
        if self.skipped || self.has_merged && self.succeeded > 0 && !diagnosis.is_recorded {
            return;
        }
        // After a failed trial, the proxy did not merge the method's calls at all. Do not blame the
        // samples for that.
        let has_failed = self
            .observed
            .as_ref()
            .is_some_and(|reason| reason.severity() == Severity::Failure);
        if has_failed && !diagnosis.is_recorded && diagnosis.refusal.is_none() {
            return;
        }
        self.diagnosis = diagnosis;
        if let Some(reason) = self.diagnosis.reason()
            && self
                .observed
                .clone()
                .or(self.vacuous())
                .is_none_or(|said| !said.subsumes(&reason))
        {
            self.warnings.push(Warning::Doubt(reason));
        }
        if self.diagnosis.reason().is_none() {
            self.warnings
                .extend(self.diagnosis.unmerged.clone().map(Warning::Note));
        }
    }

    /// Records the results of the timing, and adds advice where they differ from the policy's
    /// `written` settings.
    pub(crate) fn on_timed(
        &mut self,
        cost: Option<Cost>,
        capacity: Option<Capacity>,
        written: KindSettings,
    ) {
        if let Some(cost) = cost.as_ref().filter(|_| self.trials.is_empty()) {
            self.advice.extend(cost.advice(written.cheap_entries));
        }
        self.advice
            .extend(capacity.and_then(|capacity| capacity.advice(written.profile)));
        self.cost = cost;
        self.capacity = capacity;
    }

    fn count(&mut self, single: &Answer, batched: &Answer) {
        self.compared += 1;
        match single.status() {
            ("OK", _) => self.succeeded += 1,
            (code, message) => self.last_error = format!("{code} {}", printable(message)),
        }
        let items = batched.explained.split(", ");
        for item in items.filter_map(|item| item.split_once('=')) {
            match item {
                ("entries", entries) => {
                    self.largest_batch = self.largest_batch.max(entries.parse().unwrap_or(0));
                }
                ("reason", reason) => _ = self.unbatched.insert(reason.to_owned()),
                _ => {}
            }
        }
    }

    /// Notes that calls have shared a batch, and whether any such batch `has_succeeded`.
    pub(crate) const fn on_merged(&mut self, has_succeeded: bool) {
        self.has_merged = true;
        self.shared_batch_succeeded = has_succeeded;
    }

    /// Returns whether every shared batch failed, so that all answers came from unbatched calls.
    pub(crate) const fn lacks_shared_answer(&self) -> bool {
        self.has_merged && !self.shared_batch_succeeded
    }

    /// Adds a difference for the sample on `line`, unless an earlier order has shown one in the
    /// same field.
    fn add(&mut self, (line, order): (usize, u32), difference: Difference, strict: bool) {
        let is_it = |it: &Found| it.line == line && it.difference.field == difference.field;
        if !self.differences.iter().any(is_it) {
            self.differences.push(Found {
                line,
                order,
                fails: strict || !difference.is_minor(),
                difference,
            });
        }
    }

    /// Returns whether a sample has a failing difference in something other than its status.
    pub(crate) fn differs_in_reply(&self) -> bool {
        let mut found = self.differences.iter();
        self.all_failed().is_none()
            && found.any(|it| it.fails && !it.difference.field.starts_with("status"))
    }

    /// Returns whether the smallest trial that failed is a large batch.
    pub(crate) fn differs_by_size(&self) -> bool {
        let failed = self.trials.iter().filter(|flaw| flaw.is_failure());
        let smallest = failed.min_by_key(|flaw| flaw.calls);
        smallest.is_some_and(Flaw::is_of_large_batch)
    }

    /// Returns whether any batch of the method was sent in a trial.
    pub(crate) fn has_trials(&self) -> bool {
        self.conclusion
            .as_ref()
            .is_some_and(|conclusion| conclusion.has_trials)
    }

    pub(crate) fn differs(&self) -> bool {
        self.difference().is_some()
    }

    pub(crate) fn has_failed_trial(&self) -> bool {
        self.differs()
            || !self.trials.is_empty()
            || self.advice.iter().any(|advice| advice.is_unsafe)
    }

    /// Returns the batch method, if the owner has yet to say whether it is atomic.
    pub(crate) fn unconfirmed(&self) -> Option<&str> {
        self.asks.needs_atomicity().then_some(&self.batch_method)
    }

    /// Returns why the method was not called, or `None` if it was.
    pub(crate) const fn not_called(&self) -> Option<Reason> {
        if !self.skipped {
            None
        } else if self.lacks_records {
            Some(Reason::NeedsRecords)
        } else {
            Some(Reason::MayWrite)
        }
    }

    /// Returns the first failing difference of a sample, or else the first flaw of a trial.
    /// `--write` uses this as the reason to observe the method after the passes through the proxy.
    pub(crate) fn obstacle(&self) -> Option<Reason> {
        match self.differences.iter().find(|found| found.fails) {
            Some(found) => Some(found.reason()),
            None => self.trials.first().map(Reason::of_flaw),
        }
    }

    /// Returns why a caller would get a wrong answer, or `None` if no caller would.
    pub(crate) fn difference(&self) -> Option<Reason> {
        let of_sample = self.differences.iter().find(|found| found.fails);
        let of_trial = self.trials.iter().find(|flaw| flaw.is_wrong);
        self.wrong_lift
            .clone()
            .or(of_sample.map(Found::reason))
            .or(of_trial.map(Reason::of_flaw))
    }

    /// Returns whether the method was called, but needs better samples for a verdict.
    pub(crate) fn needs_samples(&self) -> bool {
        !self.skipped
            && (self
                .conclusion
                .as_ref()
                .is_none_or(Conclusion::needs_samples)
                || self.observed.as_ref().is_some_and(Reason::needs_samples)
                || self
                    .diagnosis
                    .reason()
                    .is_some_and(|reason| reason.needs_samples()))
    }

    /// Returns why the passes have shown nothing: a reason from `vacuous`, or that no shared batch
    /// succeeded.
    pub(crate) fn doubt(&self) -> Option<Reason> {
        self.vacuous()
            .or(self.lacks_shared_answer().then_some(Reason::NoSharedAnswer))
    }

    /// Returns the reason if every direct call failed. No trial has then run to find the rule's
    /// settings, so a difference says little about the server.
    pub(crate) fn all_failed(&self) -> Option<Reason> {
        (self.compared > 0 && self.succeeded == 0).then(|| Reason::AllCallsFailed {
            last_error: self.last_error.clone(),
        })
    }

    /// Returns why equal answers would prove nothing: no call was compared, none succeeded, or none
    /// merged.
    pub(crate) fn vacuous(&self) -> Option<Reason> {
        if self.compared == 0 {
            return Some(Reason::SamplesNeedOthers);
        }
        if let Some(reason) = self.all_failed() {
            return Some(reason);
        }
        if self.has_merged {
            return None;
        }
        let forwarded_for = self.unbatched.iter().cloned().collect();
        Some(
            self.diagnosis
                .apart()
                .unwrap_or(Reason::NotMerged { forwarded_for }),
        )
    }

    /// Returns why the rule fails as it is written, or `None` if it passes or was not called.
    pub(crate) fn failure(&self) -> Option<Reason> {
        if self.skipped {
            return None;
        }
        if let Some(reason) = self.all_failed() {
            return Some(reason);
        }
        if let Some(difference) = self.difference() {
            // Prefer the cause of a difference, or the settings that fix it, to the difference
            // itself.
            let failed_trial = self.conclusion.as_ref().and_then(Conclusion::failure);
            let cause = self
                .wrong_lift
                .clone()
                .or(failed_trial.cloned())
                .or(self.missing_settings());
            return Some(cause.unwrap_or(difference));
        }
        let urgent = self.advice.iter().find(|advice| advice.fails);
        self.vacuous()
            .or(urgent.map(|advice| self.reason_for(advice)))
    }

    /// Returns the reason that corresponds to the first required advice. Advice is required if some
    /// calls get another answer than a direct call until it is followed.
    pub(crate) fn missing_settings(&self) -> Option<Reason> {
        let required = self.advice.iter().find(|advice| advice.is_required);
        required.map(|advice| self.reason_for(advice))
    }

    /// Returns the reason for which the method fails until this `advice` is followed.
    pub(crate) fn reason_for(&self, advice: &Advice) -> Reason {
        match &advice.topic {
            Topic::Reason(reason) => reason.clone(),
            // Ask for the promise instead. By copying the advised settings, the owner would make it
            // without having been asked.
            Topic::Bisection if self.asks.needs_atomicity() => self.lacking_promise(),
            Topic::Bisection | Topic::Other => Reason::NeedsSettings {
                why: advice.why.clone(),
                lines: advice.lines.clone(),
            },
        }
    }

    pub(crate) const fn lacking_promise(&self) -> Reason {
        Reason::NeedsAtomic {
            has_statuses: self.asks.has_statuses,
        }
    }

    pub(crate) fn fails(&self) -> bool {
        self.failure().is_some()
    }
}

impl Found {
    pub(crate) fn reason(&self) -> Reason {
        Reason::SampleDiffers {
            line: self.line,
            field: self.difference.field.clone(),
        }
    }
}
