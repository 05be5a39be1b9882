//! What `ferry verify` has found out about one method.

use std::collections::BTreeSet;

use ferry_layers::batch::KindSettings;

use ferry_policy::compare::Difference;
use serde::Serialize;
use serde_json::json;

use crate::{
    decide::{
        advice::Advice,
        conclusion::{Conclusion, Question},
    },
    owner::refusal_answers::OpenField,
    report::diagnosis::Diagnosis,
    samples::sharing::why_apart,
    speed::{capacity::Capacity, cost::Cost},
    trials::{
        baseline::Baseline,
        compare::{Allowed, Answer, Comparison},
        flaw::Flaw,
    },
};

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
    /// The fields of which the owner has yet to say whether they report refusals.
    pub(crate) open_fields: Vec<OpenField>,
    /// Why `--write` does not enforce it.
    pub(crate) observed: Option<String>,
    /// What the user should know, although it changes no mode.
    pub(crate) warnings: Vec<String>,
    /// The fields that keep a call unbatched, since no sample has set them.
    #[serde(skip)]
    pub(crate) uncovered: Vec<String>,
    /// Its batch method, if the owner has yet to say whether that is atomic.
    #[serde(skip)]
    pub(crate) unconfirmed: Option<String>,
    /// See [`Conclusion::has_statuses`].
    #[serde(skip)]
    pub(crate) has_statuses: bool,
    /// See [`Conclusion::needs_independence`].
    #[serde(skip)]
    pub(crate) needs_independence: bool,
    /// See [`Conclusion::awaits_statuses`].
    #[serde(skip)]
    pub(crate) awaits_statuses: bool,
    /// Whether trials were made, and its samples were enough for them.
    #[serde(skip)]
    has_enough_samples: bool,
    /// See [`Conclusion::may_be_read`].
    #[serde(skip)]
    pub(crate) may_be_read: bool,
    /// See [`Conclusion::lacks_only_read_back`].
    #[serde(skip)]
    pub(crate) lacks_only_read_back: bool,
    /// Whether its trials have shown that an invalid call fails only itself.
    #[serde(skip)]
    pub(crate) isolates_errors: bool,
    /// See [`Conclusion::shares_call_errors`].
    #[serde(skip)]
    pub(crate) shares_call_errors: bool,
    /// See [`Conclusion::offers_promise`].
    #[serde(skip)]
    pub(crate) offers_promise: bool,
    /// See [`Conclusion::offers_sequential`].
    #[serde(skip)]
    pub(crate) offers_sequential: bool,
    /// See [`Conclusion::refutes_atomic`].
    #[serde(skip)]
    pub(crate) refutes_atomic: bool,
    /// The check that its legacy form has passed.
    #[serde(skip)]
    pub(crate) legacy: Option<&'static str>,
    #[serde(skip)]
    pub(crate) has_wrong_lift: bool,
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

impl Findings {
    pub(crate) fn new(method: &str, samples: usize, skipped: bool, allowed: Allowed) -> Self {
        Self {
            method: method.to_owned(),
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
        self.open_fields.clone_from(&conclusion.open_fields);
        self.unconfirmed = conclusion
            .needs_promise
            .then(|| baseline.rule.target[1..].to_owned());
        self.has_statuses = conclusion.has_statuses;
        self.awaits_statuses = conclusion.awaits_statuses;
        self.needs_independence = conclusion.needs_independence;
        self.has_enough_samples = !conclusion.needs_samples;
        self.may_be_read = conclusion.may_be_read;
        self.lacks_only_read_back = conclusion.lacks_only_read_back;
        self.shares_call_errors = conclusion.shares_call_errors;
        self.offers_promise = conclusion.offers_promise;
        self.offers_sequential = conclusion.offers_sequential;
        self.refutes_atomic = conclusion.refutes_atomic;
        self.isolates_errors = !baseline.is_read()
            && baseline.can_read_back()
            && !conclusion.shares_errors
            && !conclusion.needs_promise
            && conclusion.doubts.is_empty();
        self.is_timed &= !baseline.rule.plan.rules().merges_equal;
    }

    /// Calls that set an `unbatched` field do not merge. No trial had the `unset` ones.
    pub(crate) fn on_coverage(&mut self, unbatched: Vec<String>, mut unset: Vec<String>) {
        unset.retain(|field| !unbatched.contains(field));
        if !unset.is_empty() {
            self.warnings.push(format!("no sample set {}, which the batch method may drop; add a sample that does, or use unbatchable_if", unset.join(", ")));
        }
        self.uncovered = unbatched;
    }

    /// Keeps a `diagnosis` that explains the verdict, or that shows real clients to gain nothing.
    pub(crate) fn on_diagnosis(&mut self, diagnosis: Diagnosis) {
        if self.skipped || self.has_merged && self.succeeded > 0 && !diagnosis.is_recorded {
            return;
        }
        self.diagnosis = diagnosis;
        if let Some(reason) = self.diagnosis.reason()
            && self.observed.clone().or(self.vacuous()).as_ref() != Some(&reason)
        {
            self.warnings.push(reason);
        }
        if self.diagnosis.reason().is_none() {
            self.warnings.extend(self.diagnosis.unmerged.clone());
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
        self.has_wrong_lift
            || self.differences.iter().any(|it| it.fails)
            || self.trials.iter().any(|it| it.is_wrong)
    }

    pub(crate) fn has_failed_trial(&self) -> bool {
        self.differs()
            || !self.trials.is_empty()
            || self.advice.iter().any(|advice| advice.is_unsafe)
    }

    /// Whether anything differs, also metadata or the text of an error.
    pub(crate) const fn has_differences(&self) -> bool {
        !self.differences.is_empty()
    }

    /// The first way in which a sample or a trial got another answer through the proxy.
    pub(crate) fn obstacle(&self) -> Option<String> {
        let Some(found) = self.differences.iter().find(|it| it.fails) else {
            return self.trials.first().map(Flaw::reason);
        };
        let (line, field) = (found.line, &found.difference.field);
        Some(format!(
            "for line {line}, {field} differs from that of a single call"
        ))
    }

    /// Whether it was called, and only better samples can lead to a verdict.
    pub(crate) fn needs_samples(&self) -> bool {
        let shared_no_batch = self.observed.is_some() && self.observed == self.doubt();
        !self.skipped
            && (!self.has_enough_samples || shared_no_batch || self.diagnosis.reason().is_some())
    }

    /// Why its samples have shown nothing, if that is so.
    pub(crate) fn doubt(&self) -> Option<String> {
        let no_answer = self
            .lacks_shared_answer()
            .then(|| "no shared batch succeeded".into());
        self.vacuous().or(no_answer)
    }

    /// Why equal answers prove nothing, if that is so.
    pub(crate) fn vacuous(&self) -> Option<String> {
        if self.compared == 0 {
            return Some("its samples need the replies of others, which have not succeeded".into());
        }
        if self.succeeded == 0 {
            return Some(format!(
                "every single call failed, the last with {}",
                self.last_error
            ));
        }
        let reasons = Vec::from_iter(self.unbatched.iter().map(String::as_str)).join(", ");
        if !self.has_merged
            && let Some(why) = why_apart(&self.diagnosis.separators)
        {
            return Some(why);
        }
        (!self.has_merged).then(|| match reasons.is_empty() {
            true => "no calls shared a batch; add samples that can".into(),
            false => format!("no calls shared a batch; they were forwarded for: {reasons}"),
        })
    }

    pub(crate) fn fails(&self) -> bool {
        !self.skipped
            && (self.differs() || self.advice.iter().any(|it| it.fails) || self.vacuous().is_some())
    }
}
