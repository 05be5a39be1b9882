//! Decides which reasons fail a verification, and under which flag. `verification.rs` reports a
//! failure, and so exit code 1, if there is any such reason or if nothing was tested.

use std::fmt;

use serde::Serialize;

use super::{
    findings::{Findings, Found},
    summary::Summary,
    verified::Verified,
};
use crate::{decide::reason::Reason, options::Options};

/// When a reason fails the verification: always, or only under `--strict` or `--complete`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "lowercase")]
pub(crate) enum Level {
    Always,
    Strict,
    Complete,
}

#[derive(Debug, Serialize)]
pub(crate) struct Failure {
    pub(crate) method: String,
    pub(crate) reason: Reason,
    pub(crate) level: Level,
}

impl fmt::Display for Failure {
    fn fmt(&self, to: &mut fmt::Formatter<'_>) -> fmt::Result {
        let what = match self.level {
            Level::Always => "fails",
            Level::Strict => "fails --strict",
            Level::Complete => "fails --complete",
        };
        writeln!(to, "{} {what}: {}", self.method, self.reason)?;
        match self.reason.step().text() {
            Some(step) => writeln!(to, "  to fix: {step}"),
            None => Ok(()),
        }
    }
}

/// Returns whether the run has called or timed any method. If not, it fails although no method has
/// a reason.
pub(crate) fn has_tested(verified: &Verified<'_>) -> bool {
    verified.findings.iter().any(|found| !found.skipped)
        || verified
            .limited
            .iter()
            .any(|timing| timing.capacity.is_some())
}

/// Returns the reasons for which a run with these `options` fails, without duplicates.
pub(crate) fn failures(
    verified: &Verified<'_>,
    summary: &Summary,
    options: &Options,
) -> Vec<Failure> {
    let mut failures: Vec<Failure> = Vec::new();
    let mut add = |method: &str, level: Level, reasons: Vec<Reason>| {
        let applies = match level {
            Level::Always => true,
            Level::Strict => options.strict,
            Level::Complete => options.complete,
        };
        for reason in reasons {
            if applies
                && !failures
                    .iter()
                    .any(|known| known.method == method && known.reason == reason)
            {
                failures.push(Failure {
                    method: method.to_owned(),
                    reason,
                    level,
                });
            }
        }
    };
    for found in &verified.findings {
        let is_read = verified.draft.rule(&found.method).plan.shape().read;
        add(
            &found.method,
            Level::Always,
            Vec::from_iter(always(found, options)),
        );
        add(
            &found.method,
            Level::Strict,
            strict(found, options, is_read),
        );
        add(&found.method, Level::Complete, complete(found));
    }
    for (method, reason) in &verified.unwritten {
        add(method, Level::Always, vec![reason.clone()]);
    }
    for (method, reason) in &summary.incomplete {
        add(method, Level::Always, vec![reason.clone()]);
    }
    for (method, why) in &summary.stopped {
        for level in [Level::Strict, Level::Complete] {
            add(method, level, vec![Reason::Stopped(why.clone())]);
        }
    }
    for method in &summary.unverified {
        let found = verified
            .findings
            .iter()
            .find(|found| found.method == *method);
        let reason = found
            .and_then(Findings::not_called)
            .unwrap_or(Reason::Untested);
        add(method, Level::Complete, vec![reason]);
    }
    failures
}

fn always(found: &Findings, options: &Options) -> Option<Reason> {
    if !options.write {
        return found.failure();
    }
    // `--write` leaves a failing method observed, which is a valid result. So a run with `--write`
    // fails here only for a method without a valid sample.
    found.has_no_valid_sample.then(|| {
        found
            .diagnosis
            .reason()
            .unwrap_or(Reason::SamplesNeedOthers)
    })
}

fn strict(found: &Findings, options: &Options, is_read: bool) -> Vec<Reason> {
    let mut reasons = Vec::new();
    if !options.write && found.lacks_shared_answer() {
        reasons.push(Reason::NoSharedAnswer);
    }
    if found.observed.is_none() {
        if options.write {
            reasons.extend(found.differences.first().map(Found::reason));
        }
        let advice = found.advice.iter().filter(|advice| advice.is_unsafe);
        reasons.extend(advice.map(|advice| found.reason_for(advice)));
    }
    let open = found
        .open
        .iter()
        .filter(|question| question.is_about_safety && !is_read);
    reasons.extend(open.map(|question| question.reason.clone()));
    reasons
}

fn complete(found: &Findings) -> Vec<Reason> {
    let mut reasons = Vec::from_iter(found.open.iter().map(|question| question.reason.clone()));
    if found.observed.is_none() {
        let advice = found.advice.iter().filter(|advice| advice.is_required);
        reasons.extend(advice.map(|advice| found.reason_for(advice)));
    } else if found.asks.needs_atomicity() {
        reasons.push(found.lacking_promise());
    }
    reasons
}
