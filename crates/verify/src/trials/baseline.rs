//! Holds the *baseline* of a method: what its calls return and store when they are sent directly.
//! `Lab` measures it, and `judge` compares the trials with it.
//!
//! - A *template* is a sample from which the trials make calls.
//! - The *scope* is what all calls of a batch must have in common, such as their parent or tenant.
//! - A template is *fresh* if it has placeholders outside the scope, so that each of its calls has
//!   new keys. Otherwise it has *fixed keys*.

use std::{cell::RefCell, collections::BTreeSet, rc::Rc};

use ferry_layers::wire::{Piece, rules::StatusRule};
use ferry_policy::{Effect, Method, compare::Difference};

use super::compare::{Allowed, Answer, Comparison};
use crate::samples::{
    Sample, Samples, has_value,
    oddity::{Oddity, leaves},
    run::Run,
    template::Needs,
};

/// A sample from which calls are made, with the other samples that concern its records.
pub(crate) struct Template<'a> {
    pub(crate) sample: &'a Sample,
    /// The samples that create the records which a call needs.
    pub(crate) setups: Vec<&'a Sample>,
    /// The reads that may show what a call has stored.
    pub(crate) reads: Vec<&'a Sample>,
    /// The writes that update or delete a call's records.
    pub(crate) later_writes: Vec<&'a Sample>,
    /// Whether each call has new keys.
    pub(crate) is_fresh: bool,
    /// The masked answer to a direct call.
    pub(crate) answer: Option<Answer>,
}

impl<'a> Template<'a> {
    pub(crate) fn is_accepted(&self) -> bool {
        self.answer
            .as_ref()
            .is_some_and(|answer| answer.accepts(self.sample))
    }

    /// Returns whether this is a read of a fixed key that found no record: its direct reply has no
    /// parts, or only repeats values of the request.
    pub(crate) fn is_miss(&self, rule: &Method) -> bool {
        let asked = leaves(&self.sample.request);
        let is_empty = |answer: &Answer| match &rule.plan.reply().split {
            Some(parts) if rule.path == rule.target => !has_value(answer.reply(), &parts.name),
            _ => {
                answer.is_ok()
                    && answer.reply().as_object().is_some_and(|fields| {
                        fields
                            .values()
                            .all(|value| asked.iter().any(|(_, key)| *key == value))
                    })
            }
        };
        rule.plan.rules().read && !self.is_fresh && self.answer.as_ref().is_some_and(is_empty)
    }

    /// Returns the samples that delete a call's records, or none if the template has fixed keys.
    pub(crate) fn deletes(&self) -> Vec<&'a Sample> {
        let mut writes = [&[self.sample], &self.later_writes[..]].concat();
        writes.retain(|write| write.effect == Effect::Delete && self.is_fresh);
        writes
    }
}

/// A call that is ready to be sent: the records that it needs have been created.
#[derive(Clone)]
pub(crate) struct Call {
    /// The index of the call's template in `Baseline::templates`.
    pub(crate) template: usize,
    pub(crate) run: Run,
    pub(crate) piece: Piece,
    pub(crate) oddity: Oddity,
}

/// The result of reading a write back: the answer to each of its template's reads, or `None` if
/// that read could not be made. If no read shows the method's writes, a last element holds the
/// answer to repeating the write, such as ALREADY_EXISTS.
pub(crate) type Stored = Vec<Option<Answer>>;

/// The answer to a direct call, and what the call stored.
pub(crate) struct Outcome {
    pub(crate) answer: Answer,
    pub(crate) stored: Stored,
    /// The answers to the reads that need a value from the call's reply, such as an id that the
    /// server assigns.
    pub(crate) followed: Stored,
}

pub(crate) struct Baseline<'a> {
    /// The rule by which the trials' batches are made.
    pub(crate) rule: Method,
    /// All samples of the method.
    pub(crate) samples: Vec<&'a Sample>,
    /// How many of the first `templates` make the valid calls. Templates with fixed keys count only
    /// if there is no fresh one.
    pub(crate) valid: usize,
    /// The valid templates, followed by those that make unusual calls. All are in one partition.
    pub(crate) templates: Vec<Template<'a>>,
    /// The placeholders of the scope, whose values all calls share.
    pub(crate) shared: Needs,
    /// Whether the method writes fixed keys, and each trial gets a new scope so that its records
    /// are new.
    pub(crate) is_scoped: bool,
    /// Compares the method's own answers.
    pub(crate) answers: RefCell<Comparison>,
    /// Compares the answers of the reads that check what was stored.
    pub(crate) records: RefCell<Comparison>,
    /// For each valid template of a write, what reading back shows without the call. `applied` has
    /// the outcome of the call.
    pub(crate) unapplied: Vec<Stored>,
    pub(crate) applied: Vec<Rc<Outcome>>,
}

