//! Holds the results of one method's trials together with the owner's answers, so that they can be
//! judged again under other settings.

use anyhow::Result;
use prost_reflect::{MessageDescriptor, MethodDescriptor};

use crate::{
    decide::{
        conclusion::{Case, Conclusion},
        keys::Keys,
        refusals::Replies,
    },
    owner::promises::Promised,
    report::findings::Findings,
    samples::Sample,
    trials::{
        evidence::Evidence, judge::Judgement, lab::Lab, proxy::Proxy, reply_values::FieldValues,
        sequences::Sequences,
    },
};

/// A method whose trials have run.
pub(crate) struct Tried<'a> {
    pub(crate) lab: Lab<'a>,
    pub(crate) evidence: Evidence,
    pub(super) keys: Keys,
    pub(super) batch: Option<MethodDescriptor>,
    pub(super) promised: Promised,
    pub(super) sequences: Sequences,
    /// The type of the batch's reply, and the values that its fields had.
    pub(super) replies: Option<(MessageDescriptor, Vec<FieldValues>)>,
    pub(super) asks_again: bool,
    pub(crate) is_preset: bool,
    /// If the trials ran both with all samples and with only the recordings, the set that was not
    /// chosen. Its failures and varying fields still count, but its passed trials do not.
    pub(super) superseded: Option<Box<Self>>,
}

impl Tried<'_> {
    /// Sends valid and unusual calls through `proxy`, and records the resulting flaws in `found`.
    pub(crate) async fn send_through(&self, proxy: &Proxy, found: &mut Findings) -> Result<()> {
        let trials = self.evidence.through(&self.lab, proxy).await?;
        found.trials = Judgement::of(&self.lab, &trials, &self.lab.rule).flaws;
        // These calls may be the first to merge, since the samples themselves may all have one key.
        if proxy.has_merged(&found.method) {
            found.on_merged(proxy.has_shared_answer(&found.method));
        }
        Ok(())
    }

    pub(crate) async fn clean_up(&self) -> Result<()> {
        if let Some(other) = &self.superseded {
            other.lab.clean_up().await?;
        }
        self.lab.clean_up().await
    }

    /// Returns whether the trials should be repeated with only the recordings. That is so if
    /// drafted samples made some of the valid calls, and the trials showed little but did not fail.
    pub(super) fn is_held_back(&self, conclusion: &Conclusion) -> bool {
        let lab = &self.lab;
        let is_usable =
            |sample: &&Sample| sample.is_recorded && (lab.is_read() || !sample.needs.is_empty());
        // A drafted read finds no record unless another sample writes one. Of several reads with
        // fixed keys in one scope, only the first has its record written.
        let first = &lab.templates[0];
        let reads_little = lab.is_read() && (first.setups.is_empty() || !first.is_fresh);
        lab.samples.iter().any(is_usable)
            && lab.templates[..lab.valid]
                .iter()
                .any(|template| !template.sample.is_recorded)
            && conclusion.failure().is_none()
            && (conclusion.is_inconclusive() || reads_little)
    }

    pub(crate) fn case(&self) -> Case<'_> {
        Case {
            baseline: &self.lab,
            evidence: &self.evidence,
            keys: &self.keys,
            batch: self.batch.as_ref(),
            replies: self.replies.as_ref().map(|(kind, fields)| Replies {
                kind,
                fields,
                answer: self.promised.refusals.as_deref(),
            }),
            promised: &self.promised,
            asks_again: self.asks_again,
            sequences: &self.sequences,
            is_preset: self.is_preset,
            superseded: self
                .superseded
                .as_ref()
                .map(|other| (&*other.lab, &other.evidence)),
        }
    }
}
