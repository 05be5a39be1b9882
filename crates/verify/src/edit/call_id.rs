//! Applies `ferry verify --call-id`, by which the owner says that a request field only names its
//! call.

use anyhow::{Context as _, Result, bail};

use super::{draft::Draft, policy_file::Setting, uncovered::CONDITIONS};

impl Draft<'_> {
    /// Returns a draft with the `call_id` that `flag` gives as `METHOD=FIELD`. Also removes the
    /// condition by which `ferry init` keeps calls with that field unbatched.
    pub(crate) fn with_call_id(&self, flag: &str) -> Result<Self> {
        let (name, field) = flag.split_once('=').context("must be METHOD=FIELD")?;
        let ending = format!("/{}", ferry_policy::selector(name));
        let rules = Vec::from_iter(
            self.policy
                .methods
                .iter()
                .filter(|rule| rule.path.ends_with(&ending)),
        );
        let [rule] = rules[..] else {
            bail!("must name exactly one method of the policy");
        };
        let selector = &rule.path[1..];
        let condition = Setting {
            path: CONDITIONS,
            value: format!("{{field: {field}, is: present}}"),
            evidence: self.file.evidence(selector, CONDITIONS),
        };
        let call_id = Setting {
            path: "call_id",
            value: field.to_owned(),
            evidence: "Confirmed by you: this only names a call.".into(),
        };
        self.with_file(
            self.file
                .without_item(selector, &condition)?
                .with(selector, &call_id)?,
        )
    }
}