impl<'a> Baseline<'a> {
    /// Creates an empty baseline. Answers may differ in the ways that are `allowed`.
    pub(crate) fn new(rule: &Method, samples: &'a Samples, allowed: Allowed) -> Self {
        Self {
            rule: rule.clone(),
            samples: samples
                .all()
                .filter(|sample| sample.selector == rule.path[1..])
                .collect(),
            valid: 0,
            templates: Vec::new(),
            shared: Needs::default(),
            is_scoped: false,
            answers: RefCell::new(Comparison::new(allowed.clone())),
            // `reply.lacks` excuses a field in the write's reply, but the field must still be
            // stored.
            records: RefCell::new(Comparison::new(Allowed {
                lacks: Vec::new(),
                ..allowed
            })),
            unapplied: Vec::new(),
            applied: Vec::new(),
        }
    }

    pub(crate) fn selector(&self) -> &str {
        &self.rule.path[1..]
    }

    pub(crate) fn is_read(&self) -> bool {
        self.rule.plan.rules().read
    }

    pub(crate) fn is_fresh(&self) -> bool {
        self.templates[0].is_fresh
    }

    /// Returns whether the method is a write, and no trial meets the records of an earlier one.
    pub(crate) fn writes_new_records(&self) -> bool {
        !self.is_read() && (self.is_fresh() || self.is_scoped)
    }

    /// Returns how many distinct valid calls can be made.
    pub(crate) fn distinct(&self) -> usize {
        if self.is_fresh() {
            usize::MAX
        } else {
            self.valid
        }
    }

    /// Returns whether there is any way to see that an accepted write was stored.
    pub(crate) fn can_read_back(&self) -> bool {
        let mut followed = self.applied.iter().flat_map(|it| &it.followed).flatten();
        (0..self.valid).any(|template| self.shows_write(template)) || followed.any(Answer::is_ok)
    }

    pub(crate) fn sample(&self, call: &Call) -> &'a Sample {
        self.templates[call.template].sample
    }

    /// Returns whether reading back shows that a call of this valid `template` was applied, without
    /// using the call's reply.
    pub(crate) fn shows_write(&self, template: usize) -> bool {
        let both = self.unapplied.get(template).zip(self.applied.get(template));
        both.is_some_and(|(before, after)| self.stored_difference(before, &after.stored).is_some())
    }

    /// Returns whether the `answer` to a write differs from a valid call's in a field that one of
    /// the rules `errors` reads.
    pub(crate) fn reports_failure(&self, answer: &Answer, errors: &[StatusRule]) -> bool {
        let paths = errors
            .iter()
            .flat_map(|error| error.codes.iter().chain([&error.at]).chain(&error.message));
        let fields = BTreeSet::from_iter(paths.filter_map(|path| path.name.rsplit('.').next()));
        let differences = self
            .answers
            .borrow()
            .differences(&self.applied[0].answer, answer);
        let mut steps = differences
            .iter()
            .flat_map(|difference| difference.field.split(['.', '[']));
        steps.any(|step| fields.contains(step))
    }

    /// Returns the first difference between two results of reading back.
    pub(crate) fn stored_difference(
        &self,
        expected: &Stored,
        stored: &Stored,
    ) -> Option<Difference> {
        stored_difference(&self.records.borrow(), expected, stored)
    }
}

pub(crate) fn learn_stored(records: &mut Comparison, one: &Stored, other: &Stored) {
    for pair in one.iter().zip(other) {
        if let (Some(one), Some(other)) = pair {
            records.learn(one, other);
        }
    }
}

pub(crate) fn stored_difference(
    records: &Comparison,
    expected: &Stored,
    stored: &Stored,
) -> Option<Difference> {
    let mut pairs = expected.iter().zip(stored);
    pairs.find_map(|(expected, stored)| records.first(expected.as_ref()?, stored.as_ref()?))
}
