//! Sends the samples as the user wrote them, and compares their direct answers with those through
//! the proxy.
//!
//! A *pass* sends every sample once. A *direct* pass sends them one at a time, straight to the
//! server. A pass through the proxy sends the samples of each group at once, so that they merge.
//! The comparison is repeated with the samples in several orders.
//!
//! Calls that are sent at once have no order. So if two samples conflict, as two withdrawals from
//! one balance do, either may win. A pass through the proxy is right if any direct pass agrees.

use std::collections::BTreeSet;

use anyhow::Result;
use bytes::Bytes;
use ferry_policy::Mode;
use futures_util::future::try_join_all;

use crate::{
    edit::draft::rule_of,
    report::findings::Findings,
    samples::{Group, Sample, Samples, relations, run::Run, template::Needs},
    trials::{
        answers::{Answers, has_succeeded},
        compare::Answer,
        proxy::Proxy,
        server::{Server, keep_reply},
    },
};

/// The most calls that are sent at once.
const AT_ONCE: usize = 100;
/// The most further direct passes that look for the order in which the server took the writes.
const MAX_REORDERINGS: usize = 5;

/// The samples of each group, in the order in which one pass sends them.
type Pass<'a> = Vec<Vec<&'a Sample>>;

pub(crate) struct Passes<'a> {
    pub(crate) server: &'a Server,
    pub(crate) samples: &'a Samples,
    pub(crate) orders: u32,
    pub(crate) is_strict: bool,
    /// The line numbers of the samples that are not sent.
    pub(crate) left_out: BTreeSet<usize>,
}

