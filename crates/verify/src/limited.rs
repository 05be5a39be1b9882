//! Times the methods under `limited`. Their calls are forwarded, so there is nothing to compare.

use std::fmt;

use anyhow::Result;
use ferry_policy::{Effect, Limited, Policy};
use serde::Serialize;

use crate::{
    decide::advice::Advice,
    edit::draft::{Draft, rule_of},
    passes::{Answers, has_succeeded},
    samples::Samples,
    session::Session,
    speed::{capacity::Capacity, timing},
};

/// The result for one method.
#[derive(Debug, Serialize)]
pub(crate) struct Timing {
    pub(crate) method: String,
    pub(crate) capacity: Option<Capacity>,
    advice: Option<Advice>,
}

/// The `limited` methods that have samples, and no rule under `methods`.
pub(crate) fn with_samples<'a>(policy: &'a Policy, samples: &Samples) -> Vec<&'a Limited> {
    let is_timed = |method: &&Limited| {
        let selector = &method.path[1..];
        samples.of(selector).next().is_some() && rule_of(policy, selector).is_none()
    };
    policy.resolve().limited.iter().filter(is_timed).collect()
}

/// `answers` are those of a direct pass. With `--write`, `draft` gets the profiles that it lacks.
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
        draft.add_optional(session.host(), selector, capacity.setting());
    }
    Ok(Timing {
        method: selector.to_owned(),
        capacity,
        advice: capacity.and_then(|capacity| capacity.advice(method.kind.profile)),
    })
}

impl fmt::Display for Timing {
    fn fmt(&self, to: &mut fmt::Formatter<'_>) -> fmt::Result {
        writeln!(to, "{}: limited", self.method)?;
        match self.capacity {
            Some(capacity) => writeln!(to, "  capacity: {capacity}")?,
            None => writeln!(
                to,
                "  capacity: not measured: that needs a sample that always succeeds; a write also needs --allow-writes, and {{{{run}}}} in its key"
            )?,
        }
        self.advice.iter().try_for_each(|advice| advice.fmt(to))
    }
}
