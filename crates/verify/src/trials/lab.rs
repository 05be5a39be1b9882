//! Prepares and sends the calls of one method's trials.
//!
//! A [`Lab`] makes any number of calls from the method's samples, and creates the records that each
//! call needs. It measures the [`Baseline`] by sending such calls directly, reads writes back, and
//! deletes the records at the end. `baseline.rs` defines *template*, *scope* and *fresh*.

use std::{cell::RefCell, collections::BTreeSet, ops::Deref, rc::Rc};

use anyhow::Result;
use bytes::Bytes;
use ferry_draft::Effect;
use ferry_policy::Method;
use ferry_proxy::upstream::Replies;
use ferry_wire::Piece;
use futures_util::future::try_join_all;
use serde_json::Value;
use tonic::Status;

use super::{
    baseline::{Baseline, Call, Outcome, Stored, Template, learn_stored},
    compare::{Allowed, Answer},
    server::{Server, keep_reply},
};
use crate::samples::{
    Sample, Samples, choice,
    oddity::{Change, Oddity, leaves},
    relations,
    run::Run,
    sharing::mergeable,
    template::Needs,
};

/// The most samples of a method that its trials use.
pub(crate) const MAX_SAMPLES: usize = 16;
/// How many calls have their records created, or deleted, concurrently.
pub(crate) const PREPARED_AT_ONCE: usize = 16;

/// The baseline of one method, with the means to make further calls at the server.
pub(crate) struct Lab<'a> {
    pub(crate) server: &'a Server,
    baseline: Baseline<'a>,
    /// The run that created the current scope, whose values all calls share.
    common: RefCell<Run>,
    /// The samples that create the scope.
    scope_setups: Vec<&'a Sample>,
    /// Whether reading back also repeats the write, because no read shows that it was applied.
    repeats: bool,
    /// The calls whose records a sample can delete.
    deletable: RefCell<Vec<Deletable>>,
    all_samples: &'a Samples,
}

/// A call whose records are to be deleted at the end. Samples are identified by line number, since
/// the call's template may have been moved or dropped by then.
struct Deletable {
    call: Call,
    line: usize,
    deletes: Vec<usize>,
}

/// Why none of a method's samples can be used for trials.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Unusable {
    NoneMerges,
    /// The first sample that can merge got `code`, when it was sent after only its own setups.
    Refused {
        line: usize,
        code: String,
        has_fixed_key: bool,
    },
}

impl Unusable {
    fn refused(sample: &Sample, answer: &Answer) -> Self {
        let code = if answer.is_ok() {
            "a refusal inside its reply"
        } else {
            answer.status().0
        };
        Self::Refused {
            line: sample.line,
            code: code.to_owned(),
            has_fixed_key: sample.needs.is_empty(),
        }
    }
}

impl<'a> Deref for Lab<'a> {
    type Target = Baseline<'a>;

    fn deref(&self) -> &Self::Target {
        &self.baseline
    }
}

impl<'a> Lab<'a> {
    /// Opens a lab with all samples of the method. Returns `None` if no sample both can merge and
    /// succeeds.
    pub(crate) async fn open(
        server: &'a Server,
        samples: &'a Samples,
        rule: &Method,
        allowed: Allowed,
    ) -> Result<Option<Self>> {
        Ok(Self::open_with(server, samples, rule, allowed, |_| true)
            .await?
            .ok())
    }

