//! Drops the drafted samples that the server refuses, if their method has a recording that
//! succeeds. `verification.rs` runs this before the other steps.

use std::collections::BTreeSet;

use anyhow::Result;
use ferry_draft::Effect;

use crate::{
    edit::draft::rule_of,
    samples::{Sample, Samples, relations, template::Needs},
    steps::session::Session,
    trials::answers::{failure_of, has_succeeded},
};

/// Returns the samples of `session` without the drafted samples (here, *drafts*) that the server
/// refuses. Returns `None` if there are none to drop.
///
/// Recordings are appended to the file, so a method's drafts are the unrecorded lines above its
/// first successful recording. If any of those drafts succeeds, the others are taken to be invalid
/// on purpose, and all are kept.
pub(crate) async fn without_refused_drafts(session: &Session<'_>) -> Result<Option<Samples>> {
    let samples = session.samples;
    let all = Vec::from_iter(samples.all());
    let recorded = BTreeSet::from_iter(
        all.iter()
            .filter(|sample| sample.is_recorded)
            .map(|sample| &sample.selector),
    );
    if recorded.is_empty() {
        return Ok(None);
    }
    let answers = session.passes(false).single().await?;
    let fails = |sample: &Sample| {
        !has_succeeded(&answers, sample) || failure_of(&answers, sample).is_some()
    };
    let failed_setups = |sample: &Sample| {
        let mut setups = relations::setups(sample, &all, &Needs::default());
        setups.retain(|setup| fails(setup));
        setups
    };
    let mut lines = BTreeSet::new();
    for selector in recorded {
        let usable = samples
            .of(selector)
            .filter(|sample| sample.is_recorded && !fails(sample));
        let Some(first) = usable.map(|sample| sample.line).min() else {
            continue;
        };
        let drafts = Vec::from_iter(
            samples
                .of(selector)
                .filter(|sample| sample.line < first && !sample.is_recorded),
        );
        if drafts
            .iter()
            .all(|draft| fails(draft) || !failed_setups(draft).is_empty())
        {
            lines.extend(drafts.iter().map(|draft| draft.line));
        }
    }
    if lines.is_empty() {
        return Ok(None);
    }
    // Also drop the failed setups of those drafts, unless their method has a rule, and any later
    // sample that depends on a failed setup which is dropped.
    for sample in &all {
        let setups = failed_setups(sample);
        if lines.contains(&sample.line) {
            let unlisted = setups
                .iter()
                .filter(|setup| rule_of(&session.original.policy, &setup.selector).is_none());
            lines.extend(unlisted.map(|setup| setup.line));
        } else if setups.iter().any(|setup| lines.contains(&setup.line)) {
            lines.insert(sample.line);
        }
    }
    let numbers = Vec::from_iter(lines.iter().map(ToString::to_string)).join(", ");
    session.host().say(format_args!(
        "Skipping the drafts on lines {numbers}: they fail, and recordings take their place."
    ));
    if all
        .iter()
        .any(|sample| sample.effect == Effect::Delete && lines.contains(&sample.line))
    {
        session.host().say(format_args!(
            "warning: a skipped draft deletes a record. To test that batches do not return deleted records, add a sample that reads one."
        ));
    }
    Ok(Some(samples.only(|sample| !lines.contains(&sample.line))))
}
