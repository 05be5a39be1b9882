//! The rules that `ferry init` has drafted, as data.

use prost_reflect::MethodDescriptor;

use super::{
    draft::{Doubt, Draft},
    fields::selector,
};
use crate::sections::Mode;

/// What the descriptors suggest.
#[derive(Debug, Default)]
#[non_exhaustive]
pub struct Drafts {
    /// The rules of the methods that can batch.
    pub rules: Vec<DraftedRule>,
    /// Further rules, in observe mode, for the reads among the other methods.
    pub equal_reads: Vec<DraftedRule>,
    /// The selectors of the methods that cannot batch, each with the reason.
    pub skipped: Vec<(String, String)>,
    /// Rules that are withheld, because their batch method may replace a whole list.
    pub unpaired: Vec<DraftedRule>,
}

impl Drafts {
    /// Keeps only the batching rules whose selectors are `wanted`.
    pub fn retain(&mut self, wanted: impl Fn(&str) -> bool) {
        self.rules.retain(|rule| wanted(&rule.selector));
        self.unpaired.retain(|rule| wanted(&rule.selector));
    }

    /// Removes the rules of the methods to which other rules send their batches.
    pub fn drop_batch_methods(&mut self) {
        let targets = self
            .rules
            .iter()
            .filter_map(|rule| rule.draft.value_of("call"));
        let targets = Vec::from_iter(targets.map(str::to_owned));
        self.retain(|selector| targets.iter().all(|target| target != selector));
    }

    /// The selectors of the rules that stay in observe mode until someone has looked, each with the reasons.
    pub fn doubtful(&self) -> Vec<(String, String)> {
        let doubted = |rule: &DraftedRule| Some((rule.selector.clone(), rule.doubts()?));
        self.rules.iter().filter_map(doubted).collect()
    }
}

/// One item of `methods`.
#[derive(Debug)]
pub struct DraftedRule {
    pub(super) selector: String,
    pub(super) mode: Mode,
    pub(super) draft: Draft,
    /// Comments on the whole rule.
    pub(super) notes: Vec<String>,
    pub(super) only_lists: Option<String>,
}

impl DraftedRule {
    pub(super) fn observed(method: &MethodDescriptor, draft: Draft, notes: Vec<String>) -> Self {
        Self {
            selector: selector(method),
            mode: Mode::Observe,
            draft,
            notes,
            only_lists: None,
        }
    }

    /// Its method, as `package.Service/Method`.
    pub fn selector(&self) -> &str {
        &self.selector
    }

    /// Why it leaves the calls of old clients unbatched, if its request seems to have a legacy form.
    pub fn only_lists(&self) -> Option<&str> {
        self.only_lists.as_deref()
    }

    /// Its doubts in one sentence, if it has any.
    pub(super) fn doubts(&self) -> Option<String> {
        let all = Vec::from_iter(self.draft.doubts.iter().map(Doubt::to_string));
        (!all.is_empty()).then(|| all.join("; "))
    }

    /// Whether it has a doubt that no sample can settle.
    pub(super) fn needs_owner(&self) -> bool {
        let mut doubts = self.draft.doubts.iter();
        doubts.any(|doubt| matches!(doubt, Doubt::ForOwner(_)))
    }
}
