//! Tests the promise that a batch applies its entries one at a time, with the trials in
//! `trials/sequences.rs`. `decide/conflicts.rs` draws the conclusion.

use anyhow::Result;
use ferry_draft::edit::{Edit, Key};

use crate::{
    edit::draft::Draft,
    steps::tried::Tried,
    trials::{
        sequences::{self, Sequences},
        trial::Purpose,
    },
};

/// Runs the trials. `draft` must already have the method's other settings.
pub(super) async fn test(tried: &Tried<'_>, draft: &Draft<'_>) -> Result<Sequences> {
    let (case, selector) = (tried.case(), tried.lab.selector());
    let Ok(merged) = draft.with(selector, &case.sequential_edits(draft, true)) else {
        return Ok(Sequences::Unrefuted);
    };
    // The earlier trials must also pass if all calls merge.
    let flaws = case.judge(&merged).flaws;
    if let Some(flaw) = flaws.iter().find(|flaw| flaw.purpose == Purpose::Twice) {
        return Ok(Sequences::Differ(flaw.describe()));
    }
    if let Some(flaw) = flaws.first() {
        return Ok(Sequences::OutOfOrder(flaw.describe()));
    }
    let by_key = if draft.has(selector, Key::EntryKey) {
        Edit::set(Key::OnDuplicateKey, "next_batch")
    } else {
        Edit::remove(Key::OnDuplicateKey)
    };
    let keyed = draft
        .with(selector, &[by_key])
        .unwrap_or_else(|_| draft.clone());
    let [keyed, merged] = [&keyed, &merged].map(|draft| draft.rule(selector));
    Box::pin(sequences::run(&tried.lab, &tried.evidence, keyed, merged)).await
}
