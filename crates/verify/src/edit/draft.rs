//! A *draft* is the text of a policy together with the policy that it loads as. The checks use
//! drafts to try settings before `--write` saves them.

use std::rc::Rc;

use anyhow::{Result, anyhow};
use ferry_policy::{Method, Policy, Source};

use super::{
    policy_file::{PolicyFile, Setting},
    uncovered::CONDITIONS,
};
use crate::host::Host;

pub(crate) const REPLY_ERRORS: &str = "reply.errors";

impl Setting {
    /// Returns whether the value is an item to append to a list, instead of a replacement for the
    /// key's value.
    pub(crate) fn is_item(&self) -> bool {
        [CONDITIONS, REPLY_ERRORS].contains(&self.path) && self.value.starts_with('{')
    }

    /// Creates a setting that removes the key at `path`.
    pub(crate) const fn removal(path: &'static str) -> Self {
        Self {
            path,
            value: String::new(),
            evidence: String::new(),
        }
    }

    pub(crate) const fn is_removal(&self) -> bool {
        self.value.is_empty()
    }
}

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

    /// Returns a copy of the draft with these `settings` applied to one method.
    pub(crate) fn with(&self, selector: &str, settings: &[Setting]) -> Result<Self> {
        let mut file = self.file.clone();
        for setting in settings.iter().filter(|setting| !setting.is_item()) {
            if !setting.is_removal() {
                file = file.with(selector, setting)?;
            } else if file.get(selector, setting.path).is_some() {
                file = file.without(selector, setting.path)?;
            }
        }
        let mut draft = self.with_file(file)?;
        for item in settings.iter().filter(|setting| setting.is_item()) {
            let mut item = item.clone();
            if item.evidence.is_empty() {
                item.evidence = draft.file.evidence(selector, item.path);
            }
            let file = draft.file.with_item(selector, &item)?;
            draft = draft
                .with_file(file)?
                .with_inheritance_of(&draft, selector)?;
        }
        Ok(draft)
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

    /// Adds a setting that only makes calls faster. If that fails, prints a warning and leaves the
    /// draft unchanged.
    pub(crate) fn add_optional(&mut self, host: &dyn Host, selector: &str, mut setting: Setting) {
        // Omit the comment if the file already has the same text.
        if self.file.text().contains(&setting.evidence) {
            setting.evidence.clear();
        }
        match self.with(selector, &[setting]) {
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
        let setting = Setting {
            path: "deduplicate",
            value: "false".into(),
            evidence: String::new(),
        };
        self.with(selector, &[setting])
            .unwrap_or_else(|_| self.clone())
    }

    pub(crate) fn has(&self, selector: &str, path: &str) -> bool {
        self.file.get(selector, path).is_some()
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
