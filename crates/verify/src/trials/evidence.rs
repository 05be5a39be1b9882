//! Tries what production will bring and samples lack: other orders, a full window, and absent,
//! repeated and invalid keys among valid ones. These batches go straight to the server, so that
//! their replies can be judged under any policy.

use std::{cmp::Reverse, collections::BTreeSet, mem, rc::Rc};

use anyhow::Result;
use ferry_layers::limit::Survey;
use ferry_policy::{Effect, Method};
use tonic::Status;

use super::{
    baseline::{Baseline, Call},
    compare::Answer,
    judge::{self, Judgement, Split},
    lab::{Lab, MAX_SAMPLES},
    large_reads::{self, LargeReads, batch_name},
    proxy::Proxy,
    sequences,
    trial::{Entry, Purpose, Reply, Trial},
};
use crate::samples::{
    Sample, Samples,
    oddity::{Oddity, leaves},
    relations,
    sharing::dotted,
    template::Needs,
};

/// The most calls of a batch that is tried.
const MAX_CALLS: usize = 5_000;
/// The search for the largest batch sends at most so many full windows.
const WINDOWS_SENT: usize = 4;
/// The most further ones that end with a refused call, each with another status.
const REFUSED_WINDOWS: usize = 3;
/// How many calls of a full window are checked singly.
const CHECKED_IN_WINDOW: usize = 6;
/// The calls of a batch that tests the order. They have 120 orders.
const ORDERED_CALLS: usize = 5;
/// How often a read is sent to see whether its answer changes.
const EQUAL_READS: usize = 3;
/// Upper bounds of the calls in the trials besides the window: for each sample, for each oddity, and further ones.
const CALLS_A_SAMPLE: usize = 20;
const CALLS_AN_ODDITY: usize = 14;
const FURTHER_CALLS: usize = 50;

/// A refusal of batches above some size.
pub(crate) struct Cap {
    /// The most entries that a batch has had.
    pub(crate) accepted: usize,
    pub(crate) refused: usize,
    pub(crate) status: Status,
}

/// A kind of unusual call.
struct Odd {
    template: usize,
    oddity: Oddity,
    /// An entry of that kind, from which others take what to expect.
    model: Entry,
}

/// What the trials of one method have shown.
#[derive(Default)]
pub(crate) struct Evidence {
    pub(crate) trials: Vec<Trial>,
    pub(crate) large_reads: LargeReads,
    pub(crate) cap: Option<Cap>,
    /// Why no batch of valid calls succeeded, if none did.
    pub(crate) no_batch: Option<Status>,
    /// Whether a batch removed a record that it did not name. No further one is sent then.
    pub(crate) removes_records: bool,
    /// Whether the largest batch could be looked for.
    pub(crate) has_tried_window: bool,
    /// The entries with distinct keys in that batch, if it had to repeat the keys of writes.
    pub(crate) distinct_entries: Option<usize>,
    /// The statuses of a read that was sent several times, if they differ.
    pub(crate) changing: Option<String>,
    /// The fields of the reply that count requests, as a position in a log does.
    pub(crate) counters: Vec<String>,
    /// The calls of the largest batch that the server took.
    largest: usize,
    odd: Vec<Odd>,
}

/// The most records that one call of a method writes, with those that it needs.
pub(crate) fn records_a_call(samples: &Samples, selector: &str) -> usize {
    let all = Vec::from_iter(samples.all());
    let records = |sample: &Sample| {
        let setups = relations::setups(sample, &all, &Needs::default());
        sample.records() + setups.iter().map(|it| it.records()).sum::<usize>()
    };
    samples.of(selector).map(records).max().unwrap_or(0)
}