impl Passes<'_> {
    /// Returns the most records that `compare` writes. Each of the `orders`, and one extra round,
    /// takes up to three passes and its reorderings.
    pub(crate) fn max_records(samples: &Samples, orders: u32) -> usize {
        let records: usize = samples.all().map(Sample::records).sum();
        ((3 + MAX_REORDERINGS) * (orders as usize + 1)).saturating_mul(records)
    }

    /// Makes one direct pass, with the samples in their written order.
    pub(crate) async fn single(&self) -> Result<Answers> {
        self.send(None, &self.pass(1)).await
    }

    /// Makes a direct pass and a pass through `proxy` in each order, and adds the differences to
    /// the methods' `findings`.
    pub(crate) async fn compare(&self, proxy: &Proxy, findings: &mut [Findings]) -> Result<()> {
        let mut invalid_lines = BTreeSet::new();
        for order in 1..=self.orders.saturating_add(1) {
            let mut pass = self.pass(order);
            if order > self.orders {
                // An extra round leaves out the invalid samples, if they may have failed every
                // batch.
                let is_spoiled = |found: &Findings| {
                    proxy.has_merged(&found.method) && !proxy.has_shared_answer(&found.method)
                };
                // An invalid read makes the proxy bisect its batch. The other reads are then
                // answered in halves, which hides what they would get in a whole batch.
                let was_bisected = |found: &Findings| {
                    let mut own = self.samples.of(&found.method);
                    !found.differs()
                        && proxy.has_merged(&found.method)
                        && own.any(|sample| {
                            sample.is_declared_read && invalid_lines.contains(&sample.line)
                        })
                };
                let is_needed = findings.iter().any(was_bisected)
                    || findings.iter().any(is_spoiled) && !findings.iter().any(Findings::differs);
                if invalid_lines.is_empty() || !is_needed {
                    break;
                }
                for samples in &mut pass {
                    samples.retain(|sample| !invalid_lines.contains(&sample.line));
                }
            }
            let single = self.send(None, &pass).await?;
            let batched = self.send(Some(proxy), &pass).await?;
            let differs = |found: &Findings| {
                let mut both = self.pairs(&found.method, &single, &batched);
                both.any(|(_, one, other)| !found.comparison.differences(one, other).is_empty())
            };
            // Learn which fields vary from a second direct pass. It follows the batched pass, so a
            // timestamp that differed there differs here too.
            if order == 1 || findings.iter().any(differs) {
                let again = self.send(None, &pass).await?;
                for found in &mut *findings {
                    for (_, one, other) in self.pairs(&found.method, &single, &again) {
                        found.comparison.learn(one, other);
                    }
                }
            }
            let single = self.closest(findings, &pass, single, &batched).await?;
            for found in &mut *findings {
                let selector = found.method.clone();
                let reads = self
                    .samples
                    .of(&selector)
                    .filter(|sample| sample.is_declared_read);
                let failed = reads.filter(|sample| !has_succeeded(&single, sample));
                invalid_lines.extend(failed.map(|sample| sample.line));
                for (line, single, batched) in self.pairs(&selector, &single, &batched) {
                    if !single.is_ok() {
                        invalid_lines.insert(line);
                    }
                    found.compare((line, order), single, batched, self.is_strict);
                }
            }
        }
        for found in findings {
            if proxy.has_merged(&found.method) {
                found.on_merged(proxy.has_shared_answer(&found.method));
            }
        }
        Ok(())
    }

    /// Returns the answers of the direct pass that agrees best with the `batched` ones. That is
    /// `single`, unless it differs, and the writes of `pass` do better in another order.
    async fn closest(
        &self,
        findings: &[Findings],
        pass: &Pass<'_>,
        single: Answers,
        batched: &Answers,
    ) -> Result<Answers> {
        let differing = |direct: &Answers| {
            let mut lines = BTreeSet::new();
            for found in findings {
                for (line, one, other) in self.pairs(&found.method, direct, batched) {
                    lines.extend(found.comparison.first(one, other).map(|_| line));
                }
            }
            lines
        };
        let lines = differing(&single);
        let mut fewest = lines.len();
        let mut closest = single;
        for reordered in reorderings(pass, findings, batched, &lines) {
            if fewest == 0 {
                break;
            }
            let direct = self.send(None, &reordered).await?;
            let count = differing(&direct).len();
            if count < fewest {
                fewest = count;
                closest = direct;
            }
        }
        Ok(closest)
    }

    /// Returns the line and both answers of each sample of a method that was sent in both passes.
    fn pairs<'p>(
        &self,
        selector: &str,
        one: &'p Answers,
        other: &'p Answers,
    ) -> impl Iterator<Item = (usize, &'p Answer, &'p Answer)> + use<'p> {
        let lines = Vec::from_iter(self.samples.of(selector).map(|sample| sample.line));
        lines.into_iter().filter_map(move |line| {
            let answer = |answers: &'p Answers| answers.get(&line)?.as_ref().ok();
            Some((line, answer(one)?, answer(other)?))
        })
    }

    fn pass(&self, order: u32) -> Pass<'_> {
        let groups = self.samples.groups.iter();
        let mut pass = Vec::from_iter(groups.map(|group| ordered(group, order)));
        for samples in &mut pass {
            samples.retain(|sample| {
                self.server.may_call(sample) && !self.left_out.contains(&sample.line)
            });
        }
        pass
    }

    /// Makes one pass: directly, or through a `proxy`. Starts over after a transient error.
    async fn send(&self, proxy: Option<&Proxy>, pass: &Pass<'_>) -> Result<Answers> {
        self.server
            .with_retries(async || self.send_once(proxy, pass).await)
            .await
    }

    /// Sends one sample. If a direct call gets a transient status and the sample has never
    /// succeeded, the sample itself may be the cause. Another sample of the method is then sent as
    /// a control.
    async fn call(&self, proxy: Option<&Proxy>, sample: &Sample, message: Bytes) -> Result<Answer> {
        let server = self.server;
        let has_succeeded = |sample: &Sample| server.troubles.borrow().has_succeeded(sample);
        if proxy.is_some() || has_succeeded(sample) {
            return server.call(proxy, sample, message).await;
        }
        let others = self
            .samples
            .of(&sample.selector)
            .filter(|other| other.line != sample.line);
        let Some(other) = others.max_by_key(|other| has_succeeded(other)) else {
            return server.call(None, sample, message).await;
        };
        let result = server.call_once(None, sample, message).await;
        let is_troubled = result.is_err();
        let control = async || {
            let mut run = server.fresh_run_for(other, self.samples).await?;
            _ = server
                .call_once(None, other, other.message(&mut run)?)
                .await?;
            Ok(())
        };
        let kind = format!("line {}", sample.line);
        let result = server
            .attribute(&sample.selector, &kind, result, control)
            .await?;
        if is_troubled {
            server
                .troubles
                .borrow_mut()
                .failing_lines
                .insert(sample.line);
        }
        Ok(Answer::of(result, &sample.method.output()))
    }

    /// Keeps drafted reads from putting the `answers` of recordings in doubt. A drafted read
    /// without setups may find no record, which can put its whole batch in doubt. The other `calls`
    /// are therefore sent again without such reads, and stay in doubt only if that recurs. The
    /// answers to the drafted reads are still compared.
    async fn resend_without_drafted_reads(
        &self,
        proxy: Option<&Proxy>,
        calls: &[(&Sample, Bytes)],
        answers: &mut [Answer],
    ) -> Result<()> {
        let recorded = calls
            .iter()
            .filter(|(sample, _)| sample.is_recorded && sample.is_declared_read);
        if recorded.count() < 2 || !answers.iter().any(Answer::was_in_doubt) {
            return Ok(());
        }
        let all = Vec::from_iter(self.samples.all());
        let mut others = Vec::new();
        for ((sample, message), answer) in calls.iter().zip(answers) {
            if sample.is_recorded || !relations::setups(sample, &all, &Needs::default()).is_empty()
            {
                others.push((*sample, message, answer));
            } else if answer.was_in_doubt() {
                answer.explained.clear();
            }
        }
        if others.len() == calls.len() {
            return Ok(());
        }
        let sending = others
            .iter()
            .map(|(sample, message, _)| self.call(proxy, sample, Bytes::clone(message)));
        let again = try_join_all(sending).await?;
        for ((_, _, answer), again) in others.into_iter().zip(again) {
            if answer.was_in_doubt() {
                *answer = again;
            }
        }
        Ok(())
    }

    async fn send_once(&self, proxy: Option<&Proxy>, pass: &Pass<'_>) -> Result<Answers> {
        self.server.reset()?;
        let mut run = Run::fresh();
        let mut answers = Answers::new();
        for samples in pass {
            let selector = samples.first().map_or("", |sample| &sample.selector);
            // A method without a rule only creates records or reads them back, so call it directly.
            let proxy = proxy.filter(|proxy| rule_of(&proxy.policy, selector).is_some());
            let rule = proxy.and_then(|proxy| rule_of(&proxy.policy, selector));
            let is_lifted = rule.is_some_and(|rule| rule.mode == Mode::Enforce);
            for samples in samples.chunks(if proxy.is_some() { AT_ONCE } else { 1 }) {
                let mut calls = Vec::new();
                for sample in samples {
                    match sample.message(&mut run) {
                        Ok(message) if is_lifted || sample.has_legacy_reply() => {
                            calls.push((*sample, sample.as_written(message)))
                        }
                        Ok(message) => calls.push((*sample, message)),
                        Err(why) => _ = answers.insert(sample.line, Err(format!("{why:#}"))),
                    }
                }
                let sending = calls.iter();
                let sending = sending.map(|(it, message)| self.call(proxy, it, message.clone()));
                let mut got = try_join_all(sending).await?;
                self.resend_without_drafted_reads(proxy, &calls, &mut got)
                    .await?;
                for ((sample, message), mut answer) in calls.iter().zip(got) {
                    answer.request = message.clone();
                    keep_reply(sample, &answer, &mut run);
                    answers.insert(sample.line, Ok(answer));
                }
            }
        }
        let masked = |(line, answer): (usize, Result<Answer, String>)| {
            (line, answer.map(|answer| answer.masked(&run)))
        };
        Ok(answers.into_iter().map(masked).collect())
    }
}

