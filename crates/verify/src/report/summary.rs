//! Sums up what a verification leaves unchecked or unresolved, across all methods. The summary
//! follows the methods' sections in the report, and `exit` derives failures from it.

use std::{
    collections::{BTreeMap, BTreeSet},
    fmt,
};

use ferry_policy::{Mode, Policy};
use serde::Serialize;

use crate::{
    decide::reason::Reason,
    edit::draft::{Draft, rule_of},
    report::findings::Findings,
    report::questions::BLIND_SPOT,
    samples::Samples,
};

#[derive(Debug, Serialize)]
pub(crate) struct Summary {
    /// The enforced methods that had no samples, or were not called.
    pub(super) unverified: Vec<String>,
    /// The stopped rules that were or are enforced, each with its explanation and remedy.
    pub(super) stopped: BTreeMap<String, String>,
    /// The enforced rules that have gaps, and so keep the policy from loading.
    pub(super) incomplete: BTreeMap<String, Reason>,
    open: Vec<Open>,
    /// The methods that are not left observed, and whose required advice has not been followed.
    unadvised: Vec<String>,
    /// The lines of the samples that are marked `todo`.
    unfinished: Vec<usize>,
    /// For each method, the fields that keep a call unbatched since no passed trial had them.
    uncovered: BTreeMap<String, Vec<String>>,
    /// The batch methods for which the owner has yet to say whether they are atomic.
    unconfirmed: BTreeSet<String>,
    #[serde(skip)]
    has_one_service: bool,
    /// Whether an enforced write has merged calls, and its batch reply has any field. That reply
    /// could then hold a refusal that no trial can notice.
    #[serde(skip)]
    has_blind_spot: bool,
}

#[derive(Debug, Serialize)]
struct Open {
    method: String,
    question: String,
}

impl Summary {
    /// Creates the summary. `draft` is the `original` with the edits of `--write`.
    pub(crate) fn of(
        findings: &[Findings],
        original: &Policy,
        draft: &Draft<'_>,
        samples: &Samples,
    ) -> Self {
        let policy = &*draft.policy;
        let rules = original.enforced_rules().chain(policy.enforced_rules());
        let stopped = rules
            .filter_map(|(path, _)| Some((path[1..].to_owned(), policy.stop(path)?.to_string())));
        let enforced = policy.methods.iter().filter(|it| it.mode == Mode::Enforce);
        let mut stopped = BTreeMap::from_iter(stopped);
        let mut incomplete = BTreeMap::new();
        for selector in enforced.clone().map(|rule| &rule.path[1..]) {
            if let Some(reason) = Reason::of_gaps(draft.gaps(selector)) {
                incomplete.insert(selector.to_owned(), reason);
            }
            let fields = draft.unaccepted_fields(selector).join(", ");
            if !fields.is_empty() {
                stopped.entry(selector.to_owned()).or_insert_with(|| {
                    format!("a batch cannot supply {fields} of the caller's reply, and reply.lacks does not accept that")
                });
            }
        }
        let mut unverified = Vec::from_iter(enforced.map(|it| it.path[1..].to_owned()));
        unverified.retain(|own| !findings.iter().any(|it| it.method == *own && !it.skipped));
        let open = findings.iter().flat_map(|found| {
            found.open.iter().map(|question| Open {
                method: found.method.clone(),
                question: question.with_step(),
            })
        });
        let unadvised = findings.iter().filter(|found| {
            found.observed.is_none() && found.advice.iter().any(|advice| advice.is_required)
        });
        let services = Vec::from_iter(policy.methods.iter().map(|it| it.path.split('/').nth(1)));
        Self {
            unverified,
            stopped,
            incomplete,
            open: open.collect(),
            unadvised: unadvised.map(|found| found.method.clone()).collect(),
            unfinished: samples.unfinished.clone(),
            uncovered: findings
                .iter()
                .filter(|found| !found.uncovered.is_empty())
                .map(|found| (found.method.clone(), found.uncovered.clone()))
                .collect(),
            unconfirmed: findings
                .iter()
                .filter_map(|found| found.unconfirmed().map(String::from))
                .collect(),
            has_blind_spot: findings.iter().any(|found| {
                let write = rule_of(policy, &found.method).filter(|rule| !rule.plan.shape().read);
                found.has_merged
                    && write.is_some_and(|rule| {
                        rule.mode == Mode::Enforce && !policy.reply_fields(&rule.path).is_empty()
                    })
            }),
            has_one_service: services.iter().all(|service| *service == services[0]),
        }
    }

    fn name<'a>(&self, selector: &'a str) -> &'a str {
        match selector.split_once('/') {
            Some((_, method)) if self.has_one_service => method,
            _ => selector,
        }
    }

    fn names(&self, selectors: &[String]) -> String {
        Vec::from_iter(selectors.iter().map(|it| self.name(it))).join(", ")
    }
}

impl fmt::Display for Summary {
    fn fmt(&self, to: &mut fmt::Formatter<'_>) -> fmt::Result {
        for (method, why) in &self.stopped {
            writeln!(to, "{} does not merge: {why}", self.name(method))?;
        }

        for (method, reason) in &self.incomplete {
            let name = self.name(method);
            writeln!(
                to,
                "ferry does not start with this policy, since {name} is enforced and {}",
                reason.with_step()
            )?;
        }

        if self.has_blind_spot {
            writeln!(
                to,
                "No trial can notice {BLIND_SPOT}. If a batch method refuses entries in such a way, set `mode: off` for its writes."
            )?;
        }

        if !self.unverified.is_empty() {
            let methods = self.names(&self.unverified);
            writeln!(to, "Enforced, but no samples were sent: {methods}")?;
        }

        if !self.unfinished.is_empty() {
            let lines = Vec::from_iter(self.unfinished.iter().map(ToString::to_string));
            writeln!(
                to,
                "Left out, since they are marked todo: lines {}",
                lines.join(", ")
            )?;
        }

        Ok(())
    }
}
