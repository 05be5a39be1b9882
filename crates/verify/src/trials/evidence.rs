//! Chooses and runs the trials of one method, and collects their results. `Session::try_method`
//! calls it, and `decide` draws the conclusions.
//!
//! The trials cover what production traffic has and samples lack: other orders, a full window, and
//! absent, repeated and invalid keys among valid ones. Their batches go straight to the server, so
//! the replies can later be judged under any rule.

use std::{cmp::Reverse, collections::BTreeSet, mem, rc::Rc};

use anyhow::Result;
use ferry_draft::Effect;
use ferry_layers::internal::Survey;
use ferry_policy::Method;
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

/// The most calls in the batch of a trial.
const MAX_CALLS: usize = 5_000;
/// The search for the largest batch sends at most this many full windows' worth of calls in total.
const WINDOWS_SENT: usize = 4;
/// The most full batches that end with a refused call. Each tests a different status.
const REFUSED_WINDOWS: usize = 3;
/// The most calls of a full window that are compared with direct calls.
const CHECKED_IN_WINDOW: usize = 6;
/// The calls in a batch that tests the order of parts. Five calls have 120 orders, so a reordering
/// is unlikely to go unnoticed.
const ORDERED_CALLS: usize = 5;
/// How often a read is sent to see whether its answer changes.
const EQUAL_READS: usize = 3;
/// For `max_records`, upper bounds on the calls in the small trials: for each sample, for each
/// oddity, and a fixed remainder.
const CALLS_PER_SAMPLE: usize = 21;
const CALLS_PER_ODDITY: usize = 14;
const FURTHER_CALLS: usize = 50;

/// The server's limit on the size of a batch, as the search has bracketed it.
pub(crate) struct Cap {
    /// The entries in the largest batch that was accepted. `refused` has those in the smallest
    /// batch that was not.
    pub(crate) accepted: usize,
    pub(crate) refused: usize,
    pub(crate) status: Status,
}

/// A kind of unusual call: a template with an oddity.
struct Odd {
    template: usize,
    oddity: Oddity,
    /// An entry of this kind. Later entries copy its expected outcome.
    model: Entry,
}

/// What the trials of one method have shown.
#[derive(Default)]
pub(crate) struct Evidence {
    pub(crate) trials: Vec<Trial>,
    pub(crate) large_reads: LargeReads,
    pub(crate) cap: Option<Cap>,
    /// The status with which the first batch of two valid calls was refused, if it was.
    pub(crate) no_batch: Option<Status>,
    /// Whether a batch removed a record that it did not name. If so, no further batch is sent.
    pub(crate) removes_records: bool,
    /// Whether the search for the largest batch has run to its end.
    pub(crate) has_tried_window: bool,
    /// The number of entries with distinct keys in the largest batch, if that batch had to repeat
    /// the fixed keys of writes.
    pub(crate) distinct_entries: Option<usize>,
    /// The two statuses, if repeats of one read got different ones.
    pub(crate) changing: Option<String>,
    /// The fields of the reply that count requests, as a position in a log does.
    pub(crate) counters: Vec<String>,
    /// The number of calls in the largest accepted batch. Only `window_of_fixed_keys` sets it,
    /// since its batches are not kept in `trials`.
    largest: usize,
    odd: Vec<Odd>,
}

/// Returns the most records that one call of a method writes, including those of its setups.
pub(crate) fn records_per_call(samples: &Samples, selector: &str) -> usize {
    let all = Vec::from_iter(samples.all());
    let records = |sample: &Sample| {
        let setups = relations::setups(sample, &all, &Needs::default());
        sample.records() + setups.iter().map(|it| it.records()).sum::<usize>()
    };
    samples.of(selector).map(records).max().unwrap_or(0)
}

