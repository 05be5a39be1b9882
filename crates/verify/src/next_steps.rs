//! What the user has to do after a verification, with commands to paste.

use std::collections::BTreeSet;

use ferry_policy::{Mode, Policy};

use crate::{
    edit::draft::rule_of,
    options::{Commands, Options},
    promises::atomic_question,
    report::Findings,
    samples::{Samples, sharing::Separator},
};

/// The last lines of a report. `policy` is as the file now has it.
pub(crate) fn next_steps(
    options: &Options,
    findings: &[Findings],
    samples: &Samples,
    policy: &Policy,
    is_ok: bool,
) -> Vec<String> {
    let Commands {
        again,
        record,
        proxy,
    } = &options.commands;
    let name = |selector: &str| short_name(policy, selector).to_owned();
    let mut lines = Vec::new();
    let mut next = None;

    let refused = Vec::from_iter(
        findings
            .iter()
            .filter(|found| found.diagnosis.refusal.is_some()),
    );
    let withheld = refused
        .iter()
        .flat_map(|found| samples.of(&found.method))
        .flat_map(|sample| sample.withheld.keys());
    let lacking =
        BTreeSet::from_iter(withheld.filter(|header| !options.headers.contains_key(*header)));
    if !lacking.is_empty() {
        lines.push("The recorded calls had headers that were not stored.".to_owned());
        next = Some(lacking.iter().fold(again.clone(), |line, header| {
            format!("{line} -H '{header}: VALUE'")
        }));
    } else if !refused.is_empty() {
        let methods = Vec::from_iter(refused.iter().map(|found| name(&found.method))).join(", ");
        lines.push(format!(
            "To test {methods}, edit the samples, or take some from a client with: {record}"
        ));
    }
    if findings.iter().any(|found| found.skipped) && !samples.all().any(|sample| sample.is_recorded)
    {
        next.get_or_insert(format!("{again} --allow-writes"));
    }
    for found in findings
        .iter()
        .filter(|found| found.is_unreadable && found.observed.is_some())
    {
        lines.push(format!(
            "If nothing can read back what {} writes, set `mode: enforce` in its rule yourself.",
            name(&found.method)
        ));
        lines.push("  Its answers were compared, but not what it stores. Calls in one batch then share errors.".into());
    }
    let before_questions = lines.len();
    for found in findings {
        if let Some(field) = found
            .diagnosis
            .separators
            .iter()
            .find_map(Separator::call_id)
        {
            let method = name(&found.method);
            lines.push(format!("Does the {field} of {method} only name a call, so that a batch can have one for all?"));
            lines.push(format!("  If so: {again} --call-id {method}={field}"));
        }
    }
    for method in BTreeSet::from_iter(
        findings
            .iter()
            .filter_map(|found| found.unconfirmed.as_deref()),
    ) {
        lines.push(atomic_question(&name(method)));
        lines.push(format!("  If so: {again} --atomic {}", name(method)));
    }
    let has_question = lines.len() > before_questions;
    let is_enforced = |found: &Findings| {
        rule_of(policy, &found.method).is_some_and(|rule| rule.mode == Mode::Enforce)
    };
    let needs_write = !options.write
        && findings.iter().any(|found| {
            !found.skipped
                && found.diagnosis.reason().is_none()
                && (!is_enforced(found) || found.has_failed_trial())
        });
    let usual = if has_question {
        None
    } else if needs_write {
        Some(again)
    } else if findings.iter().any(is_enforced) && (is_ok || options.write)
        || findings.is_empty() && is_ok
    {
        Some(proxy)
    } else if findings
        .iter()
        .any(|found| found.diagnosis.reason().is_some())
        || findings.is_empty()
    {
        Some(record)
    } else {
        Some(again)
    };
    lines.extend(
        next.as_ref()
            .or(usual)
            .map(|command| format!("Next: {command}")),
    );
    lines
}

/// `selector` without its service, unless that would fit another method of `policy` too.
pub(crate) fn short_name<'a>(policy: &Policy, selector: &'a str) -> &'a str {
    let name = selector.rsplit('/').next().unwrap_or(selector);
    let mut paths = policy
        .methods
        .iter()
        .flat_map(|rule| [&rule.path, &rule.target]);
    let is_ambiguous =
        paths.any(|path| path[1..] != *selector && path.rsplit('/').next() == Some(name));
    if is_ambiguous { selector } else { name }
}
