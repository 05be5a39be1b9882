//! Reads and writes `reply.lacks`, which lists the fields of a single reply that batched callers do
//! not get.

use ferry_draft::Unaccounted;
use ferry_draft::edit::{Edit, Key};
use ferry_policy::{Method, Policy};

use crate::{edit::draft::Draft, steps::tried::Tried};

/// Returns the fields under `reply.lacks` that the trials do not compare. A field whose name
/// suggests that it is empty on success is still compared, since a trial may refute that.
pub(crate) fn accepted_by_owner(policy: &Policy, rule: &Method) -> Vec<String> {
    let written = policy.accepted_fields(&rule.path).unwrap_or_default();
    let mut fields = Unaccounted::lost(&rule.plan);
    fields.retain(|field| written.contains(field));
    fields
}

/// Adds `reply.lacks` to a rule that has passed its trials, if the rule needs it. Never extends the
/// list of a rule that `was_enforced`. Returns a note for the owner, if there is one.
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
        // Only the owner may accept these fields. Write no list, since one that omitted them would
        // stop a rule that now merges.
        return Some(format!(
            "callers do not get {}. If no client needs that, write under reply: lacks: {list}",
            lost.join(", ")
        ));
    }
    match draft.with(selector, &[Edit::set(Key::Lacks, accepted)]) {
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