/// Returns other orders of the batched writes in `pass` that could explain the `batched` answers,
/// the likeliest first. `lines` are the samples whose answers differ from those in the given order.
fn reorderings<'a>(
    pass: &Pass<'a>,
    findings: &[Findings],
    batched: &Answers,
    lines: &BTreeSet<usize>,
) -> Vec<Pass<'a>> {
    let among_differing = |samples: &mut [&'a Sample], reorder: fn(&mut [&'a Sample])| {
        let is_differing = |sample: &&Sample| lines.contains(&sample.line);
        let mut moved = Vec::from_iter(samples.iter().copied().filter(is_differing));
        if !moved.is_empty() {
            reorder(&mut moved);
        }
        let places = samples.iter_mut().filter(|sample| is_differing(sample));
        places
            .zip(moved)
            .for_each(|(place, sample)| *place = sample);
    };
    type Reordering<'f, 'a> = &'f dyn Fn(&mut [&'a Sample]);
    let ways: [Reordering<'_, 'a>; MAX_REORDERINGS] = [
        &|samples| samples.sort_by_key(|sample| !has_succeeded(batched, sample)),
        &|samples| among_differing(samples, <[_]>::reverse),
        &|samples| among_differing(samples, |moved| moved.rotate_left(1)),
        &|samples| among_differing(samples, |moved| moved.rotate_right(1)),
        &|samples| samples.reverse(),
    ];
    let is_batched_write = |sample: &&Sample| {
        !sample.is_declared_read && findings.iter().any(|found| found.method == sample.selector)
    };
    let order_of =
        |pass: &Pass<'_>| Vec::from_iter(pass.iter().flatten().map(|sample| sample.line));
    let mut seen = BTreeSet::from([order_of(pass)]);
    let mut all = Vec::new();
    for way in ways {
        let mut reordered = pass.clone();
        for samples in &mut reordered {
            if samples.first().is_some_and(is_batched_write) {
                way(samples);
            }
        }
        if seen.insert(order_of(&reordered)) {
            all.push(reordered);
        }
    }
    all
}

/// Returns the samples of `group` as written for `order` 1, reversed for 2, and otherwise shuffled.
/// The shuffle is seeded with `order`, so it is reproducible.
fn ordered(group: &Group, order: u32) -> Vec<&Sample> {
    let mut samples: Vec<_> = group.samples.iter().collect();
    match order {
        1 => {}
        2 => samples.reverse(),
        _ => fastrand::Rng::with_seed(order.into()).shuffle(&mut samples),
    }
    samples
}