/// The most records that the trials of `rule` write.
pub(crate) fn max_records(samples: &Samples, rule: &Method, is_timed: bool) -> usize {
    let own = Vec::from_iter(samples.of(&rule.path[1..]));
    let changes = own.iter().map(|it| Oddity::max_changes(it));
    let selectors = own.iter().map(|it| Oddity::selectors_of(it).len());
    let count = own.len().min(MAX_SAMPLES);
    let oddities = count + changes.max().unwrap_or(0) + selectors.max().unwrap_or(0);
    // A write may be made once more, to see whether it was applied.
    let small = 2 * (CALLS_A_SAMPLE * count + CALLS_AN_ODDITY * oddities + FURTHER_CALLS);
    let windows = if rule.plan.rules().merges_equal {
        0
    } else if rule.plan.rules().read {
        1
    } else {
        WINDOWS_SENT + REFUSED_WINDOWS + 1
    };
    let window = windows * (rule.window.max_entries.get() as usize).min(MAX_CALLS);
    let repeated = if rule.plan.rules().read {
        0
    } else {
        sequences::MAX_CALLS
    };
    let timed = if is_timed { Survey::MAX_CALLS } else { 0 };
    let deleted = usize::from(samples.all().any(|sample| sample.effect == Effect::Delete));
    (1 + deleted) * (small + repeated + window + timed) * records_a_call(samples, &rule.path[1..])
}

impl Evidence {
    /// Sends each read several times, or sees whether a batch of writes keeps other records. Then sends a batch of two calls.
    pub(crate) async fn begin(lab: &Lab<'_>, samples: &Samples) -> Result<Self> {
        let mut evidence = Self::default();
        if lab.is_read() {
            // One sample may find no record, and so lack the fields that vary.
            for (place, template) in lab.templates.iter().enumerate() {
                if template.is_accepted() {
                    evidence.repeat_read(lab, place).await?;
                }
            }
        } else if lab.writes_new_records() {
            evidence.removes_records = lab.batch_removes_records(samples).await?;
        }
        if evidence.removes_records || lab.rule.plan.rules().merges_equal {
            return Ok(evidence);
        }
        let entries = async || valid_entries(lab, 0, 2, &Oddity::None).await;
        evidence.add(lab, valid("two valid calls"), entries).await?;
        if let Some(trial) = evidence.trials.first()
            && let Split::Refused(status) = judge::split(lab, trial, &lab.rule)
        {
            evidence.no_batch = Some(status);
        }
        Ok(evidence)
    }

    /// Runs the other trials. A large batch counts as accepted if one of these `rules` can divide its reply.
    /// `repeating` are the same rules without deduplication.
    pub(crate) async fn complete(
        &mut self,
        lab: &Lab<'_>,
        rules: &[&Method],
        repeating: &[&Method],
    ) -> Result<()> {
        if self.trials.is_empty() || self.no_batch.is_some() {
            return Ok(());
        }
        let mut rules = rules.to_vec();
        rules.retain(|rule| judge::answers_all(lab, &self.trials[0], rule));
        // Fixed keys fill a window only if the server takes a key twice.
        let takes_equal = lab.is_fresh() || self.twice(lab, 2).await?;
        if lab.is_scoped {
            self.window_of_fixed_keys(lab, &rules).await?;
        } else if takes_equal {
            let mut repeating = repeating.to_vec();
            repeating.retain(|rule| Judgement::of(lab, &self.trials[..1], rule).divides_rightly());
            self.full_window(lab, &rules, &repeating).await?;
        }
        let entries = lab.calls(0, 1, &Oddity::None).await?;
        let entries = entries.first().map_or(1, |it| it.piece.entries() as usize);
        let allowed = lab.rule.window.max_entries.get() as usize;
        let room = self.cap.as_ref().map_or(allowed, |cap| cap.accepted) / entries;
        let room = room.max(2);
        self.orders(lab, room.min(ORDERED_CALLS)).await?;
        self.oddities(lab, room).await?;
        if lab.is_fresh() {
            self.twice(lab, room).await?;
        }
        if lab.is_read() {
            self.selectors(lab, room).await?;
        }
        for pointer in lab.key_fields() {
            for is_first in [true, false] {
                let name = format!("two calls that differ only in {}", dotted(&pointer));
                self.add(lab, (name, Purpose::Odd), async || {
                    lab.siblings(&pointer, is_first).await
                })
                .await?;
            }
        }
        self.counters = lab.server.patiently(async || lab.counters().await).await?;
        lab.learn_again().await
    }

    /// The calls with one changed value that were tried, each with its template. Accepted ones come first.
    pub(super) fn changes(&self) -> Vec<(usize, &Oddity)> {
        let mut odd = Vec::from_iter(
            self.odd
                .iter()
                .filter(|odd| matches!(odd.oddity, Oddity::Changed(..))),
        );
        odd.sort_by_key(|odd| odd.model.twin.is_none());
        odd.iter().map(|odd| (odd.template, &odd.oddity)).collect()
    }

