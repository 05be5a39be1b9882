//! A policy's text together with what it loads as, so that keys can be tried before they are written.

use std::rc::Rc;

use anyhow::{Result, anyhow};
use ferry_policy::{Method, Policy, Source};

use super::policy_file::{PolicyFile, Setting};
use crate::cli::stderr::say;

#[derive(Clone)]
pub(super) struct Draft<'a> {
    source: &'a Source,
    pub(super) file: PolicyFile,
    pub(super) policy: Rc<Policy>,
}

impl<'a> Draft<'a> {
    pub(super) fn new(source: &'a Source, file: PolicyFile, policy: Policy) -> Self {
        Self {
            source,
            file,
            policy: Rc::new(policy),
        }
    }

    /// The same with these `settings` for one method.
    pub(super) fn with(&self, selector: &str, settings: &[Setting]) -> Result<Self> {
        let mut file = self.file.clone();
        for setting in settings {
            file = file.with(selector, setting)?;
        }
        if file.text() == self.file.text() {
            return Ok(self.clone());
        }
        let policy = self.source.load(file.text());
        let policy = policy.map_err(|all| anyhow!("{}", all.faults[0].what))?;
        Ok(Self::new(self.source, file, policy))
    }

    /// Adds a key that only makes calls faster, or says why it cannot.
    pub(super) fn add_optional(&mut self, selector: &str, setting: Setting) {
        match self.with(selector, &[setting]) {
            Ok(changed) => *self = changed,
            Err(error) => say(format_args!("warning: {error:#}")),
        }
    }

    /// The rule of a method that has samples.
    pub(super) fn rule(&self, selector: &str) -> &Method {
        super::rule_of(&self.policy, selector).expect("no edit removes a method")
    }

    pub(super) fn has(&self, selector: &str, path: &str) -> bool {
        self.file.get(selector, path).is_some()
    }
}
