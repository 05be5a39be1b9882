//! The results of inference as data: the drafted rules, and the methods that were left out.
//! `ferry init` filters and prints them.

use ferry_policy::Method;

use super::{
    draft::{Doubt, Draft},
    questions::Block,
};
use crate::edit::Key;

/// The rules that were inferred from descriptors.
#[derive(Debug, Default)]
#[non_exhaustive]
pub struct Drafts {
    /// The rules of the methods that can batch.
    pub rules: Vec<DraftedRule>,
    /// Further rules that merge equal calls of the reads that cannot batch.
    pub equal_reads: Vec<DraftedRule>,
    /// The selectors of the methods that cannot batch, each with the reason.
    pub skipped: Vec<(String, String)>,
    /// Rules that are withheld, because their batch method may replace a whole list.
    pub unpaired: Vec<DraftedRule>,
}

impl Drafts {
    /// Keeps only the `rules` and `unpaired` rules whose selectors `wanted` accepts.
    pub fn retain(&mut self, wanted: impl Fn(&str) -> bool) {
        self.rules.retain(|rule| wanted(&rule.selector));
        self.unpaired.retain(|rule| wanted(&rule.selector));
    }

    /// Removes the rules of the methods to which other rules send their batches.
    pub fn drop_batch_methods(&mut self) {
        let targets = self
            .rules
            .iter()
            .filter_map(|rule| rule.draft.value_of(Key::Call)?.as_str());
        let targets = Vec::from_iter(targets.map(str::to_owned));
        self.retain(|selector| targets.iter().all(|target| target != selector));
    }

    /// Returns the selectors of the rules that a person should review, each with its doubts.
    pub fn doubtful(&self) -> Vec<(String, String)> {
        let doubted = |rule: &DraftedRule| Some((rule.selector.clone(), rule.doubts()?));
        self.rules.iter().filter_map(doubted).collect()
    }
}

/// A drafted rule, which is one item of a policy's `methods`.
#[derive(Debug)]
pub struct DraftedRule {
    pub(super) selector: String,
    pub(super) draft: Draft,
    /// The rule's questions, with the guessed answers.
    pub(super) blocks: Vec<Block>,
    /// The rule as it loads if those guesses are right.
    pub(super) as_guessed: Method,
    /// Comments on the whole rule.
    pub(super) notes: Vec<String>,
    pub(super) only_lists: Option<String>,
}

impl DraftedRule {
    /// Returns the rule's method, as `package.Service/Method`.
    pub fn selector(&self) -> &str {
        &self.selector
    }

    /// Returns whether the rule has `read: true`.
    pub fn is_read(&self) -> bool {
        self.as_guessed.plan.shape().read
    }

    /// Returns why the rule leaves the calls of legacy clients unbatched, if the request seems to
    /// have a legacy form that the rule does not lift.
    pub fn only_lists(&self) -> Option<&str> {
        self.only_lists.as_deref()
    }

    /// Returns the rule's doubts, joined by semicolons, or `None` if it has none.
    pub(super) fn doubts(&self) -> Option<String> {
        let all = Vec::from_iter(self.draft.doubts.iter().map(Doubt::to_string));
        (!all.is_empty()).then(|| all.join("; "))
    }

    /// Returns whether the rule has a doubt that `ferry verify` neither tests nor asks about.
    pub(super) fn needs_owner(&self) -> bool {
        let mut doubts = self.draft.doubts.iter();
        doubts.any(|doubt| matches!(doubt, Doubt::ForOwner(_)))
    }
}