    pub(crate) fn needs_following(&self) -> bool {
        self.trials
            .iter()
            .flat_map(|trial| &trial.entries)
            .any(Entry::needs_following)
    }

    /// Makes the reads that judging the trials under any of these `rules` needs.
    pub(crate) async fn follow(&mut self, lab: &Lab<'_>, rules: &[&Method]) -> Result<()> {
        for rule in rules {
            for trial in &mut self.trials {
                follow(lab, trial, rule).await?;
            }
        }
        Ok(())
    }

    async fn repeat_read(&mut self, lab: &Lab<'_>, template: usize) -> Result<()> {
        let Some(call) = lab.call(template, &Oddity::None).await? else {
            return Ok(());
        };
        let first = lab.send(&call).await?;
        for _ in 1..EQUAL_READS {
            let again = lab.send(&call).await?;
            lab.answers.borrow_mut().learn(&first, &again);
            if again.status().0 != first.status().0 {
                self.changing = Some(format!(
                    "{} and then {}",
                    first.status().0,
                    again.status().0
                ));
            }
        }
        Ok(())
    }

    /// Runs a trial, if its `entries` can share a batch. Each attempt takes new ones.
    async fn add(
        &mut self,
        lab: &Lab<'_>,
        what: (String, Purpose),
        mut entries: impl AsyncFnMut() -> Result<Vec<Entry>>,
    ) -> Result<()> {
        let attempt = async || {
            lab.renew_scope().await?;
            let entries = entries().await?;
            let partitions =
                BTreeSet::from_iter(entries.iter().map(|it| &it.call.piece.partition()[..]));
            if entries.len() < 2 || partitions.len() > 1 {
                return Ok(None);
            }
            let trial = Trial::send(lab, None, what.clone(), entries).await?;
            trial.look(lab).await.map(Some)
        };
        self.trials.extend(lab.server.patiently(attempt).await?);
        Ok(())
    }

    /// Valid calls in the order in which their records were made, reversed, and shuffled.
    async fn orders(&mut self, lab: &Lab<'_>, count: usize) -> Result<()> {
        for name in ["in order", "reversed", "shuffled"] {
            let entries = async || {
                let mut entries = valid_entries(lab, 0, count, &Oddity::None).await?;
                match name {
                    "reversed" => entries.reverse(),
                    "shuffled" => fastrand::shuffle(&mut entries),
                    _ => {}
                }
                Ok(entries)
            };
            self.add(lab, valid(&format!("valid calls, {name}")), entries)
                .await?;
        }
        // A field counts as covered only if its sample was read back after a batch.
        for first in (count..lab.valid).step_by(count) {
            if lab.writes_new_records() {
                // Fixed keys do not wrap around, so their last batch overlaps the one before.
                let first = first.min(lab.distinct() - count);
                let entries = async || valid_entries(lab, first, count, &Oddity::None).await;
                self.add(lab, valid("further valid calls"), entries).await?;
            }
        }
        Ok(())
    }

