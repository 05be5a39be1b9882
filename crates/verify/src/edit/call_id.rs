//! Applies `ferry verify --call-id`, by which the owner says that a request field only names its
//! call.

use anyhow::{Context as _, Result, bail};
use ferry_draft::edit::{Edit, Key};

use super::{draft::Draft, uncovered::condition};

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
        let unblocked = Edit::remove_item(Key::UnbatchableIf, condition(field, "present"));
        let call_id =
            Edit::set(Key::CallId, field).because("Confirmed by you: this only names a call.");
        self.with_file(
            self.file
                .with(selector, &unblocked)?
                .with(selector, &call_id)?,
        )
    }
}