/// Returns the most records that the trials of `rule` write.
pub(crate) fn max_records(samples: &Samples, rule: &Method, is_timed: bool) -> usize {
    let own = Vec::from_iter(samples.of(&rule.path[1..]));
    let changes = own.iter().map(|it| Oddity::max_changes(it));
    let selectors = own.iter().map(|it| Oddity::selectors_of(it).len());
    let count = own.len().min(MAX_SAMPLES);
    let oddities = count + changes.max().unwrap_or(0) + selectors.max().unwrap_or(0);
    // Double the count, since a write may be repeated to see whether it was applied.
    let small = 2 * (CALLS_PER_SAMPLE * count + CALLS_PER_ODDITY * oddities + FURTHER_CALLS);
    let windows = if rule.plan.shape().merges_equal {
        0
    } else if rule.plan.shape().read {
        1
    } else {
        WINDOWS_SENT + REFUSED_WINDOWS + 1
    };
    let window = windows * (rule.window.max_entries.get() as usize).min(MAX_CALLS);
    let repeated = if rule.plan.shape().read {
        0
    } else {
        sequences::MAX_CALLS
    };
    let timed = if is_timed { Survey::MAX_CALLS } else { 0 };
    let deleted = usize::from(samples.all().any(|sample| sample.effect == Effect::Delete));
    (1 + deleted) * (small + repeated + window + timed) * records_per_call(samples, &rule.path[1..])
}

impl Evidence {
    /// Runs the first trials. A read is repeated, to learn what varies; a write is tested for
    /// whether its batch removes other records. Then sends a batch of two valid calls.
    pub(crate) async fn begin(lab: &Lab<'_>, samples: &Samples) -> Result<Self> {
        let mut evidence = Self::default();
        if lab.is_read() {
            // Repeat every accepted template, since one that finds no record lacks the fields that
            // vary.
            for (place, template) in lab.templates.iter().enumerate() {
                if template.is_accepted() {
                    evidence.repeat_read(lab, place).await?;
                }
            }
        } else if lab.writes_new_records() {
            evidence.removes_records = lab.batch_removes_records(samples).await?;
        }
        if evidence.removes_records || lab.rule.plan.shape().merges_equal {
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

    /// Runs the trials that follow `begin`. `rules` are the method's rule and its variants with
    /// other values of `reply.match`. A large batch counts as accepted if any of them can split its
    /// reply. `repeating` are the same rules without deduplication.
    pub(crate) async fn complete(
        &mut self,
        lab: &Lab<'_>,
        rules: &[&Method],
        repeating: &[&Method],
    ) -> Result<()> {
        if self.trials.is_empty() || self.no_batch.is_some() {
            return Ok(());
        }
        let key_fields = lab.key_fields(&rules[1..]);
        let mut rules = rules.to_vec();
        rules.retain(|rule| judge::answers_all(lab, &self.trials[0], rule));
        // Fixed keys can fill a window only if the server accepts a key twice.
        let takes_equal = lab.is_fresh() || self.twice(lab, 2).await?;
        if lab.has_fixed_apart_values {
            // A full window would repeat those values, which ferry never sends in one batch.
            self.has_tried_window = true;
        } else if lab.is_scoped {
            self.window_of_fixed_keys(lab, &rules).await?;
        } else if takes_equal {
            let mut repeating = repeating.to_vec();
            repeating.retain(|rule| Judgement::of(lab, &self.trials[..1], rule).divides_rightly());
            self.full_window(lab, &rules, &repeating).await?;
        }
        let entries = lab.calls(0, 1, &Oddity::None).await?;
        let entries = entries.first().map_or(1, |it| it.piece.entries() as usize);
        // A create that can be repeated makes a new record each time, whose id the server assigns.
        let assigns_keys = takes_equal
            && lab.existing.is_none()
            && lab.templates[0].sample.effect == Effect::Create;
        let has_fixed_keys =
            !lab.is_read() && !lab.is_scoped && !assigns_keys && lab.distinct() == lab.valid;
        if has_fixed_keys || lab.has_fixed_apart_values {
            self.bound_by_fixed_keys(lab, entries).await?;
        }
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
        for pointer in key_fields {
            for is_first in [true, false] {
                let name = format!("two calls that differ only in {}", dotted(&pointer));
                self.add(lab, (name, Purpose::Odd), async || {
                    lab.siblings(&pointer, is_first).await
                })
                .await?;
            }
        }
        self.counters = lab
            .server
            .with_retries(async || lab.counters().await)
            .await?;
        lab.learn_again().await
    }

    /// Returns the oddities that changed one value, each with the index of its template. For a
    /// write, those that the server accepted come first.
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

    /// Reads back the records whose ids come from the replies, as far as is needed to judge the
    /// trials under each of these `rules`.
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

    /// Runs a trial and keeps it, unless there are fewer than two `entries` or they cannot share a
    /// batch. Each attempt calls `entries` for new ones.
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
        self.trials.extend(lab.server.with_retries(attempt).await?);
        Ok(())
    }

    /// Sends batches of `count` valid calls: in the order in which they were prepared, reversed,
    /// and shuffled.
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
        // Batch the remaining templates too. A field counts as covered only if its sample was read
        // back after a batch.
        for first in (count..lab.valid).step_by(count) {
            if lab.writes_new_records() {
                // Calls with fixed keys do not wrap around, so their last batch overlaps the
                // previous one.
                let first = first.min(lab.distinct() - count);
                let entries = async || valid_entries(lab, first, count, &Oddity::None).await;
                self.add(lab, valid("further valid calls"), entries).await?;
            }
        }
        Ok(())
    }