    /// Finds the largest batch that the server takes, by bisection.
    async fn full_window(
        &mut self,
        lab: &Lab<'_>,
        rules: &[&Method],
        repeating: &[&Method],
    ) -> Result<()> {
        let window = lab.rule.window;
        let mut unused = lab.calls(0, lab.valid, &Oddity::None).await?;
        let entries = unused.iter().map(|it| it.piece.entries() as usize).max();
        let bytes = unused.iter().map(|it| it.piece.merged_len()).max();
        let full = (window.max_entries.get() as usize / entries.unwrap_or(1))
            .min(window.max_bytes / bytes.unwrap_or(1).max(1))
            .min(MAX_CALLS);
        let (mut taken, mut refused, mut count) = (2, full + 1, full);
        let mut allowance = WINDOWS_SENT * full;
        let mut largest = None;
        let mut refusal = None;
        while count > taken && count <= allowance {
            allowance -= count;
            let partition = self.trials[0].entries[0].call.piece.partition();
            let attempt = async || {
                let mut calls = if lab.is_read() {
                    unused.clone()
                } else {
                    mem::take(&mut unused)
                };
                let missing = count.saturating_sub(calls.len());
                calls.extend(lab.calls(calls.len(), missing, &Oddity::None).await?);
                calls.retain(|call| call.piece.partition() == partition);
                if calls.len() < count {
                    return Ok(None);
                }
                if lab.is_read() {
                    unused.clone_from(&calls);
                }
                let name = batch_name(count);
                let entries = window_entries(lab, &calls[..count]);
                let mut trial = Trial::send(lab, None, valid(&name), entries).await?;
                let refusal = judge::refusal_of_size(lab, &trial, rules);
                if refusal.is_none() {
                    trial = trial.look(lab).await?;
                }
                unused = calls;
                Ok(Some((trial, refusal)))
            };
            let Some((trial, status)) = lab.server.patiently(attempt).await? else {
                return Ok(());
            };
            match status {
                Some(status) => {
                    refusal = Some((entries_of(&trial), status));
                    refused = count;
                }
                None => {
                    if lab.is_read() {
                        self.large_reads.add(lab, trial.clone(), repeating);
                    } else {
                        unused.drain(..count);
                    }
                    taken = count;
                    largest = Some(trial);
                }
            }
            count = taken.midpoint(refused);
        }
        self.has_tried_window = true;
        self.cap = refusal.map(|(refused, status)| Cap {
            accepted: entries_of(largest.as_ref().unwrap_or(&self.trials[0])),
            refused,
            status,
        });
        if lab.is_fresh() {
            self.trials.extend(largest);
        } else if self.large_reads.all_agree() {
            // The first call has filled those batches, so it was not compared.
            unused.swap(0, 1);
            let entries = window_entries(lab, &unused[..taken]);
            Box::pin(self.large_reads.send(lab, repeating, &entries)).await?;
        }
        let entries = |count| window_entries(lab, &unused[..count]);
        Box::pin(self.large_reads.narrow(lab, repeating, entries)).await
    }

    /// Finds the largest batch that the server accepts, for samples with fixed keys in a new scope. The keys
    /// repeat, apart from the last one, which is read back.
    async fn window_of_fixed_keys(&mut self, lab: &Lab<'_>, rules: &[&Method]) -> Result<()> {
        let (window, piece) = (lab.rule.window, &self.trials[0].entries[0].call.piece);
        let each = piece.entries() as usize;
        let full = (window.max_entries.get() as usize / each)
            .min(window.max_bytes / piece.merged_len().max(1))
            .min(MAX_CALLS);
        let (mut taken, mut refused, mut count) = (2, full + 1, full);
        let mut allowance = WINDOWS_SENT * full;
        let mut refusal = None;
        while count > taken && count <= allowance {
            allowance -= count;
            let attempt = async || {
                lab.renew_scope().await?;
                let mut calls = lab.fillers(count - 1).await?;
                calls.extend(lab.call(0, &Oddity::None).await?);
                let entries = calls
                    .into_iter()
                    .map(|call| Entry::valid(lab, call))
                    .collect();
                let trial = Trial::send(lab, None, valid("a full batch"), entries).await?;
                let mut status = judge::refusal_of_size(lab, &trial, rules);
                if status.is_none()
                    && let Some(last) = trial.entries.last()
                {
                    let stored = lab.read_back(&last.call).await?;
                    let loss = lab.stored_difference(&lab.applied[0].stored, &stored);
                    status = loss.map(|_| Status::ok("its last entry was not stored"));
                }
                Ok(status)
            };
            match lab.server.patiently(attempt).await? {
                Some(status) => {
                    refusal = Some(status);
                    refused = count;
                }
                None => taken = count,
            }
            count = taken.midpoint(refused);
        }
        self.has_tried_window = true;
        self.largest = taken;
        self.distinct_entries = (lab.valid < taken).then_some(lab.valid * each);
        self.cap = refusal.map(|status| Cap {
            accepted: taken * each,
            refused: refused * each,
            status,
        });
        Ok(())
    }

