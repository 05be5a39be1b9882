//! Holds the owner's answers in this run: which batch methods are atomic, independent or
//! sequential, and in which fields they report refusals. The answers come from flags, or from
//! questions at the terminal. `steps::session` passes them to the checks in `decide`.

use std::{
    cell::RefCell,
    collections::{BTreeMap, BTreeSet},
};

use anyhow::{Context as _, Result, anyhow, ensure};
use ferry_policy::{Descriptors, Method, Policy};
use prost_reflect::MessageDescriptor;

use crate::{
    host::Host,
    options::Options,
    owner::refusal_answers::{self, OpenField, Sign, Stored},
};

/// Describes the refusals that no trial can notice, for the messages that leave them to the owner.
pub(crate) const BLIND_SPOT: &str =
    "a refusal that shows only as a zero id, an empty part or a varying text";

/// The owner's answers, by the path of the batch method. `None` means that the question was asked
/// and not answered, so it is not asked again.
#[derive(Default)]
pub(crate) struct Promises {
    atomic: RefCell<BTreeMap<String, Option<bool>>>,
    independent: RefCell<BTreeMap<String, Option<bool>>>,
    sequential: BTreeSet<String>,
    refusals: RefCell<BTreeMap<String, Option<Vec<Sign>>>>,
}

/// The kinds of rule that a flag may name.
#[derive(Clone, Copy, PartialEq, Eq)]
enum About {
    Writes,
    ReadsToo,
}

/// Returns the path of the batch method that `name`, the argument of `flag`, refers to. `name` may
/// be a method of `policy` or its batch method, with or without the service.
fn batch_method<'a>(
    flag: &str,
    name: &str,
    policy: &'a Policy,
    about: About,
) -> Result<&'a String> {
    let fits = |rule: &&Method| about == About::ReadsToo || !rule.plan.shape().read;
    let rules = || policy.methods.iter().filter(fits);
    let or_read = if about == About::ReadsToo {
        ", a read"
    } else {
        ""
    };
    let listed =
        |paths: &BTreeSet<&String>| Vec::from_iter(paths.iter().map(|path| &path[1..])).join(", ");
    let ending = format!("/{}", ferry_policy::selector(name));
    let named =
        rules().filter(|rule| rule.path.ends_with(&ending) || rule.target.ends_with(&ending));
    let targets = BTreeSet::from_iter(named.map(|rule| &rule.target));
    ensure!(
        rules().next().is_some(),
        "{flag} {name}: the policy has no writes"
    );
    ensure!(
        targets.len() < 2,
        "{flag} {name}: must name its service: {}",
        listed(&targets)
    );
    targets.first().copied().with_context(|| {
        format!(
            "{flag} {name}: must be a write of the policy{or_read}, or one of their batch methods: {}",
            listed(&rules().map(|rule| &rule.target).collect())
        )
    })
}

impl Promises {
    /// Reads the owner's answers from `--atomic`, `--independent`, `--sequential` and `--refusals`.
    pub(crate) fn of(flags: &Options, policy: &Policy, descriptors: &Descriptors) -> Result<Self> {
        let mut promises = Self::default();
        for name in &flags.atomic {
            let target = batch_method("--atomic", name, policy, About::Writes)?;
            promises.atomic.get_mut().insert(target.clone(), Some(true));
        }
        for name in &flags.independent {
            let target = batch_method("--independent", name, policy, About::Writes)?.clone();
            promises.independent.get_mut().insert(target, Some(true));
        }
        for name in &flags.sequential {
            promises
                .sequential
                .insert(batch_method("--sequential", name, policy, About::Writes)?.clone());
        }
        for flag in &flags.refusals {
            let (name, answer) = flag.split_once('=').with_context(|| {
                format!("--refusals {flag}: must be METHOD=none or METHOD=FIELD:VALUES")
            })?;
            let target = batch_method("--refusals", name, policy, About::ReadsToo)?;
            let reply = descriptors
                .method(&target[1..])
                .map_err(|why| anyhow!(why))?
                .output();
            let sign = Sign::parse(answer, &reply).with_context(|| format!("--refusals {flag}"))?;
            let signs = promises
                .refusals
                .get_mut()
                .entry(target.clone())
                .or_default();
            add(signs.get_or_insert_default(), sign);
        }
        Ok(promises)
    }

    pub(crate) fn is_sequential(&self, rule: &Method) -> bool {
        self.sequential.contains(&rule.target)
    }

