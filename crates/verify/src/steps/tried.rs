//! A method whose trials have run, with what its owner has said about it.

use anyhow::Result;
use prost_reflect::{MessageDescriptor, MethodDescriptor};

use crate::{
    decide::{
        conclusion::{Case, Conclusion},
        keys::Keys,
        refusals::Replies,
    },
    owner::refusal_answers::Sign,
    report::findings::Findings,
    samples::Sample,
    trials::{
        evidence::Evidence, judge::Judgement, lab::Lab, proxy::Proxy, reply_values::FieldValues,
    },
};

/// A method whose trials have run.
pub(crate) struct Tried<'a> {
    pub(crate) lab: Lab<'a>,
    pub(crate) evidence: Evidence,
    pub(super) keys: Keys,
    pub(super) batch: Option<MethodDescriptor>,
    pub(super) is_atomic: Option<bool>,
    pub(super) is_independent: Option<bool>,
    /// The type of the batch's reply, and the values that its fields had.
    pub(super) replies: Option<(MessageDescriptor, Vec<FieldValues>)>,
    /// The fields that report refusals, if the owner has said that.
    pub(super) refusals: Option<Vec<Sign>>,
    pub(super) asks_again: bool,
    pub(crate) is_preset: bool,
    /// The trials of other samples, which showed less.
    pub(super) superseded: Option<Box<Self>>,
}

impl Tried<'_> {
    /// Sends all kinds of call through `proxy`, and adds the differences to what was `found`.
    pub(crate) async fn send_through(&self, proxy: &Proxy, found: &mut Findings) -> Result<()> {
        let trials = self.evidence.through(&self.lab, proxy).await?;
        found.trials = Judgement::of(&self.lab, &trials, &self.lab.rule).flaws;
        // The samples themselves may all have one key.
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

    /// Whether drafts made some of its valid calls, and its recordings alone might show more.
    pub(super) fn is_held_back(&self, conclusion: &Conclusion) -> bool {
        let lab = &self.lab;
        let is_usable =
            |sample: &&Sample| sample.is_recorded && (lab.is_read() || !sample.needs.is_empty());
        // A draft finds no record unless another sample writes one. Of read-backs in one scope, only the first does.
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
                answer: self.refusals.as_deref(),
                asks_again: self.asks_again,
            }),
            is_atomic: self.is_atomic,
            is_independent: self.is_independent,
            is_preset: self.is_preset,
            superseded: self
                .superseded
                .as_ref()
                .map(|other| (&*other.lab, &other.evidence)),
        }
    }
}
