//! What `ferry verify` has found out about one method.

use std::{collections::BTreeSet, fmt};

use ferry_layers::batch::KindSettings;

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

/// The result for the samples of one method.
#[derive(Clone, Debug, Default, Serialize)]
pub(crate) struct Findings {
    pub(crate) method: String,
    samples: usize,
    /// Whether it may write, and was not called.
    pub(crate) skipped: bool,
    /// Whether that is because its samples need such a method.
    #[serde(skip)]
    pub(crate) lacks_records: bool,
    /// Calls that were compared, in all orders.
    compared: usize,
    /// Compared calls that succeeded when sent singly.
    succeeded: usize,
    /// The most entries of one batch.
    largest_batch: usize,
    /// Why calls were forwarded instead.
    unbatched: BTreeSet<String>,
    pub(crate) differences: Vec<Found>,
    /// The differences that the trials have shown.
    pub(crate) trials: Vec<Flaw>,
    /// The fields that differ between single calls too.
    pub(crate) varies: BTreeSet<String>,
    #[serde(skip)]
    pub(crate) comparison: Comparison,
    pub(crate) advice: Vec<Advice>,
    /// The questions that no trial could answer.
    pub(crate) open: Vec<Question>,
    #[serde(flatten)]
    pub(crate) asks: Asks,
    /// Why `--write` does not enforce it.
    pub(crate) observed: Option<Reason>,
    pub(crate) warnings: Vec<Warning>,
    /// The fields that keep a call unbatched, since no sample has set them.
    #[serde(skip)]
    pub(crate) uncovered: Vec<String>,
    #[serde(skip)]
    batch_method: String,
    /// Whether trials were made, and its samples were enough for them.
    #[serde(skip)]
    has_enough_samples: bool,
    /// Whether `--write` needed a valid sample of it, and had none.
    #[serde(skip)]
    pub(crate) has_no_valid_sample: bool,
    /// Whether its trials have shown that an invalid call fails only itself.
    #[serde(skip)]
    pub(crate) isolates_errors: bool,
    /// See [`Conclusion::shares_call_errors`].
    #[serde(skip)]
    pub(crate) shares_call_errors: bool,
    /// See [`Conclusion::is_order_promised`].
    #[serde(skip)]
    pub(crate) is_order_promised: bool,
    /// The failed trial that no advice cures.
    #[serde(skip)]
    failed_trial: Option<Reason>,
    /// The check that its legacy form has passed.
    #[serde(skip)]
    pub(crate) legacy: Option<&'static str>,
    /// How its two forms differ, if that was found without `--write`.
    #[serde(skip)]
    pub(crate) wrong_lift: Option<Reason>,
    /// What its samples lack.
    #[serde(skip)]
    pub(crate) diagnosis: Diagnosis,
    /// What an entry costs, if that could be measured.
    pub(crate) cost: Option<Cost>,
    pub(crate) capacity: Option<Capacity>,
    /// Whether those were tried.
    #[serde(skip)]
    pub(crate) is_timed: bool,
    /// Whether calls have shared a batch. One call may have many entries.
    #[serde(skip)]
    pub(crate) has_merged: bool,
    /// Whether such a batch has succeeded, so that a batched answer was compared.
    shared_batch_succeeded: bool,
    #[serde(skip)]
    last_error: String,
    #[serde(skip)]
    was_misrouted: bool,
}

#[derive(Clone, Debug, Serialize)]
pub(crate) struct Found {
    /// The sample's line.
    pub(crate) line: usize,
    /// The first order in which it showed, from 1.
    pub(crate) order: u32,
    /// Whether it makes the verification fail.
    pub(crate) fails: bool,
    #[serde(flatten)]
    pub(crate) difference: Difference,
}