    /// Puts each unusual call between valid ones. The first to fail with each status also goes first and last.
    async fn oddities(&mut self, lab: &Lab<'_>, room: usize) -> Result<()> {
        let mut codes = BTreeSet::new();
        let mut unused = Vec::new();
        for (template, oddity) in unusual_calls(lab) {
            let Some((odd, answer)) = Odd::of(lab, template, oddity).await? else {
                continue;
            };

            let is_new = !answer.is_ok() && codes.insert(answer.status().0.to_owned());

            let places: &[usize] = if is_new { &[1, 0, 2] } else { &[1] };
            for place in places {
                let entries = async || {
                    let Some(entry) = odd.entry(lab).await? else {
                        return Ok(Vec::new());
                    };
                    // With fixed keys, the changed sample's own valid call comes last, if it is needed at all.
                    let mut entries = valid_entries(lab, 1, 2.min(room - 1), &Oddity::None).await?;
                    entries.insert((*place).min(entries.len()), entry);
                    Ok(entries)
                };
                let name = format!("{} among valid ones", odd.name(lab));
                self.add(lab, (name, Purpose::Odd), entries).await?;
            }
            if is_new && codes.len() <= REFUSED_WINDOWS && lab.writes_new_records() {
                self.refused_window(lab, &odd, &mut unused).await?;
            }
            self.odd.push(odd);
        }
        Ok(())
    }

    /// Ends the largest batch with an `odd` call that has failed a small one, since a server may commit in chunks.
    async fn refused_window(
        &mut self,
        lab: &Lab<'_>,
        odd: &Odd,
        unused: &mut Vec<Call>,
    ) -> Result<()> {
        if !self.was_refused(lab) {
            return Ok(());
        }
        let largest = self.trials.iter().map(|trial| trial.entries.len()).max();
        let largest = largest.unwrap_or(0).max(self.largest);
        let mut reusable = mem::take(unused);
        let entries = async || {
            let mut calls = mem::take(&mut reusable);
            let missing = largest.saturating_sub(calls.len() + 1);
            calls.extend(lab.fillers(missing).await?);
            let mut entries = window_entries(lab, &calls);
            // Reading back may make a call again.
            let unchecked = entries.iter().filter(|entry| !entry.is_checked);
            *unused = unchecked.map(|entry| entry.call.clone()).collect();
            entries.extend(odd.entry(lab).await?);
            Ok(entries)
        };
        let name = format!("{} at the end of a full batch", odd.name(lab));
        self.add(lab, (name, Purpose::Odd), entries).await?;
        if !self.was_refused(lab) || lab.is_scoped {
            unused.clear();
        }
        Ok(())
    }

    fn was_refused(&self, lab: &Lab<'_>) -> bool {
        let last = self
            .trials
            .last()
            .map(|trial| judge::split(lab, trial, &lab.rule));
        matches!(last, Some(Split::Refused(_)))
    }

    /// One call twice in a batch. Returns whether the server accepts that.
    async fn twice(&mut self, lab: &Lab<'_>, room: usize) -> Result<bool> {
        let entries = async || {
            let between = valid_entries(lab, 1, 1.min(room - 2), &Oddity::None).await?;
            around_pair(lab, between).await
        };
        let what = ("one call twice".to_owned(), Purpose::Twice);
        self.add(lab, what, entries).await?;
        let own = self
            .trials
            .last()
            .filter(|trial| trial.purpose == Purpose::Twice);
        let reply = own.map(|trial| &trial.reply);
        Ok(matches!(reply, Some(Reply::Batch(Ok(_)))))
    }

    /// Reads with other fields set. A list that is one filter among others then answers more than its entries.
    async fn selectors(&mut self, lab: &Lab<'_>, room: usize) -> Result<()> {
        for selector in Oddity::selectors_of(lab.templates[0].sample) {
            let entries = async || valid_entries(lab, 0, room.min(3), &selector).await;
            self.add(lab, (selector.to_string(), Purpose::Odd), entries)
                .await?;
        }
        Ok(())
    }

