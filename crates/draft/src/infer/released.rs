//! The released library interface to inference, which returns rules and doubts as text. It wraps
//! [`Drafts`], which `ferry init` uses directly.

use super::{DraftedRule, Drafts, Style, draft::Doubt, samples};
use ferry_policy::{Descriptors, Policy};

/// The rules that were inferred from descriptors, as text.
#[derive(Debug, Default)]
pub struct Inferred {
    /// The items of `methods`, as commented YAML.
    pub methods: Vec<String>,
    /// Further items, in observe mode, that merge equal calls of the reads that cannot batch.
    pub equal_reads: Vec<String>,
    /// The selectors of the methods that are left out, each with the reason.
    pub skipped: Vec<(String, String)>,
    /// The selectors of the methods that stay in observe mode until a person has reviewed them,
    /// each with the reason.
    pub doubtful: Vec<(String, String)>,
    /// The selectors of the skipped methods whose batch method may replace a whole list, each with
    /// the item that would pair the two.
    pub unpaired: Vec<(String, String)>,
}

impl Inferred {
    /// Keeps only the items of `methods` and `unpaired` whose YAML `wanted` accepts, and drops the
    /// doubts about the removed items.
    pub fn retain(&mut self, wanted: impl Fn(&str) -> bool) {
        self.methods.retain(|item| wanted(item));
        self.unpaired.retain(|(_, item)| wanted(item));
        let items = self.methods.concat();
        self.doubtful
            .retain(|(selector, _)| items.contains(&format!("selector: {selector}\n")));
    }
}

/// Finds the methods of `descriptors` that can batch. A rule is in observe mode, unless `enforce`
/// is set and the rule has no doubts.
pub fn infer(descriptors: &Descriptors, enforce: bool) -> Inferred {
    infer_some(descriptors, enforce, |_| true)
}

/// Finds the methods that can batch, as [`infer`] does, in the services whose full names `wanted`
/// accepts.
pub fn infer_some(
    descriptors: &Descriptors,
    enforce: bool,
    wanted: impl Fn(&str) -> bool,
) -> Inferred {
    let drafts = Drafts::of(descriptors, enforce, wanted);
    let item = |rule: &DraftedRule| rule.yaml(Style::Explained);
    let with_selector = |rule: &DraftedRule| (rule.selector.clone(), item(rule));
    Inferred {
        methods: drafts.rules.iter().map(item).collect(),
        equal_reads: drafts.equal_reads.iter().map(item).collect(),
        doubtful: drafts.doubtful(),
        unpaired: drafts.unpaired.iter().map(with_selector).collect(),
        skipped: drafts.skipped,
    }
}

/// Drafts samples for the methods of `policy`, one JSON object per line.
pub fn draft_samples(policy: &Policy, descriptors: &Descriptors) -> String {
    draft_samples_with(policy, descriptors, &Inferred::default())
}

/// Drafts samples for the methods of `policy`. A sample gets a `todo` note if `inferred` lists its
/// method as unpaired, or as a write with a doubt that `ferry verify` cannot settle.
pub fn draft_samples_with(
    policy: &Policy,
    descriptors: &Descriptors,
    inferred: &Inferred,
) -> String {
    let mut doubtful = inferred.doubtful.clone();
    doubtful.retain(|(_, doubts)| {
        !doubts.split("; ").all(|doubt| {
            doubt.ends_with(Doubt::TESTED_BY_VERIFY) || doubt.ends_with(Doubt::ASKED_BY_VERIFY)
        })
    });
    let unpaired = inferred.unpaired.iter().map(|(selector, _)| &**selector);
    samples::draft(policy, descriptors, &doubtful, unpaired)
}