    /// Finds the largest batch that the server accepts, by binary search from a full window. For
    /// example, with a window of 100 and a limit of 60, it tries 100, 51, 75, 63, 57 and then
    /// stops, since another batch would exceed `WINDOWS_SENT`.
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
            let Some((trial, status)) = lab.server.with_retries(attempt).await? else {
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
        if lab.existing.is_some() {
            // That batch repeats records, which no rule should let share a batch.
            return Ok(());
        }
        if lab.is_fresh() {
            self.trials.extend(largest);
        } else if self.large_reads.all_agree() {
            // The first call was the filler of those batches, and was not compared. Send one more
            // batch with another filler.
            unused.swap(0, 1);
            let entries = window_entries(lab, &unused[..taken]);
            Box::pin(self.large_reads.send(lab, repeating, &entries)).await?;
        }
        let entries = |count| window_entries(lab, &unused[..count]);
        Box::pin(self.large_reads.narrow(lab, repeating, entries)).await
    }

    /// Sets `distinct_entries` for writes with fixed keys, whose calls have `each` entries. A full
    /// window has to repeat such keys, so it shows nothing about a limit on distinct ones.
    async fn bound_by_fixed_keys(&mut self, lab: &Lab<'_>, each: usize) -> Result<()> {
        // If the server refuses a repeated key, no search has run, and `orders` sends the largest batch.
        let most = if self.has_tried_window {
            usize::MAX
        } else {
            ORDERED_CALLS
        };
        let room = self
            .cap
            .as_ref()
            .map_or(lab.rule.window.max_entries.get() as usize, |cap| {
                cap.accepted
            })
            / each;
        let count = lab.valid.min(most).min(room);
        if count > ORDERED_CALLS {
            let entries = async || valid_entries(lab, 0, count, &Oddity::None).await;
            self.add(lab, valid("all valid samples"), entries).await?;
        }
        self.has_tried_window = true;
        self.distinct_entries = Some(count.max(2) * each);
        Ok(())
    }

