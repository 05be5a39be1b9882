//! Times the methods under `limited`. Their calls are forwarded, so they need no trials.

use anyhow::Result;
use ferry_draft::Effect;
use ferry_policy::Limited;

use crate::{
    edit::draft::Draft,
    report::timing::Timing,
    speed::{capacity::Capacity, timing},
    steps::session::Session,
    trials::answers::{Answers, has_succeeded},
};

/// Times `method` with one of its samples that succeeded in the direct pass, whose `answers` are
/// given. With `--write`, adds the measured profile to `draft` if the method has none.
pub(crate) async fn run(
    session: &Session<'_>,
    method: &Limited,
    answers: &Answers,
    draft: &mut Draft<'_>,
) -> Result<Timing> {
    let selector = &method.path[1..];
    let mut samples = Vec::from_iter(session.samples.of(selector));
    samples.retain(|sample| has_succeeded(answers, sample));
    let mut capacity = None;
    if let Some(sample) = samples.iter().min_by_key(|sample| {
        let can_repeat = sample.effect == Effect::Read || !sample.needs.is_empty();
        (!can_repeat, !sample.is_recorded, sample.needs.is_empty())
    }) {
        let measured = timing::of_calls(session.server, session.samples, sample).await?;
        capacity = measured.as_ref().and_then(Capacity::of);
    }
    if let Some(capacity) = capacity
        && session.flags.write
        && method.kind.profile.is_none()
    {
        draft.add_optional(session.host(), Some(selector), capacity.setting());
    }
    Ok(Timing {
        method: selector.to_owned(),
        capacity,
        advice: capacity.and_then(|capacity| capacity.advice(method.kind.profile)),
    })
}