/// What the user should know, although it changes no mode.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Warning {
    /// A reason that does not end the batching of an enforced rule.
    Doubt(Reason),
    /// The conditions on these `fields` stay, since the trials without them did not pass.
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

    /// Compares the two answers to the sample on a line, in an order.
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

    /// Adds what the trials have come to.
    pub(crate) fn on_trials(&mut self, baseline: &Baseline<'_>, conclusion: &Conclusion) {
        self.trials.extend(conclusion.flaws.iter().cloned());
        self.advice.extend(conclusion.advice.iter().cloned());
        self.open.extend(conclusion.open.iter().cloned());
        self.asks = conclusion.asks.clone();
        self.failed_trial = conclusion.failure().cloned();
        self.has_enough_samples = !conclusion.needs_samples();
        self.shares_call_errors = conclusion.shares_call_errors;
        self.is_order_promised = conclusion.is_order_promised;
        if conclusion.is_atomicity_untested {
            self.warnings.push(Warning::Note(UNTESTED_PROMISE.into()));
        }
        self.isolates_errors = !baseline.is_read()
            && baseline.can_read_back()
            && !conclusion.shares_errors
            && !conclusion.asks.needs_atomicity()
            && conclusion.doubts().next().is_none();
        self.is_timed &= !baseline.rule.plan.rules().merges_equal;
    }

    /// Calls that set an `unbatched` field do not merge. No trial had the `unset` ones.
    pub(crate) fn on_coverage(&mut self, unbatched: Vec<String>, mut unset: Vec<String>) {
        unset.retain(|field| !unbatched.contains(field));
        if !unset.is_empty() {
            self.warnings.push(Warning::Note(format!("no sample set {}, which the batch method may drop; add a sample that does, or use unbatchable_if", unset.join(", "))));
        }
        self.uncovered = unbatched;
    }

    /// Keeps a `diagnosis` that explains the verdict, or that shows real clients to gain nothing.
    pub(crate) fn on_diagnosis(&mut self, diagnosis: Diagnosis) {
        if self.skipped || self.has_merged && self.succeeded > 0 && !diagnosis.is_recorded {
            return;
        }
        // After a failed trial, its samples went through the proxy unmerged for that reason alone.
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
                .is_none_or(|said| !said.says(&reason))
        {
            self.warnings.push(Warning::Doubt(reason));
        }
        if self.diagnosis.reason().is_none() {
            self.warnings
                .extend(self.diagnosis.unmerged.clone().map(Warning::Note));
        }
    }

    /// The policy has the `written` settings.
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
        self.was_misrouted |= batched.status().1.contains("HTTP 404");
        match single.status() {
            ("OK", _) => self.succeeded += 1,
            (code, message) => self.last_error = format!("{code} {message}"),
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

    /// Notes that calls have shared a batch.
    pub(crate) const fn on_merged(&mut self, has_succeeded: bool) {
        self.has_merged = true;
        self.shared_batch_succeeded = has_succeeded;
    }

    /// Whether every shared batch failed, so that all answers came from single calls.
    pub(crate) const fn lacks_shared_answer(&self) -> bool {
        self.has_merged && !self.shared_batch_succeeded
    }

    /// Adds a difference of the sample on `line`, unless an earlier order has shown it.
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

    /// Whether a field of the replies differs, and not only a status.
    pub(crate) fn differs_in_reply(&self) -> bool {
        let mut found = self.differences.iter();
        found.any(|it| it.fails && !it.difference.field.starts_with("status"))
    }

    /// Whether the smallest trial that differs is a large batch.
    pub(crate) fn differs_by_size(&self) -> bool {
        let smallest = self.trials.iter().min_by_key(|flaw| flaw.calls);
        smallest.is_some_and(Flaw::is_of_large_batch)
    }

    /// Whether a call got the answer of a proxy that does not know the host.
    pub(crate) const fn was_misrouted(&self) -> bool {
        self.was_misrouted
    }

    pub(crate) fn differs(&self) -> bool {
        self.difference().is_some()
    }

    pub(crate) fn has_failed_trial(&self) -> bool {
        self.differs()
            || !self.trials.is_empty()
            || self.advice.iter().any(|advice| advice.is_unsafe)
    }

    /// Its batch method, if the owner has yet to say whether that is atomic.
    pub(crate) fn unconfirmed(&self) -> Option<&str> {
        self.asks.needs_atomicity().then_some(&self.batch_method)
    }

    /// Why it was not called, if that is so.
    pub(crate) const fn not_called(&self) -> Option<Reason> {
        if !self.skipped {
            None
        } else if self.lacks_records {
            Some(Reason::NeedsRecords)
        } else {
            Some(Reason::MayWrite)
        }
    }

    /// The first way in which a sample or a trial got another answer through the proxy.
    pub(crate) fn obstacle(&self) -> Option<Reason> {
        match self.differences.iter().find(|found| found.fails) {
            Some(found) => Some(found.reason()),
            None => self.trials.first().map(Reason::of_flaw),
        }
    }

    /// Why a caller would get a wrong answer, if one would.
    pub(crate) fn difference(&self) -> Option<Reason> {
        let of_sample = self.differences.iter().find(|found| found.fails);
        let of_trial = self.trials.iter().find(|flaw| flaw.is_wrong);
        self.wrong_lift
            .clone()
            .or(of_sample.map(Found::reason))
            .or(of_trial.map(Reason::of_flaw))
    }

    /// Whether it was called, and only better samples can lead to a verdict.
    pub(crate) fn needs_samples(&self) -> bool {
        !self.skipped
            && (!self.has_enough_samples
                || self.observed.as_ref().is_some_and(Reason::needs_samples)
                || self
                    .diagnosis
                    .reason()
                    .is_some_and(|reason| reason.needs_samples()))
    }

    /// Why its samples have shown nothing, if that is so.
    pub(crate) fn doubt(&self) -> Option<Reason> {
        self.vacuous()
            .or(self.lacks_shared_answer().then_some(Reason::NoSharedAnswer))
    }

    /// Why equal answers prove nothing, if that is so.
    pub(crate) fn vacuous(&self) -> Option<Reason> {
        if self.compared == 0 {
            return Some(Reason::SamplesNeedOthers);
        }
        if self.succeeded == 0 {
            return Some(Reason::AllCallsFailed {
                last_error: self.last_error.clone(),
            });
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

    /// Why the rule fails as it is written, if it does.
    pub(crate) fn failure(&self) -> Option<Reason> {
        if self.skipped {
            return None;
        }
        if let Some(difference) = self.difference() {
            // The settings that cure a difference are more use than the difference itself.
            let cause = self
                .wrong_lift
                .clone()
                .or(self.failed_trial.clone())
                .or(self.missing_settings());
            return Some(cause.unwrap_or(difference));
        }
        let urgent = self.advice.iter().find(|advice| advice.fails);
        self.vacuous()
            .or(urgent.map(|advice| self.reason_for(advice)))
    }

    /// The first advice without which some calls get another answer than directly.
    pub(crate) fn missing_settings(&self) -> Option<Reason> {
        let required = self.advice.iter().find(|advice| advice.is_required);
        required.map(|advice| self.reason_for(advice))
    }

    /// The reason for which the method fails while it lacks this `advice`.
    pub(crate) fn reason_for(&self, advice: &Advice) -> Reason {
        match &advice.topic {
            Topic::Reason(reason) => reason.clone(),
            // Writing those settings would make a promise that the owner was never asked for.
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
            bisects: false,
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
