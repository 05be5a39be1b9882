//! Reads and writes `reply.lacks`: the fields of a caller's reply that a batch need not supply.

use anyhow::Result;
use ferry_policy::{Method, Policy, Unaccounted};

use crate::{
    edit::{draft::Draft, policy_file::Setting},
    steps::tried::Tried,
};

/// The accepted fields that are not compared. ferry accepts the others by their names, which a trial may refute.
pub(crate) fn accepted_by_owner(policy: &Policy, rule: &Method) -> Vec<String> {
    let written = policy.accepted_fields(&rule.path).unwrap_or_default();
    let mut fields = Unaccounted::lost(&rule.plan);
    fields.retain(|field| written.contains(field));
    fields
}

/// Writes the key for a rule that has passed its trials. Returns what the owner should know about that.
pub(crate) fn write(
    draft: &mut Draft<'_>,
    tried: &Tried<'_>,
    was_enforced: bool,
) -> Option<String> {
    let selector = tried.lab.selector();
    let rule = draft.rule(selector);
    if tried.is_preset || !Unaccounted::may_grow(&tried.lab.templates[0].sample.method, &rule.plan)
    {
        return None;
    }
    let written = draft.policy.accepted_fields(&rule.path);
    let mut accepted = written.unwrap_or_default().to_vec();
    let mut added = rule.plan.reply().lacks.clone();
    added.retain(|field| !accepted.contains(field));
    if written.is_some() && (was_enforced || added.is_empty()) {
        return None;
    }
    accepted.extend_from_slice(&added);
    let list = format!("[{}]", accepted.join(", "));

    let mut lost = Unaccounted::lost(&rule.plan);
    lost.retain(|field| !tried.lab.answers.borrow().ignores(field));
    if !lost.is_empty() {
        // A list without these would stop a rule that merges today.
        return Some(format!(
            "callers do not get {}. If no client needs that, write under reply: lacks: {list}",
            lost.join(", ")
        ));
    }
    match with_list(draft, selector, list) {
        Ok(changed) => *draft = changed,
        Err(error) => return Some(format!("{error:#}")),
    }
    (!added.is_empty()).then(|| {
        format!(
            "callers do not get {}; reply.lacks now accepts that",
            added.join(", ")
        )
    })
}

fn with_list<'a>(draft: &Draft<'a>, selector: &str, list: String) -> Result<Draft<'a>> {
    let mut setting = Setting {
        path: "reply.lacks",
        value: list,
        evidence: String::new(),
    };
    if draft
        .file
        .get(selector, "reply")
        .is_some_and(|reply| reply == "replicate")
    {
        setting.path = "reply";
        setting.value = format!("{{replicate: true, lacks: {}}}", setting.value);
    }
    draft.with(selector, &[setting])
}