    /// Opens a lab with the method's samples that are `wanted`, and measures their baseline. The
    /// inner error says why none of them can be used.
    pub(crate) async fn open_with(
        server: &'a Server,
        samples: &'a Samples,
        rule: &Method,
        allowed: Allowed,
        wanted: fn(&Sample) -> bool,
    ) -> Result<Result<Self, Unusable>> {
        let callable = Vec::from_iter(samples.all().filter(|it| server.may_call(it)));
        let mut baseline = Baseline::new(rule, samples, allowed);
        baseline.samples.retain(|sample| wanted(sample));
        let mut own = choice::ranked(rule, &baseline.samples, &callable);
        own.truncate(MAX_SAMPLES);
        let mut lab = Self {
            server,
            baseline,
            common: RefCell::new(Run::fresh()),
            scope_setups: Vec::new(),
            repeats: false,
            deletable: RefCell::default(),
            all_samples: samples,
        };
        let first = match lab.find_scope(&own, &callable).await? {
            Ok(first) => first,
            Err(unusable) => return Ok(Err(unusable)),
        };
        for sample in own.iter().filter(|it| it.metadata == first.0.metadata) {
            lab.add_template(sample, &callable, &first.1).await?;
        }
        lab.baseline.templates.sort_by_key(|it| {
            let is_valid = it.is_accepted();
            (!is_valid, !it.is_fresh, it.is_miss(rule))
        });
        let valid = lab.templates.iter();
        let valid = valid.take_while(|it| it.is_accepted());
        let valid = Vec::from_iter(valid.map(|it| it.is_fresh));
        let fresh = valid.iter().filter(|is_fresh| **is_fresh).count();
        lab.baseline.valid = if fresh > 0 { fresh } else { valid.len() };
        // Treat lookups of absent records as unusual calls, if at least two other reads can form a
        // batch.
        let hits = lab.templates[..lab.valid]
            .iter()
            .filter(|template| !template.is_miss(rule))
            .count();
        if hits > 1 {
            lab.baseline.valid = hits;
        }
        lab.baseline.is_scoped &= fresh == 0 && lab.valid > 1;
        if lab.valid > 0 && !lab.is_read() {
            // Drop the accepted writes with fixed keys, if there are fresh ones. Each would meet
            // the records of its own earlier calls.
            let fixed = lab.valid..valid.len();
            lab.baseline.templates.drain(fixed);
            lab.learn_writes().await?;
        }
        if lab.valid == 0 {
            let refused = lab.templates.first().and_then(|template| {
                Some(Unusable::refused(
                    template.sample,
                    template.answer.as_ref()?,
                ))
            });
            return Ok(Err(refused.unwrap_or(Unusable::NoneMerges)));
        }
        Ok(Ok(lab))
    }

    /// See [`Baseline::find_existing_records`].
    pub(crate) fn find_existing_records(&mut self) {
        self.baseline.find_existing_records();
    }

    /// See [`Baseline::keep_apart_values`].
    pub(crate) async fn keep_apart_values(&mut self) -> Result<()> {
        if self.rule.plan.shape().apart_by.is_empty() {
            return Ok(());
        }
        let mut values = vec![[BTreeSet::new(), BTreeSet::new()]; self.valid];
        for (template, both) in values.iter_mut().enumerate() {
            for own in both {
                if let Some(call) = self.call(template, &Oddity::None).await? {
                    own.extend(self.rule.plan.apart_values(&call.piece));
                }
            }
        }
        self.baseline.keep_apart_values(&values);
        Ok(())
    }