    /// Sends all kinds of call at once through the real `proxy`, which resends and bisects by its policy.
    pub(crate) async fn through(&self, lab: &Lab<'_>, proxy: &Proxy) -> Result<Vec<Trial>> {
        if self.trials.is_empty() || !lab.writes_new_records() && !lab.is_read() {
            return Ok(Vec::new());
        }
        let mut trials = Vec::new();
        let mut unsent = &self.odd[..];
        if lab.is_scoped {
            // These calls have one key, so each needs a scope of its own.
            for odd in mem::take(&mut unsent) {
                let attempt = async || {
                    lab.renew_scope().await?;
                    let mut entries = valid_entries(lab, 1, 2, &Oddity::None).await?;
                    entries.extend(odd.entry(lab).await?);
                    let what = (format!("{} through the proxy", odd.name(lab)), Purpose::Odd);
                    Trial::send(lab, Some(proxy), what, entries)
                        .await?
                        .look(lab)
                        .await
                };
                trials.push(lab.server.patiently(attempt).await?);
            }
        }
        let mut at_once = unsent.len();
        loop {
            let attempt = async || {
                let trial = proxied(lab, proxy, &unsent[..at_once]).await;
                // Bisection makes a burst of requests, which a rate limit may never admit.
                if trial.is_err() {
                    at_once = at_once.div_ceil(2);
                }
                trial
            };
            trials.extend(lab.server.patiently(attempt).await?);
            unsent = &unsent[at_once..];
            at_once = at_once.min(unsent.len());
            if unsent.is_empty() {
                break;
            }
        }
        // Bisection may have left only single calls.
        if !proxy.has_shared_answer(lab.selector()) {
            let attempt = async || {
                lab.renew_scope().await?;
                let entries = valid_entries(lab, 0, 2, &Oddity::None).await?;
                Trial::send(
                    lab,
                    Some(proxy),
                    valid("valid calls through the proxy"),
                    entries,
                )
                .await?
                .look(lab)
                .await
            };
            trials.push(lab.server.patiently(attempt).await?);
        }
        lab.learn_again().await?;
        Ok(trials)
    }
}

impl Odd {
    /// Makes a call with this `oddity` from a `template`. Returns its kind, and its direct answer.
    async fn of(lab: &Lab<'_>, template: usize, oddity: Oddity) -> Result<Option<(Self, Answer)>> {
        let send = async |call: Call| {
            let mut model = Entry {
                is_valid: false,
                expected: None,
                ..Entry::valid(lab, call)
            };
            if lab.is_read() {
                return Ok((lab.send(&model.call).await?, model));
            }
            let outcome = Rc::new(lab.outcome(&model.call).await?);
            model.expected = Some(outcome.clone());
            Ok((outcome.answer.clone(), model))
        };
        let Some((answer, mut model)) = lab.with_call(template, &oddity, send).await? else {
            return Ok(None);
        };
        // Further fields may vary, such as one that the server fills if it is empty.
        if !lab.is_read() && matches!(oddity, Oddity::Changed(..)) && answer.is_ok() {
            model.twin = lab.outcome_of(template, &oddity).await?.map(Rc::new);
        }
        // A value that must be unique exists from then on, so no two such calls are alike.
        if model.twin.as_ref().is_some_and(|twin| !twin.answer.is_ok()) {
            return Ok(None);
        }
        Ok(Some((
            Self {
                template,
                oddity,
                model,
            },
            answer,
        )))
    }

    async fn entry(&self, lab: &Lab<'_>) -> Result<Option<Entry>> {
        let call = lab.call(self.template, &self.oddity).await?;
        Ok(call.map(|call| Entry {
            call,
            ..self.model.clone()
        }))
    }

    fn name(&self, lab: &Lab<'_>) -> String {
        match self.oddity {
            Oddity::None => format!("line {}", lab.templates[self.template].sample.line),
            _ => self.oddity.to_string(),
        }
    }
}

/// The unusual calls that are tried, each with the place of its template.
pub(super) fn unusual_calls(baseline: &Baseline<'_>) -> Vec<(usize, Oddity)> {
    let own = baseline.valid..baseline.templates.len();
    let mut calls = Vec::from_iter(own.map(|template| (template, Oddity::None)));
    if baseline.writes_new_records() {
        calls.push((0, Oddity::Repeated));
    }
    let valid = || baseline.templates[..baseline.valid].iter().enumerate();
    let fresh = valid().filter(|(_, template)| template.is_fresh);
    let fullest = fresh.min_by_key(|(_, template)| Reverse(leaves(&template.sample.request).len()));
    let (place, template) = fullest.unwrap_or((0, &baseline.templates[0]));
    let shared = if baseline.is_scoped {
        &Needs::default()
    } else {
        &baseline.shared
    };
    let changes = Oddity::changes_of(template.sample, shared, &template.reads);
    calls.extend(changes.into_iter().map(|change| (place, change)));

    // A batch method may have a query of its own, which finds records that were deleted softly.
    let mut methods = BTreeSet::from([baseline.selector()]);
    for (place, template) in valid() {
        for write in &template.later_writes {
            let updates_deleted =
                template.sample.effect == Effect::Update && write.effect == Effect::Delete;
            let matters = baseline.is_read() || updates_deleted;
            if matters && methods.insert(&write.selector) {
                calls.push((place, Oddity::After(write.line)));
            }
        }
    }
    calls
}