    /// Returns the owner's answer on whether the batch method of `rule` is atomic, without asking.
    pub(crate) fn about(&self, rule: &Method) -> Option<bool> {
        self.atomic.borrow().get(&rule.target).copied().flatten()
    }

    /// Returns whether the batch method of `rule` is atomic. Asks the owner, unless a flag has
    /// named the method or the question has already been asked.
    pub(crate) fn ask(&self, host: &dyn Host, rule: &Method, has_statuses: bool) -> Option<bool> {
        let mut answers = self.atomic.borrow_mut();
        *answers
            .entry(rule.target.clone())
            .or_insert_with(|| host.confirm(&atomic_question(&rule.target[1..], has_statuses)))
    }

    pub(crate) fn is_independent(&self, rule: &Method) -> Option<bool> {
        *self.independent.borrow().get(&rule.target)?
    }

    pub(crate) fn ask_independent(&self, host: &dyn Host, rule: &Method) -> Option<bool> {
        let mut answers = self.independent.borrow_mut();
        *answers
            .entry(rule.target.clone())
            .or_insert_with(|| host.confirm(&independent_question(&rule.target[1..])))
    }

    /// Returns the fields in which the batch method of `rule` reports refusals, if the owner has
    /// answered.
    pub(crate) fn refusals(&self, rule: &Method) -> Option<Vec<Sign>> {
        self.refusals.borrow().get(&rule.target).cloned().flatten()
    }

    /// Asks which of these `fields` of `reply` report refusals, unless a flag or an earlier
    /// question has covered the batch method. Repeats the prompt until the answer is valid. An
    /// empty answer gives `None`.
    pub(crate) fn ask_refusals(
        &self,
        host: &dyn Host,
        rule: &Method,
        reply: &MessageDescriptor,
        fields: &[OpenField],
    ) -> Option<Vec<Sign>> {
        let ask = || {
            let is_read = rule.plan.shape().read;
            let prompt = refusal_answers::prompt(is_read);
            let mut question = refusal_answers::question(&rule.target[1..], fields, is_read);
            question.push(prompt.clone());
            let mut question = question.join("\n");
            loop {
                let line = host.ask(&question).filter(|line| !line.trim().is_empty())?;
                let line = line.replace(", ", ",");
                let mut signs = Vec::new();
                let mut words = line.split_whitespace();
                match words
                    .try_for_each(|word| Sign::parse(word, reply).map(|sign| add(&mut signs, sign)))
                {
                    Ok(()) => return Some(signs),
                    Err(error) => question = format!("{error:#}\n{prompt}"),
                }
            }
        };
        let mut answers = self.refusals.borrow_mut();
        answers
            .entry(rule.target.clone())
            .or_insert_with(ask)
            .clone()
    }
}

/// Adds `sign` to `signs`. Two lists of codes for one field are merged. Any other answer about a
/// field replaces the earlier one.
fn add(signs: &mut Vec<Sign>, sign: Option<Sign>) {
    let Some(sign) = sign else {
        return;
    };
    let Some(earlier) = signs.iter_mut().find(|earlier| earlier.path == sign.path) else {
        return signs.push(sign);
    };
    match (&mut earlier.stored, sign.stored) {
        (Stored::Codes(all), Stored::Codes(more)) => {
            all.retain(|code| !more.contains(code));
            all.extend(more);
        }
        (stored, later) => *stored = later,
    }
}

pub(crate) fn independent_question(batch_method: &str) -> String {
    format!(
        "If {batch_method} refuses one entry inside an OK reply, does it still store all the others?\n  Say no if it \
         rolls back or stops there, or if it can report {BLIND_SPOT}. Say yes if it refuses only by failing the call."
    )
}

/// Returns the question about atomicity. A method that `has_statuses` for its entries may skip some
/// in an OK reply, so it is asked only about calls that fail as a whole.
pub(crate) fn atomic_question(batch_method: &str, has_statuses: bool) -> String {
    let (question, scope) = if has_statuses {
        (
            format!("If a call of {batch_method} fails as a whole, does it store nothing?"),
            "also if it fails midway",
        )
    } else {
        (
            format!("Does {batch_method} store either all entries of a request or none?"),
            "whatever the error",
        )
    };
    format!(
        "{question}\n  That must hold {scope}. Say no if it can report {BLIND_SPOT}, which verify cannot notice."
    )
}
