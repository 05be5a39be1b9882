//! Tests of what `ferry init` drafts for whole services.

mod composite_keys;
mod inferred;
mod legacy;
mod roles;
mod samples;

use ferry_policy::*;

use super::*;

/// Returns `rules` as items of `methods`.
fn items(rules: &[DraftedRule]) -> String {
    String::from_iter(rules.iter().map(|rule| rule.yaml(Style::Explained)))
}
