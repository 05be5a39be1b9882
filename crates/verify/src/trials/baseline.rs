//! What direct calls of a method get and store. Its trials are judged against that.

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

/// A sample, and the others that are about its records.
pub(crate) struct Template<'a> {
    pub(crate) sample: &'a Sample,
    /// They create what it needs.
    pub(crate) setups: Vec<&'a Sample>,
    /// They may show what it has stored.
    pub(crate) reads: Vec<&'a Sample>,
    /// They update or delete its records.
    pub(crate) later_writes: Vec<&'a Sample>,
    /// Whether each of its calls has other keys.
    pub(crate) is_fresh: bool,
    /// Its answer to a direct call, with placeholders.
    pub(crate) answer: Option<Answer>,
}

impl<'a> Template<'a> {
    pub(crate) fn is_accepted(&self) -> bool {
        self.answer
            .as_ref()
            .is_some_and(|answer| answer.accepts(self.sample))
    }

    /// Whether it is a read of a fixed key, whose direct reply has no parts, or no more than that key.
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

    /// The samples that delete its records.
    pub(crate) fn deletes(&self) -> Vec<&'a Sample> {
        let mut writes = [&[self.sample], &self.later_writes[..]].concat();
        writes.retain(|write| write.effect == Effect::Delete && self.is_fresh);
        writes
    }
}

/// A call whose records exist, and which has not been sent.
#[derive(Clone)]
pub(crate) struct Call {
    /// The place of its template.
    pub(crate) template: usize,
    pub(crate) run: Run,
    pub(crate) piece: Piece,
    pub(crate) oddity: Oddity,
}

/// What the server shows of a call's records: the answer to each read that could be made, and last,
/// if no read shows a write, the answer to the call when it is made once more.
pub(crate) type Stored = Vec<Option<Answer>>;

/// What a direct call gets and does.
pub(crate) struct Outcome {
    pub(crate) answer: Answer,
    pub(crate) stored: Stored,
    /// The answers to the reads that need its reply, for an id that the server assigns.
    pub(crate) followed: Stored,
}

pub(crate) struct Baseline<'a> {
    /// The rule by which the trials' batches are made.
    pub(crate) rule: Method,
    /// All samples of its method.
    pub(crate) samples: Vec<&'a Sample>,
    /// How many templates make the valid calls. Those with fixed keys do so only if there are no others.
    pub(crate) valid: usize,
    /// Those, and then the others. All can share a batch.
    pub(crate) templates: Vec<Template<'a>>,
    /// What all calls share, such as their parent.
    pub(crate) shared: Needs,
    /// Whether its writes have fixed keys, so that each trial takes new values for what they share.
    pub(crate) is_scoped: bool,
    /// For the method's own answers.
    pub(crate) answers: RefCell<Comparison>,
    /// For what is read back.
    pub(crate) records: RefCell<Comparison>,
    /// For each valid template: what the server shows without its call, and with it.
    pub(crate) unapplied: Vec<Stored>,
    pub(crate) applied: Vec<Rc<Outcome>>,
}

impl<'a> Baseline<'a> {
    /// Answers may differ in what is `allowed`.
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
            // A field that the write's reply lacks must still be stored.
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

    /// Whether it writes, and no trial meets the records of an earlier one.
    pub(crate) fn writes_new_records(&self) -> bool {
        !self.is_read() && (self.is_fresh() || self.is_scoped)
    }

    /// How many valid calls can differ from each other.
    pub(crate) fn distinct(&self) -> usize {
        if self.is_fresh() {
            usize::MAX
        } else {
            self.valid
        }
    }

    /// Whether anything shows that an accepted write was stored.
    pub(crate) fn can_read_back(&self) -> bool {
        let mut followed = self.applied.iter().flat_map(|it| &it.followed).flatten();
        (0..self.valid).any(|template| self.shows_write(template)) || followed.any(Answer::is_ok)
    }

    pub(crate) fn sample(&self, call: &Call) -> &'a Sample {
        self.templates[call.template].sample
    }

    /// Whether the server shows that a call of this valid `template` was applied, without its reply.
    pub(crate) fn shows_write(&self, template: usize) -> bool {
        let both = self.unapplied.get(template).zip(self.applied.get(template));
        both.is_some_and(|(before, after)| self.stored_difference(before, &after.stored).is_some())
    }

    /// Whether the `answer` to a write differs from a valid one in a field that these `errors` read.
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

    /// The first way in which what is `stored` is not as `expected`.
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
