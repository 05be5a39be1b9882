//! What the owner of the service says in this run: which batch methods are atomic.

use std::{
    cell::RefCell,
    collections::{BTreeMap, BTreeSet},
};

use anyhow::{Result, ensure};
use ferry_policy::{Method, Policy};

use crate::host::Host;

/// The owner's answers, by the paths of the batch methods.
pub(crate) struct Promises(RefCell<BTreeMap<String, Option<bool>>>);

impl Promises {
    /// Those of `--atomic`. Each of the `names` is a write of `policy`, or its batch method.
    pub(crate) fn of(names: &[String], policy: &Policy) -> Result<Self> {
        let writes = || policy.methods.iter().filter(|rule| !rule.plan.rules().read);
        let listed = |paths: BTreeSet<&String>| {
            Vec::from_iter(paths.into_iter().map(|path| &path[1..])).join(", ")
        };
        let mut answers = BTreeMap::new();
        for name in names {
            let ending = format!("/{}", ferry_policy::selector(name));
            let named = writes()
                .filter(|rule| rule.path.ends_with(&ending) || rule.target.ends_with(&ending));
            let targets = BTreeSet::from_iter(named.map(|rule| &rule.target));
            ensure!(
                writes().next().is_some(),
                "--atomic {name}: the policy has no writes"
            );
            ensure!(
                !targets.is_empty(),
                "--atomic {name}: must be a write of the policy, or one of their batch methods: {}",
                listed(writes().map(|rule| &rule.target).collect())
            );
            ensure!(
                targets.len() == 1,
                "--atomic {name}: must name its service: {}",
                listed(targets)
            );
            answers.extend(
                targets
                    .into_iter()
                    .map(|target| (target.clone(), Some(true))),
            );
        }
        Ok(Self(RefCell::new(answers)))
    }

    pub(crate) fn about(&self, rule: &Method) -> Option<bool> {
        self.0.borrow().get(&rule.target).copied().flatten()
    }

    /// Asks about the batch method of `rule`, unless it was named or asked about already.
    pub(crate) fn ask(&self, host: &dyn Host, rule: &Method) -> Option<bool> {
        let mut answers = self.0.borrow_mut();
        *answers
            .entry(rule.target.clone())
            .or_insert_with(|| host.confirm(&atomic_question(&rule.target[1..])))
    }
}

pub(crate) fn atomic_question(batch_method: &str) -> String {
    format!(
        "Does {batch_method} store either all entries of a request or none, whatever the error?"
    )
}
