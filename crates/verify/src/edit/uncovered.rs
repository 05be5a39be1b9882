//! Adds and removes the conditions that keep a call unbatched if it sets an *uncovered* field: one
//! that no passed trial had. `--write` uses this.
//!
//! The `# verify:` comment on `unbatchable_if` names these fields. Any other condition is the
//! user's, and is left alone.

use anyhow::Result;

use super::{
    draft::{Draft, rule_of},
    policy_file::Setting,
};

pub(crate) const CONDITIONS: &str = "unbatchable_if";
const INTRODUCTION: &str = "No passed trial had ";

impl Draft<'_> {
    /// Returns the uncovered fields for which the rule has a condition.
    pub(crate) fn uncovered(&self, selector: &str) -> Vec<String> {
        let evidence = self.file.evidence(selector, CONDITIONS);
        let named = evidence.strip_prefix(INTRODUCTION).unwrap_or_default();
        let written = self.file.get(selector, CONDITIONS).unwrap_or_default();
        let has_condition = |field: &&str| {
            written
                .as_array()
                .into_iter()
                .flatten()
                .any(|condition| condition["field"] == *field)
        };
        named
            .trim_end_matches('.')
            .split(", ")
            .filter(has_condition)
            .map(String::from)
            .collect()
    }

    /// Returns a draft in which exactly these `fields` have conditions as uncovered fields.
    pub(crate) fn with_uncovered(&self, selector: &str, fields: &[String]) -> Result<Self> {
        let evidence = if fields.is_empty() {
            String::new()
        } else {
            format!("{INTRODUCTION}{}.", fields.join(", "))
        };
        let condition = |field: &String| Setting {
            path: CONDITIONS,
            value: format!("{{field: {field}, is: present}}"),
            evidence: evidence.clone(),
        };
        let present = self.uncovered(selector);
        let mut file = self.file.clone();
        for field in fields.iter().filter(|field| !present.contains(field)) {
            file = file.with_item(selector, &condition(field))?;
        }
        for field in present.iter().filter(|field| !fields.contains(field)) {
            file = file.without_item(selector, &condition(field))?;
        }
        self.with_file(file)?.with_inheritance_of(self, selector)
    }

    /// Preserves the `on_error` that the batch method's own rule inherited in the `former` draft.
    /// That rule stops inheriting once the rule of `selector` has further conditions, so it then
    /// gets a copy of the settings.
    pub(crate) fn with_inheritance_of(self, former: &Self, selector: &str) -> Result<Self> {
        let batch = &former.rule(selector).target[1..];
        let inherits = |draft: &Self| {
            rule_of(&draft.policy, batch)
                .is_some_and(|rule| !rule.plan.shape().inherited_from.is_empty())
        };
        if !inherits(former) || inherits(&self) {
            return Ok(self);
        }
        let paths = [
            "on_error.atomic",
            "on_error.bisect",
            "on_error.bisect_codes",
            "on_error.unbatch_on",
        ];
        let copy = |path| {
            let mut value = former.file.get(selector, path)?.to_string();
            if path == "on_error.bisect" {
                value = value.replace('"', "").replace(',', ", ");
            }
            Some(Setting {
                path,
                value,
                evidence: former.file.evidence(selector, path),
            })
        };
        self.with(batch, &Vec::from_iter(paths.into_iter().filter_map(copy)))
    }

    /// Returns whether a method is listed under `limited`.
    pub(crate) fn is_limited(&self, selector: &str) -> bool {
        let listed = &self.policy.limited;
        listed.iter().any(|method| method.path[1..] == *selector)
    }

    /// Returns a draft that lists the method under `limited`, so that its unbatched calls also wait
    /// for the limit while it is enforced.
    pub(crate) fn with_limited(&self, selector: &str) -> Result<Self> {
        // A policy with the embedded store rejects `limited`. Under `--upstream`, loading the draft
        // would not show that.
        if self.is_limited(selector) || self.has("", "upstream.embedded") {
            return Ok(self.clone());
        }
        let item = Setting {
            path: "limited",
            value: format!("{{selector: {selector}, while_enforced: true}}"),
            evidence: String::new(),
        };
        self.with_file(self.file.with_item("", &item)?)
    }
}
