//! Finds the *presumed writes*: methods that ferry takes for writes only because nothing marks them
//! as reads, such as `Score`. `ferry verify` and `ferry record` ask the owner whether they change
//! anything.

use ferry_draft::Effect;
use ferry_draft::edit::Key;
use ferry_policy::{Method, Mode};
use prost_reflect::MethodDescriptor;

use crate::{edit::draft::Draft, trials::baseline::Baseline};

/// Returns whether `rule` treats `method` as a write, although no verb in its name suggests one. A
/// rule that is off, bisects or retries does not count.
pub(crate) fn by_name(rule: &Method, method: &MethodDescriptor) -> bool {
    rule.mode != Mode::Off
        && rule.on_error.bisect.is_empty()
        && rule.on_error.retry.is_none()
        && !rule.plan.shape().read
        && matches!(Effect::of(method), Effect::Unknown | Effect::Read)
}

/// Returns whether the method of `baseline` is still only a presumed write after its trials: no
/// read showed that it stores anything, and the policy does not say what it does.
pub(crate) fn after_trials(baseline: &Baseline<'_>, draft: &Draft<'_>) -> bool {
    let rule = draft.rule(baseline.selector());
    let sample = baseline.templates[0].sample;
    // A method that is named like a create may only compute a result, as `CreateEmbedding` does.
    let may_compute = sample.effect == Effect::Create
        && is_drafted_write(rule)
        && rule.plan.reply().split.is_some();
    (may_compute || by_name(rule, &sample.method))
        && !baseline.can_read_back()
        && !is_answered(draft, baseline.selector())
}

/// Returns whether the owner has said in the policy what the method does, by `read` or by a
/// promise about its writes.
pub(crate) fn is_answered(draft: &Draft<'_>, selector: &str) -> bool {
    [Key::Read, Key::Atomic, Key::ApartBy]
        .into_iter()
        .any(|key| draft.has(selector, key))
}

fn is_drafted_write(rule: &Method) -> bool {
    rule.mode == Mode::Observe && !rule.plan.shape().read
}

pub(crate) fn question(method: &str) -> String {
    format!("Does {method} change anything? ferry takes it for a write only by its name.")
}

/// Returns the lines that ask about these `methods`, and say how to answer.
pub(crate) fn lines(methods: &[&str]) -> Vec<String> {
    if methods.is_empty() {
        return Vec::new();
    }
    vec![
        question(&methods.join(" or ")),
        "  If a method changes nothing, add `read: true` to its rule, or give `ferry verify` --read METHOD. ferry may then repeat its calls.".into(),
    ]
}