/// Sends these `kinds` of call, some valid ones and a pair of equal ones through `proxy`.
async fn proxied(lab: &Lab<'_>, proxy: &Proxy, kinds: &[Odd]) -> Result<Option<Trial>> {
    lab.renew_scope().await?;
    let mut between = valid_entries(lab, 1, 2, &Oddity::None).await?;
    for odd in kinds {
        between.extend(odd.entry(lab).await?);
    }
    fastrand::shuffle(&mut between);
    let entries = around_pair(lab, between).await?;
    if entries.is_empty() {
        return Ok(None);
    }
    let what = (
        "all kinds of call through the proxy".to_owned(),
        Purpose::Twice,
    );
    let mut trial = Trial::send(lab, Some(proxy), what, entries)
        .await?
        .look(lab)
        .await?;
    follow(lab, &mut trial, &lab.rule).await?;
    Ok(Some(trial))
}

/// Reads each call's record by its own part under `rule`, and by the part for which the judge exchanges that.
async fn follow(lab: &Lab<'_>, trial: &mut Trial, rule: &Method) -> Result<()> {
    let Split::Parts(own) = judge::split(lab, trial, rule) else {
        return Ok(());
    };
    for parts in [judge::exchanged(trial, &own), own] {
        for (entry, part) in trial.entries.iter_mut().zip(&parts) {
            if let Some(part) = part
                && let Some(reply) = part.bytes()
                && entry.needs_following()
                && !entry.followed.contains_key(reply)
            {
                let followed = lab.follow(&entry.call, part).await?;
                entry.followed.insert(reply.clone(), followed);
            }
        }
    }
    Ok(())
}

fn valid(name: &str) -> (String, Purpose) {
    (name.to_owned(), Purpose::Valid)
}

/// Up to `count` valid calls that differ from each other.
async fn valid_entries(
    lab: &Lab<'_>,
    first: usize,
    count: usize,
    selector: &Oddity,
) -> Result<Vec<Entry>> {
    let distinct = lab.distinct().saturating_sub(first).max(1);
    let calls = lab.calls(first, count.min(distinct), selector).await?;
    Ok(Vec::from_iter(
        calls.into_iter().map(|call| Entry::valid(lab, call)),
    ))
}

/// One valid call, the entries `between`, and the same call again.
async fn around_pair(lab: &Lab<'_>, between: Vec<Entry>) -> Result<Vec<Entry>> {
    let Some(call) = lab.call(0, &Oddity::None).await? else {
        return Ok(Vec::new());
    };
    let first = Entry::valid(lab, call);
    let mut second = first.clone();
    if !lab.is_read() {
        second.expected = lab.outcome_of(0, &Oddity::Repeated).await?.map(Rc::new);
    }
    Ok([vec![first], between, vec![second]].concat())
}

/// `calls` in a random order, of which the first, the last and a few between are checked.
fn window_entries(lab: &Lab<'_>, calls: &[Call]) -> Vec<Entry> {
    if lab.is_read() && !lab.is_fresh() {
        return large_reads::padded(lab, calls);
    }
    let mut entries = Vec::from_iter(calls.iter().map(|call| Entry::valid(lab, call.clone())));
    fastrand::shuffle(&mut entries);
    let step = calls.len().div_ceil(CHECKED_IN_WINDOW - 1);
    for (place, entry) in entries.iter_mut().enumerate() {
        entry.is_checked =
            (lab.is_fresh() || lab.is_scoped) && (place % step == 0 || place + 1 == calls.len());
    }
    entries
}

fn entries_of(trial: &Trial) -> usize {
    let entries = trial.entries.iter();
    entries.map(|it| it.call.piece.entries() as usize).sum()
}
