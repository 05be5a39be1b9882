//! Why an enforced rule is stopped, and the state that each rule keeps across reloads.

use std::{collections::BTreeSet, fmt, sync::Arc};

use ferry_layers::wire::Plan;
use prost_reflect::DescriptorPool;

use super::{Mode, Policy};

/// A rule and the upstream's descriptors disagree. Each load decides that anew.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct Stop {
    /// The fields of the caller's reply that a batch cannot supply, and that are not accepted.
    pub fields: Vec<String>,
    /// The rule's errors under those descriptors, if they refute it.
    pub errors: Vec<String>,
    /// All fields that a batch cannot supply.
    pub(crate) lacks: Vec<String>,
    /// The pairs by which `reply.fill` could supply some of them.
    pub(crate) fillable: Vec<(String, String)>,
    /// The rule fits each running release, but they disagree on what shows a failure.
    pub(crate) is_disputed: bool,
}

impl Stop {
    /// Whether the rule has errors under those descriptors, rather than fields to accept.
    pub const fn is_refuted(&self) -> bool {
        !self.errors.is_empty()
    }
}

impl fmt::Display for Stop {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if self.is_disputed {
            return f.write_str(
                "the upstream's running releases disagree on what shows a failure in the batch's reply. \
                 Finish the rollout, or roll it back. If they differ only in a harmless count, list it under reply.drop",
            );
        }
        if self.is_refuted() {
            return write!(
                f,
                "the rule does not fit the upstream's descriptors ({}). Correct the rule, and test it \
                 with `ferry verify`",
                self.errors.join("; ")
            );
        }
        write!(
            f,
            "a batch cannot supply {} of the caller's reply. ",
            self.fields.join(", ")
        )?;
        for field in &self.fields {
            match self.fillable.iter().find(|(_, to)| to == field) {
                Some((from, to)) => write!(
                    f,
                    "If the batch's {from} has the same value, add {{{from}: {to}}} to reply.fill. "
                )?,
                None => write!(
                    f,
                    "No policy can supply {field} until the batch method's reply has it. "
                )?,
            }
        }
        write!(
            f,
            "If no client needs it, write under reply: lacks: [{}]",
            self.lacks.join(", ")
        )
    }
}

/// The names by which a rule refers to the descriptors.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Roots {
    pub(crate) selector: String,
    pub(crate) call: Option<String>,
    pub(crate) legacy_form: Option<String>,
}

/// How the replies of the upstream's running releases differ from what a rule's plan expects.
#[derive(Clone, Debug, Default)]
#[non_exhaustive]
pub struct Rivals {
    /// The plans of the releases that show failures differently.
    pub plans: Vec<Arc<Plan>>,
    /// The fields that the plan would withhold as unknown, each by its level in the reply and its number.
    pub(crate) unknown_fields: BTreeSet<(usize, u32)>,
}

impl PartialEq for Rivals {
    fn eq(&self, other: &Self) -> bool {
        let mut pairs = self.plans.iter().zip(&other.plans);
        self.unknown_fields == other.unknown_fields
            && self.plans.len() == other.plans.len()
            && pairs.all(|(own, other)| own.is_like(other))
    }
}

impl Eq for Rivals {}

/// How a rule relates to the upstream's descriptors.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Standing {
    pub(crate) stop: Option<Stop>,
    pub(crate) roots: Roots,
    pub(crate) rivals: Rivals,
    /// Whether the file has `mode: enforce`. A refuted rule may have no [`Method`](super::Method).
    pub(crate) is_enforced: bool,
    /// Whether it is stopped, and no known release tells how to convert its replies.
    pub(crate) passes_reply_whole: bool,
    /// The fields that the policy lists in `reply.lacks`.
    pub(crate) declared_lacks: Option<Vec<String>>,
    /// The fields that callers have gone without so far. Without `reply.lacks`, these are accepted.
    pub(crate) lacks_so_far: Vec<String>,
    /// The latest reflected descriptors that the rule fitted, with the names that it uses.
    pub(crate) fitted: Option<DescriptorPool>,
    /// The first such descriptors, if it has `lift.from`. Legacy clients outlive that message in the service.
    pub(crate) with_legacy_form: Option<DescriptorPool>,
    /// The renames that had to be undone for that, in words.
    pub(crate) renames: Vec<String>,
    /// The request fields that a first load took out of the rule, in words.
    pub(crate) retired: Vec<String>,
    /// What its plan takes the fields of a batch's reply for.
    pub(crate) reply_fields: Vec<super::ReplyField>,
}

impl Policy {
    /// Why the rule of the method at `path` may not merge, whatever its mode.
    #[doc(hidden)]
    pub fn stop(&self, path: &str) -> Option<&Stop> {
        self.extensions().standings.get(path)?.stop.as_ref()
    }

    /// How the running releases differ from the plan of the method at `path`.
    #[doc(hidden)]
    pub fn rivals(&self, path: &str) -> Option<&Rivals> {
        Some(&self.extensions().standings.get(path)?.rivals)
    }

    /// Whether the plan of the method at `path` can turn a batch's reply into the caller's. A stopped rule
    /// needs that at a server that has only the batch method.
    #[doc(hidden)]
    pub fn converts_replies(&self, path: &str) -> bool {
        let standing = self.extensions().standings.get(path);
        standing.is_none_or(|standing| !standing.passes_reply_whole)
    }

    /// What the rule of the method at `path` takes the fields of a batch's reply for.
    #[doc(hidden)]
    pub fn reply_fields(&self, path: &str) -> &[super::ReplyField] {
        let standing = self.extensions().standings.get(path);
        standing.map_or(&[], |standing| &standing.reply_fields)
    }

    /// `reply.lacks` of the method at `path`, if that is written.
    #[doc(hidden)]
    pub fn accepted_fields(&self, path: &str) -> Option<&[String]> {
        self.extensions()
            .standings
            .get(path)?
            .declared_lacks
            .as_deref()
    }

    /// The path of each enforced rule, with its stop if it has one.
    #[doc(hidden)]
    pub fn enforced_rules(&self) -> impl Iterator<Item = (&str, Option<&Stop>)> {
        self.extensions()
            .standings
            .iter()
            .filter_map(|(path, standing)| {
                let method = self.methods.iter().find(|method| method.path == *path);
                let is_enforced =
                    method.map_or(standing.is_enforced, |method| method.mode == Mode::Enforce);
                is_enforced.then_some((&**path, standing.stop.as_ref()))
            })
    }

    /// What has become of the retired request fields that the rule of the method at `path` names.
    pub(crate) fn retired(&self, path: &str) -> &[String] {
        let standing = self.extensions().standings.get(path);
        standing.map_or(&[], |standing| &standing.retired)
    }

    /// The stops of all rules, by their paths.
    pub(crate) fn stops(&self) -> impl Iterator<Item = (&str, &Stop)> {
        let all = self.extensions().standings.iter();
        all.filter_map(|(path, standing)| Some((&**path, standing.stop.as_ref()?)))
    }
}