    /// Finds and creates the scope: the placeholders of those values that change a call's
    /// partition. Returns the first sample that can merge and succeeds, and its partition.
    async fn find_scope(
        &mut self,
        own: &[&'a Sample],
        all: &[&'a Sample],
    ) -> Result<Result<(&'a Sample, Bytes), Unusable>> {
        let mut refused = None;
        for sample in own {
            let setups = relations::setups(sample, all, &Needs::default());
            let attempt = async || {
                let mut run = self.server.set_up(&setups, Run::fresh()).await?;
                let Some(piece) = self.piece(sample, &Oddity::None, &mut run) else {
                    return Ok(None);
                };
                let answer = self.server.call(None, sample, piece.message().clone());
                Ok(Some((answer.await?, run, piece)))
            };
            let Some((answer, mut run, piece)) = self.server.with_retries(attempt).await? else {
                continue;
            };
            if !answer.accepts(sample) {
                refused.get_or_insert_with(|| Unusable::refused(sample, &answer));
                continue;
            }
            let mut shared = Needs::default();
            for (pointer, value) in leaves(&sample.request) {
                let unknown = Oddity::Changed(pointer, Change::Unknown { is_fresh: true });
                let other = self.piece(sample, &unknown, &mut run);
                if other.is_some_and(|other| other.partition() != piece.partition()) {
                    shared.extend(&Needs::of(value));
                }
            }
            if self.rule.plan.shape().merges_equal {
                shared = sample.needs.clone();
            }
            self.baseline.shared = relations::with_sources(shared, all);
            self.baseline.is_scoped = !self.is_read()
                && !self.rule.plan.shape().merges_equal
                && !self.shared.is_empty()
                && sample.needs.without(&self.shared).is_empty()
                && !relations::reads_in_scope(sample, all).is_empty();
            self.scope_setups = setups;
            self.common.replace(run);
            return Ok(Ok((sample, piece.partition().clone())));
        }
        Ok(Err(refused.unwrap_or(Unusable::NoneMerges)))
    }

    async fn add_template(
        &mut self,
        sample: &'a Sample,
        all: &[&'a Sample],
        partition: &Bytes,
    ) -> Result<()> {
        let setups = relations::setups(sample, all, &self.shared);
        let made = [&setups[..], &[sample]].concat();
        let mut reads = relations::reads(sample, &setups, all, &self.shared);
        let is_fresh = !sample.needs.without(&self.shared).is_empty();
        if self.is_scoped && !is_fresh {
            reads = relations::reads_in_scope(sample, all);
            let mut taken = self.templates.iter().flat_map(|template| &template.reads);
            if taken.any(|other| reads.iter().any(|read| read.line == other.line)) {
                return Ok(());
            }
        }
        let template = Template {
            sample,
            later_writes: relations::later_writes(&made, all, &self.shared),
            reads,
            setups,
            is_fresh,
            answer: None,
        };
        self.baseline.templates.push(template);
        let place = self.templates.len() - 1;
        let attempt = async || match self.call(place, &Oddity::None).await? {
            Some(call) if call.piece.partition() != partition => Ok(None),
            Some(_) if self.is_scoped => {
                self.with_call(place, &Oddity::None, async |call| self.send(&call).await)
                    .await
            }
            Some(call) => self.send(&call).await.map(Some),
            None => Ok(None),
        };
        let answer = self.server.with_retries(attempt).await?;
        match answer {
            Some(_) => self.baseline.templates[place].answer = answer,
            None => _ = self.baseline.templates.pop(),
        }
        Ok(())
    }

    /// Learns which fields vary between equal writes, and how to see whether a write was applied:
    /// by the reads, or else by repeating it.
    async fn learn_writes(&mut self) -> Result<()> {
        for template in 0..self.valid {
            let send = async |call: Call| self.send(&call).await;
            if let Some(second) = self.with_call(template, &Oddity::None, send).await?
                && let Some(first) = &self.templates[template].answer
            {
                self.answers.borrow_mut().learn(first, &second);
            }
        }
        for repeats in [false, true] {
            self.repeats = repeats;
            self.baseline.unapplied.clear();
            self.baseline.applied.clear();
            for template in 0..self.valid {
                let Some((unapplied, applied)) = self.both_states(template).await? else {
                    break;
                };
                self.baseline.unapplied.push(unapplied);
                self.baseline.applied.push(Rc::new(applied));
            }
            let failing = self.applied.len()..self.valid;
            self.baseline.templates.drain(failing);
            self.baseline.valid = self.applied.len();
            self.learn_again().await?;
            if let Some(shown) = (0..self.valid).find(|template| self.shows_write(*template)) {
                // Put a template whose write is visible first, since most trials vary the first
                // one. A recording may have failed inside an OK reply.
                if self.is_scoped {
                    self.baseline.templates.swap(0, shown);
                    self.baseline.unapplied.swap(0, shown);
                    self.baseline.applied.swap(0, shown);
                }
                break;
            }
        }
        Ok(())
    }

    async fn both_states(&self, template: usize) -> Result<Option<(Stored, Outcome)>> {
        let read = async |unsent: Call| self.read_back(&unsent).await;
        let Some(unapplied) = self.with_call(template, &Oddity::None, read).await? else {
            return Ok(None);
        };
        let applied = self.outcome_of(template, &Oddity::None).await?;
        let applied = applied.filter(|outcome| outcome.answer.is_ok());
        Ok(applied.map(|applied| (unapplied, applied)))
    }

    /// Repeats the valid writes directly, to learn further varying fields. After the trials, this
    /// finds every timestamp that has advanced during them.
    pub(crate) async fn learn_again(&self) -> Result<()> {
        for (template, (unapplied, applied)) in self.unapplied.iter().zip(&self.applied).enumerate()
        {
            let Some((unapplied_now, now)) = self.both_states(template).await? else {
                continue;
            };
            self.answers
                .borrow_mut()
                .learn(&applied.answer, &now.answer);
            let mut records = self.records.borrow_mut();
            learn_stored(&mut records, unapplied, &unapplied_now);
            learn_stored(&mut records, &applied.stored, &now.stored);
            learn_stored(&mut records, &applied.followed, &now.followed);
        }
        Ok(())
    }

    pub(crate) fn piece(&self, sample: &Sample, oddity: &Oddity, run: &mut Run) -> Option<Piece> {
        let request = oddity.apply(run.expand(&sample.request).ok()?, run)?;
        mergeable(&self.rule, &sample.encode(&request).ok()?)
    }

    /// Prepares a new call of a `template`, and creates the records that it needs. Returns `None`
    /// if the call cannot be made, or would be unbatched.
    pub(crate) async fn call(&self, template: usize, oddity: &Oddity) -> Result<Option<Call>> {
        self.server
            .with_retries(async || self.prepare(template, oddity).await)
            .await
    }

    /// Creates a new scope for the following calls, if `Baseline::is_scoped` is set. Call this at
    /// the start of each trial.
    pub(crate) async fn renew_scope(&self) -> Result<()> {
        if self.is_scoped {
            self.common.replace(self.new_scope().await?);
        }
        Ok(())
    }

    async fn new_scope(&self) -> Result<Run> {
        self.server.set_up(&self.scope_setups, Run::fresh()).await
    }

    /// Prepares `count` valid calls to fill a batch. None has the key of a further call of the
    /// first template. If the keys are fixed, they repeat among the fillers, unless `apart_by` keeps
    /// them apart. There are then fewer fillers.
    pub(crate) async fn fillers(&self, count: usize) -> Result<Vec<Call>> {
        if self.has_fixed_apart_values {
            return self
                .calls(1, count.min(self.valid - 1), &Oddity::None)
                .await;
        }
        if !self.is_scoped {
            return self.calls(0, count, &Oddity::None).await;
        }
        let distinct = self.calls(1, self.valid - 1, &Oddity::None).await?;
        Ok(distinct.into_iter().cycle().take(count).collect())
    }

    /// Prepares a call that is to be sent directly, and returns the result of `step` for it. If
    /// `Baseline::is_scoped` is set, the call gets its own scope. After a `Trouble`, starts over
    /// with a new call.
    pub(crate) async fn with_call<T>(
        &self,
        template: usize,
        oddity: &Oddity,
        step: impl AsyncFn(Call) -> Result<T>,
    ) -> Result<Option<T>> {
        let attempt = async || match self.prepare_apart(template, oddity).await? {
            Some(call) => step(call).await.map(Some),
            None => Ok(None),
        };
        self.server.with_retries(attempt).await
    }

    async fn prepare_apart(&self, template: usize, oddity: &Oddity) -> Result<Option<Call>> {
        if !self.is_scoped {
            return self.prepare(template, oddity).await;
        }
        let run = self.new_scope().await?.sharing(&self.shared);
        self.prepare_in(run, template, oddity).await
    }

    async fn prepare(&self, template: usize, oddity: &Oddity) -> Result<Option<Call>> {
        let run = self.common.borrow().sharing(&self.shared);
        self.prepare_in(run, template, oddity).await
    }

    async fn prepare_in(&self, run: Run, template: usize, oddity: &Oddity) -> Result<Option<Call>> {
        let Template {
            sample,
            setups,
            later_writes,
            ..
        } = &self.templates[template];
        let mut run = self.server.set_up(setups, run).await?;
        if let Some(write) = later_writes
            .iter()
            .find(|write| *oddity == Oddity::After(write.line))
        {
            self.server.run(write, &mut run).await?;
        }
        let Some(piece) = self.piece(sample, oddity, &mut run) else {
            return Ok(None);
        };
        // Skip a change of the scope. Such a call shares no batch with valid ones, and may reach
        // someone else's records.
        if matches!(oddity, Oddity::Changed(..))
            && self
                .piece(sample, &Oddity::None, &mut run)
                .is_none_or(|valid| valid.partition() != piece.partition())
        {
            return Ok(None);
        }
        if *oddity == Oddity::Repeated {
            self.server
                .call(None, sample, piece.message().clone())
                .await?;
        }
        let call = Call {
            template,
            run,
            piece,
            oddity: oddity.clone(),
        };
        let deletes = self.templates[template].deletes();
        if !deletes.is_empty() {
            self.deletable.borrow_mut().push(Deletable {
                call: call.clone(),
                line: sample.line,
                deletes: deletes.iter().map(|delete| delete.line).collect(),
            });
        }
        Ok(Some(call))
    }

    /// Deletes the records of all calls so far, as far as the samples include deletes for them.
    /// Never takes an id from the reply to a batch, since it might belong to another record.
    pub(crate) async fn clean_up(&self) -> Result<()> {
        let delete = async |deletable: &Deletable| {
            let call = &deletable.call;
            let is_own = |template: &Template<'_>| template.sample.line == deletable.line;
            let mut run = match self.templates.iter().position(is_own) {
                Some(template) => self.with_predicted(&Call {
                    template,
                    ..call.clone()
                }),
                None => call.run.clone(),
            };
            let samples = self.all_samples.all();
            for delete in samples.filter(|it| deletable.deletes.contains(&it.line)) {
                self.server
                    .with_retries(async || self.server.run(delete, &mut run).await)
                    .await?;
            }
            anyhow::Ok(())
        };
        for calls in self.deletable.take().chunks(PREPARED_AT_ONCE) {
            try_join_all(calls.iter().map(&delete)).await?;
        }
        Ok(())
    }

    /// Prepares up to `count` calls with this `oddity`. They use the valid templates in turn,
    /// starting with the template `first`.
    pub(crate) async fn calls(
        &self,
        first: usize,
        count: usize,
        oddity: &Oddity,
    ) -> Result<Vec<Call>> {
        let templates = Vec::from_iter((first..first + count).map(|place| place % self.valid));
        let mut calls = Vec::new();
        for templates in templates.chunks(PREPARED_AT_ONCE) {
            let preparing = templates.iter().map(|it| self.call(*it, oddity));
            calls.extend(try_join_all(preparing).await?.into_iter().flatten());
        }
        Ok(calls)
    }

    /// Sends `call` directly, and returns its masked answer. If an unusual call gets a transient
    /// status, a valid call follows as a control.
    pub(crate) async fn send(&self, call: &Call) -> Result<Answer> {
        let (server, sample) = (self.server, self.sample(call));
        let message = call.piece.message().clone();
        if call.oddity == Oddity::None {
            return Ok(server.call(None, sample, message).await?.masked(&call.run));
        }
        let result = server.call_once(None, sample, message).await;
        let control = async || {
            if let Some(valid) = self.prepare_apart(0, &Oddity::None).await? {
                _ = server
                    .call_once(None, self.sample(&valid), valid.piece.message().clone())
                    .await?;
            }
            Ok(())
        };
        let kind = call.oddity.to_string();
        let result = server
            .attribute(self.selector(), &kind, result, control)
            .await?;
        Ok(Answer::of(result, &sample.method.output()).masked(&call.run))
    }

    /// Sends `calls`, which must be of one partition, straight to the batch method. `kind` names
    /// this kind of batch for `Server::attribute`.
    pub(crate) async fn send_batch(
        &self,
        kind: &str,
        calls: &[&Call],
    ) -> Result<Result<Replies, Status>> {
        let result = self.batch_once(calls).await;
        let control = async || {
            self.renew_scope().await?;
            if let [one, other] = &self.calls(0, 2, &Oddity::None).await?[..] {
                _ = self.batch_once(&[one, other]).await?;
            }
            Ok(())
        };
        // A batch of two distinct valid calls is the same as the control, so it cannot be blamed.
        if calls.len() == 2
            && calls[0].piece.message() != calls[1].piece.message()
            && calls
                .iter()
                .all(|call| call.oddity == Oddity::None && call.template < self.valid)
        {
            return result;
        }
        self.server
            .attribute(self.selector(), kind, result, control)
            .await
    }

    pub(crate) async fn batch_once(&self, calls: &[&Call]) -> Result<Result<Replies, Status>> {
        self.server
            .charge(calls.iter().map(|call| self.sample(call).records()).sum())?;
        let pieces = Vec::from_iter(calls.iter().map(|call| &call.piece));
        let message = self.rule.plan.rewritten(&pieces, false).into();
        self.server
            .send(None, &self.rule.target, self.sample(calls[0]), message)
            .await
    }

    /// Makes a new direct write of this kind, and returns its outcome.
    pub(crate) async fn outcome_of(
        &self,
        template: usize,
        oddity: &Oddity,
    ) -> Result<Option<Outcome>> {
        self.with_call(template, oddity, async |call| self.outcome(&call).await)
            .await
    }

    /// Sends the write `call` directly, and reads it back.
    pub(crate) async fn outcome(&self, call: &Call) -> Result<Outcome> {
        let answer = self.send(call).await?;
        Ok(Outcome {
            stored: self.read_back(call).await?,
            followed: self.follow(call, &answer).await?,
            answer,
        })
    }

    /// Reads back the records of a write. This may repeat the write, so do it only once for each
    /// call.
    pub(crate) async fn read_back(&self, call: &Call) -> Result<Stored> {
        let template = &self.templates[call.template];
        let mut run = self.with_predicted(call);
        let mut stored = Vec::new();
        for read in &template.reads {
            stored.push(self.read(read, &mut run).await?);
        }
        if self.repeats {
            let again = Call {
                oddity: Oddity::Repeated,
                ..call.clone()
            };
            stored.push(Some(self.send(&again).await?));
        }
        Ok(stored)
    }

    fn with_predicted(&self, call: &Call) -> Run {
        let mut run = call.run.clone();
        if let Some((name, reply)) = self.sample(call).name.as_ref().zip(self.predicted(call)) {
            run.on_reply(name, reply);
        }
        run
    }

    /// Predicts the reply to `call` from its template's answer, without the fields that vary. Reads
    /// that use the reply need this if a refused batch returned none.
    fn predicted(&self, call: &Call) -> Option<Value> {
        let answer = self.templates[call.template].answer.as_ref()?;
        let mut reply = answer.reply().clone();
        for (pointer, _) in leaves(answer.reply()) {
            let field = format!("reply{}", pointer.replace("/0", "").replace('/', "."));
            let value = reply.pointer_mut(&pointer)?;
            *value = match self.answers.borrow().varies(&field) {
                true => Value::Null,
                false => call.run.clone().expand(value).unwrap_or_default(),
            };
        }
        Some(self.sample(call).in_both_forms(reply))
    }

    /// Makes the reads that need an unpredictable value from this `answer` to a write, such as an
    /// assigned id. A read that `read_back` can make without the answer gives `None`.
    pub(crate) async fn follow(&self, call: &Call, answer: &Answer) -> Result<Stored> {
        let Template { sample, reads, .. } = &self.templates[call.template];
        let mut followed = Vec::new();
        let Some(name) = &sample.name else {
            return Ok(followed);
        };
        let mut predicted = call.run.clone();
        predicted.on_reply(name, self.predicted(call).unwrap_or_default());
        let mut run = call.run.clone();
        keep_reply(sample, answer, &mut run);
        for read in reads.iter().filter(|it| it.needs.replies.contains(name)) {
            let is_known = read.message(&mut predicted).ok() == read.message(&mut run).ok();
            followed.push(match is_known {
                true => None,
                false => self.read(read, &mut run).await?,
            });
        }
        Ok(followed)
    }

    async fn read(&self, read: &Sample, run: &mut Run) -> Result<Option<Answer>> {
        debug_assert_eq!(read.effect, Effect::Read);
        let answer = self.server.run(read, run).await?;
        Ok(answer.map(|answer| answer.masked(run)))
    }
}
