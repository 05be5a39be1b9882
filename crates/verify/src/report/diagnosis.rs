//! Finds out why the samples of a method cannot test it: the server refuses them, or they cannot
//! share a batch. The report and `--write` give this cause instead of a vaguer doubt.

use std::collections::BTreeMap;

use ferry_policy::{Descriptors, Policy};

use crate::{
    decide::reason::Reason,
    edit::draft::rule_of,
    samples::{
        Sample, Samples,
        forms::old_reply,
        sharing::{Candidate, Separator, Sharing, why_only_lists},
    },
    trials::answers::{Answers, failure_of, has_succeeded},
};

/// The most samples of a method that are checked for whether they can share a batch. Each is
/// compared with all others.
const MAX_CANDIDATES: usize = 100;

/// The problems of one method's samples. The default has none.
#[derive(Clone, Debug, Default)]
pub(crate) struct Diagnosis {
    /// How the first sample fails, if all samples that were sent fail.
    pub(crate) refusal: Option<Refusal>,
    /// Whether recorded samples were sent, and all of them failed.
    pub(crate) refuses_replays: bool,
    /// Whether no sample was sent, since each needs the reply to another sample.
    lacks_input: bool,
    /// The causes that keep the samples in separate batches. Empty if at least two can share a
    /// batch.
    pub(crate) separators: Vec<Separator>,
    /// A warning about the recorded calls that cannot join any batch.
    pub(crate) unmerged: Option<String>,
    /// Whether the method has recorded samples. `separators` and `unmerged` then describe only
    /// those, and so real clients.
    pub(crate) is_recorded: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Refusal {
    Unauthenticated,
    Other,
}

impl Diagnosis {
    /// Diagnoses a method of `policy` from the direct `answers` to its samples.
    pub(crate) fn of(
        selector: &str,
        policy: &Policy,
        descriptors: &Descriptors,
        samples: &Samples,
        answers: &Answers,
    ) -> Self {
        let mut own = Vec::from_iter(samples.of(selector));
        let is_recorded = own.iter().any(|sample| sample.is_recorded);
        let was_sent = |sample: &&Sample| !matches!(answers.get(&sample.line), Some(Err(_)));
        let lacks_input = !own.is_empty() && !own.iter().any(was_sent);
        own.retain(was_sent);
        let mut replays = own.iter().filter(|sample| sample.is_recorded).peekable();
        let refuses_replays =
            replays.peek().is_some() && replays.all(|sample| failure_of(answers, sample).is_some());
        let all_fail = own
            .iter()
            .all(|sample| failure_of(answers, sample).is_some());
        let refusal = match own.first().and_then(|first| answers.get(&first.line)) {
            Some(Ok(answer)) if all_fail && answer.status().0 == "UNAUTHENTICATED" => {
                Some(Refusal::Unauthenticated)
            }
            Some(_) if all_fail => Some(Refusal::Other),
            _ => None,
        };
        own.retain(|sample| sample.is_recorded == is_recorded && has_succeeded(answers, sample));
        let candidate = |sample: &&Sample| {
            let stored = sample
                .metadata
                .iter()
                .map(|(name, value)| (name.to_string(), format!("{value:?}")));
            let withheld = sample
                .withheld
                .iter()
                .map(|(name, variant)| (name.clone(), variant.to_string()));
            let answer = answers.get(&sample.line)?.as_ref().ok()?;
            Some(Candidate {
                message: answer.request.clone(),
                old_reply: old_reply(
                    rule_of(policy, selector)?,
                    answer.reply(),
                    &sample.method.output(),
                ),
                headers: BTreeMap::from_iter(stored.chain(withheld)),
            })
        };
        let calls = Vec::from_iter(own.iter().take(MAX_CANDIDATES).filter_map(candidate));
        let sharing = rule_of(policy, selector)
            .zip(own.first())
            .map(|(rule, first)| Sharing {
                rule,
                metadata: &policy.metadata,
                request: first.method.input(),
                had_lift: first.forms.is_some(),
                are_existing: !first.existing_keys().is_empty(),
                only_lists: why_only_lists(rule, &calls, descriptors),
            });
        Self {
            refusal,
            separators: sharing
                .as_ref()
                .map(|sharing| sharing.separators(&calls))
                .unwrap_or_default(),
            unmerged: match sharing {
                Some(sharing) if is_recorded => unmerged(&sharing, &calls),
                _ => None,
            },
            is_recorded,
            lacks_input,
            refuses_replays,
        }
    }

    /// Returns why the samples cannot test the method, or `None` if they can.
    pub(crate) fn reason(&self) -> Option<Reason> {
        if let Some(refusal) = self.refusal {
            return Some(Reason::SamplesRefused {
                lacks_credentials: refusal == Refusal::Unauthenticated,
            });
        }
        if self.lacks_input {
            return Some(Reason::SamplesNeedOthers);
        }
        self.apart()
    }

    /// Returns why no two samples can share a batch, or `None` if some can.
    pub(crate) fn apart(&self) -> Option<Reason> {
        (!self.separators.is_empty()).then(|| Reason::SamplesApart(self.separators.clone()))
    }
}

/// Returns a warning if some recorded `calls` cannot merge. Calls that the policy's own conditions
/// keep unbatched count only if more than half of the calls cannot merge.
fn unmerged(sharing: &Sharing<'_>, calls: &[Candidate]) -> Option<String> {
    let mut reasons = Vec::from_iter(calls.iter().filter_map(|call| sharing.scan(call).err()));
    if reasons.len() * 2 <= calls.len() {
        reasons.retain(|reason| {
            !matches!(
                reason,
                Separator::Condition(..)
                    | Separator::List(_)
                    | Separator::UnsetKey(_)
                    | Separator::CallId(_)
            )
        });
    }
    let why = reasons.first()?;
    Some(format!(
        "{} of {} recorded calls would not merge: {why}",
        reasons.len(),
        calls.len()
    ))
}