    /// Finds the largest batch that the server accepts, for writes with fixed keys in a new scope.
    /// The keys repeat, except that of the last call, which is read back.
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
            match lab.server.with_retries(attempt).await? {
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

    /// Sends each unusual call in a batch between valid ones. The first call to fail with each
    /// status is also tried at the start and at the end of a batch.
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
                    // Start with the second template. With fixed keys, the unusual call has the key
                    // of the first, which is therefore used only if there is no other.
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

    /// Sends the largest accepted batch with the `odd` call at its end, if that call has just
    /// failed a small batch. A server that commits in chunks would store the earlier entries.
    /// `unused` holds prepared calls that can be sent again.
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
            // Reuse only the unchecked calls, since reading a write back may repeat it.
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

    /// Sends a batch that has one call twice. Returns whether the server accepts it.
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

    /// Sends batches of reads in which a field outside the list has another value. If the list is
    /// only one filter among several, the reply then has more records than the entries asked for.
    async fn selectors(&mut self, lab: &Lab<'_>, room: usize) -> Result<()> {
        for selector in Oddity::selectors_of(lab.templates[0].sample) {
            let entries = async || valid_entries(lab, 0, room.min(3), &selector).await;
            self.add(lab, (selector.to_string(), Purpose::Odd), entries)
                .await?;
        }
        Ok(())
    }

    /// Sends valid, unusual and repeated calls together through the real `proxy`, which resends and
    /// bisects them as its policy says. Returns those trials.
    pub(crate) async fn through(&self, lab: &Lab<'_>, proxy: &Proxy) -> Result<Vec<Trial>> {
        if self.trials.is_empty() || !lab.writes_new_records() && !lab.is_read() {
            return Ok(Vec::new());
        }
        let mut trials = Vec::new();
        let mut unsent = &self.odd[..];
        if lab.is_scoped {
            // With fixed keys, the unusual calls share a key, so each needs its own scope.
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
                trials.push(lab.server.with_retries(attempt).await?);
            }
        }
        let mut at_once = unsent.len();
        loop {
            let attempt = async || {
                let trial = proxied(lab, proxy, &unsent[..at_once]).await;
                // Halve the number of calls for the next attempt. Bisection sends a burst of
                // requests, which a rate limit may never admit.
                if trial.is_err() {
                    at_once = at_once.div_ceil(2);
                }
                trial
            };
            trials.extend(lab.server.with_retries(attempt).await?);
            unsent = &unsent[at_once..];
            at_once = at_once.min(unsent.len());
            if unsent.is_empty() {
                break;
            }
        }
        // Bisection may have split every batch down to single calls, so send one that can succeed
        // as a whole.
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
            trials.push(lab.server.with_retries(attempt).await?);
        }
        lab.learn_again().await?;
        Ok(trials)
    }
}

impl Odd {
    /// Sends a direct call of `template` with this `oddity`. Returns the kind of call and the
    /// answer, or `None` if such a call cannot be made or reproduced.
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
        // Take a second outcome, since the change may make further fields vary, such as one that
        // the server fills in if it is empty.
        if !lab.is_read() && matches!(oddity, Oddity::Changed(..)) && answer.is_ok() {
            model.twin = lab.outcome_of(template, &oddity).await?.map(Rc::new);
        }
        // The second call failed, probably because the changed value must be unique. No later call
        // of this kind would behave like the first.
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

/// Returns the unusual calls to try, each with the index of its template.
pub(super) fn unusual_calls(baseline: &Baseline<'_>) -> Vec<(usize, Oddity)> {
    let own = baseline.valid..baseline.templates.len();
    let mut calls = Vec::from_iter(own.map(|template| (template, Oddity::None)));
    if baseline.writes_new_records() {
        calls.push((0, Oddity::Repeated));
    }
    let valid = || baseline.templates[..baseline.valid].iter().enumerate();
    // With fixed records, vary the first template, whose record the valid calls of those trials omit.
    let fresh =
        valid().filter(|(_, template)| template.is_fresh && baseline.distinct() == usize::MAX);
    let fullest = fresh.min_by_key(|(_, template)| Reverse(leaves(&template.sample.request).len()));
    let (place, template) = fullest.unwrap_or((0, &baseline.templates[0]));
    let shared = if baseline.is_scoped {
        &Needs::default()
    } else {
        &baseline.shared
    };
    let changes_real = !baseline.is_scoped && template.sample.changes_real_records();
    let changes = Oddity::changes_of(template.sample, shared, &template.reads, changes_real);
    calls.extend(changes.into_iter().map(|change| (place, change)));

    // Also try calls after an update or a delete. A batch method may have its own query, which
    // wrongly finds soft-deleted records.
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

/// Sends one call of each of these `kinds`, some valid calls and a pair of equal ones through
/// `proxy`, all at once.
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

/// Reads back each call's record by the id in its part under `rule`. Also reads it by the part that
/// `judge::swapped_parts` gives the call, so that the judge can see whether a mix-up would show.
async fn follow(lab: &Lab<'_>, trial: &mut Trial, rule: &Method) -> Result<()> {
    let Split::Parts(own) = judge::split(lab, trial, rule) else {
        return Ok(());
    };
    for parts in [judge::swapped_parts(trial, &own), own] {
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

/// Returns up to `count` distinct valid calls, starting with the template `first`, each with the
/// `selector` applied.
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

/// Returns a valid call, the entries `between`, and the same call again.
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

/// Returns `calls` as the entries of a large batch, in a random order. The first, the last and a
/// few in between are checked. Reads of fixed keys go to `large_reads::padded` instead.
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
