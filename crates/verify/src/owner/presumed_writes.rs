//! Finds methods that count as writes only because their names do not look like reads. Their owner is asked
//! whether they change anything.

use ferry_policy::{Effect, Method, Mode};
use prost_reflect::MethodDescriptor;

use crate::{edit::draft::Draft, trials::baseline::Baseline};

/// Whether `rule` is that of a write, although no verb in the name of its `method` says so.
pub(crate) fn by_name(rule: &Method, method: &MethodDescriptor) -> bool {
    rule.mode != Mode::Off
        && rule.on_error.bisect.is_empty()
        && rule.on_error.retry.is_none()
        && !rule.plan.rules().read
        && matches!(Effect::of(method), Effect::Unknown | Effect::Read)
}

/// Whether neither the policy nor a trial says that the method of `baseline` stores anything.
pub(crate) fn after_trials(baseline: &Baseline<'_>, draft: &Draft<'_>) -> bool {
    let rule = draft.rule(baseline.selector());
    let sample = baseline.templates[0].sample;
    // CreateEmbedding stores nothing either.
    let may_compute = sample.effect == Effect::Create
        && is_drafted_write(rule)
        && rule.plan.reply().split.is_some();
    (may_compute || by_name(rule, &sample.method))
        && !baseline.can_read_back()
        && !is_answered(draft, baseline.selector())
}

/// Whether the owner has said in the policy what the method does.
pub(crate) fn is_answered(draft: &Draft<'_>, selector: &str) -> bool {
    draft.has(selector, "read") || draft.has(selector, "on_error.atomic")
}

fn is_drafted_write(rule: &Method) -> bool {
    rule.mode == Mode::Observe && !rule.plan.rules().read
}

pub(crate) fn question(method: &str) -> String {
    format!("Does {method} change anything?")
}

/// The question about these `methods`, and how to answer it.
pub(crate) fn lines(methods: &[&str]) -> Vec<String> {
    if methods.is_empty() {
        return Vec::new();
    }
    vec![
        format!("{} ferry takes it for a write only by its name.", question(&methods.join(" or "))),
        "  If a method changes nothing, add `read: true` to its rule, and `deduplicate: false` unless equal calls may share one answer. ferry may then repeat its calls.".into(),
    ]
}
