//! A *draft* is the text of a policy together with the policy that it loads as. The checks use
//! drafts to try settings before `--write` saves them.

use std::rc::Rc;

use anyhow::{Result, anyhow};
use ferry_draft::edit::{Edit, Key, PolicyFile};
use ferry_policy::{Method, Policy, Source};

use crate::host::Host;

#[derive(Clone)]
pub(crate) struct Draft<'a> {
    source: &'a Source,
    pub(crate) file: PolicyFile,
    pub(crate) policy: Rc<Policy>,
}

impl<'a> Draft<'a> {
    pub(crate) fn new(source: &'a Source, file: PolicyFile, policy: Policy) -> Self {
        Self {
            source,
            file,
            policy: Rc::new(policy),
        }
    }

    /// Returns a copy of the draft with these `edits` applied to one method.
    pub(crate) fn with(&self, selector: &str, edits: &[Edit]) -> Result<Self> {
        let mut file = self.file.clone();
        for edit in edits {
            file = file.with(selector, edit)?;
        }
        let draft = self.with_file(file)?;
        if edits.iter().any(|edit| edit.key == Key::UnbatchableIf) {
            return draft.with_inheritance_of(self, selector);
        }
        Ok(draft)
    }

    /// Returns a copy of the draft with `edit` applied to the top level.
    pub(crate) fn with_top(&self, edit: &Edit) -> Result<Self> {
        self.with_file(self.file.with_top(edit)?)
    }

    /// Loads an edited `file` as a new draft. Fails with the loader's first error.
    pub(crate) fn with_file(&self, file: PolicyFile) -> Result<Self> {
        if file.text() == self.file.text() {
            return Ok(self.clone());
        }
        let policy = self.source.load(file.text());
        let policy = policy.map_err(|all| anyhow!("{}", all.faults[0].what))?;
        Ok(Self::new(self.source, file, policy))
    }

    /// Adds a setting that only makes calls faster, to the rule for `selector` or else to the top
    /// level. If that fails, prints a warning and leaves the draft unchanged.
    pub(crate) fn add_optional(&mut self, host: &dyn Host, selector: Option<&str>, mut edit: Edit) {
        // Omit the comment if the file already has the same text.
        edit.evidence
            .take_if(|text| self.file.text().contains(&*text));
        let changed = match selector {
            Some(selector) => self.with(selector, &[edit]),
            None => self.with_top(&edit),
        };
        match changed {
            Ok(changed) => *self = changed,
            Err(error) => host.say(format_args!("warning: {error:#}")),
        }
    }

    /// Returns the rule for `selector`. Panics if the policy has none.
    pub(crate) fn rule(&self, selector: &str) -> &Method {
        rule_of(&self.policy, selector).expect("no edit removes a method")
    }

    /// Returns a copy of the draft in which the rule of `selector` sends equal reads as separate
    /// entries.
    pub(crate) fn without_deduplication(&self, selector: &str) -> Self {
        if !self.rule(selector).plan.shape().deduplicates() {
            return self.clone();
        }
        self.with(selector, &[Edit::set(Key::Deduplicate, false)])
            .unwrap_or_else(|_| self.clone())
    }

    pub(crate) fn has(&self, selector: &str, key: Key) -> bool {
        self.file.get(selector, key).is_some()
    }
}

pub(crate) fn rule_of<'a>(policy: &'a Policy, selector: &str) -> Option<&'a Method> {
    policy.methods.iter().find(|it| it.path[1..] == *selector)
}

/// Returns `selector` without its service, unless another method of `policy` has the same name.
pub(crate) fn short_name<'a>(policy: &Policy, selector: &'a str) -> &'a str {
    let name = selector.rsplit('/').next().unwrap_or(selector);
    let mut paths = policy
        .methods
        .iter()
        .flat_map(|rule| [&rule.path, &rule.target]);
    let is_ambiguous =
        paths.any(|path| path[1..] != *selector && path.rsplit('/').next() == Some(name));
    if is_ambiguous { selector } else { name }
}
