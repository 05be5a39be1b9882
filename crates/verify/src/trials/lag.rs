//! Measures how long a write takes to become visible to reads, as at a lagging replica. Later reads
//! wait that long, so that lag is not mistaken for a lost write. It runs before the trials, and
//! again after one has failed.

use std::{collections::BTreeSet, time::Duration};

use anyhow::{Result, ensure};
use ferry_draft::Effect;
use tokio::time::{Instant, sleep};

use super::{
    compare::{Answer, Comparison},
    evidence,
    server::Server,
};
use crate::samples::{Sample, Samples, relations, run::Run, template::Needs};

/// How many writes of each method are timed before the trials.
pub(crate) const FIRST_PROBES: usize = 2;
/// How many writes of each method are timed after a failed trial. It takes many, since only one of
/// several replicas may lag.
pub(crate) const THOROUGH_PROBES: usize = 20;
/// The longest lag that is accepted. The trials wait for it hundreds of times, so a longer one is
/// an error.
const MAX_LAG: Duration = Duration::from_secs(2);
/// How long a read may return NOT_FOUND for a new record. After that, the samples are taken to be
/// the cause, and not a lag.
const MAX_ABSENCE: Duration = Duration::from_secs(6);
const MIN_POLL: Duration = Duration::from_millis(10);
/// Reads wait for this multiple of the longest lag that was seen.
const MARGIN: f64 = 1.5;

/// A write, and a read of its record.
struct Probe<'a> {
    server: &'a Server,
    samples: &'a Samples,
    write: &'a Sample,
    read: &'a Sample,
    /// The read's answer if the write has not been made. `None` if the read needs the write's
    /// reply.
    unwritten: Option<Answer>,
    comparison: Comparison,
}

/// Returns the most records that the measurements of the lag write.
pub(crate) fn max_records(samples: &Samples) -> usize {
    let selectors = BTreeSet::from_iter(samples.all().map(|sample| &sample.selector));
    let records = selectors
        .iter()
        .map(|selector| evidence::records_per_call(samples, selector));
    2 * THOROUGH_PROBES * records.sum::<usize>()
}

/// Measures the lag of `count` writes of each method. Returns whether reads now wait longer than
/// before.
pub(crate) async fn measure(server: &Server, samples: &Samples, count: usize) -> Result<bool> {
    let all = Vec::from_iter(samples.all().filter(|sample| server.may_call(sample)));
    let known = server.pace.lag.get();
    let mut methods = BTreeSet::new();
    for write in all.iter().filter(|sample| sample.effect != Effect::Read) {
        let setups = relations::setups(write, &all, &Needs::default());
        let reads = relations::reads(write, &setups, &all, &Needs::default());
        let Some(read) = reads.first() else {
            continue;
        };
        if !methods.insert(&write.selector) {
            continue;
        }
        let mut probe = Probe {
            server,
            samples,
            write,
            read,
            unwritten: None,
            comparison: Comparison::default(),
        };
        probe.learn_unwritten().await?;
        for _ in 0..count {
            let Some(lag) = server.with_retries(async || probe.lag().await).await? else {
                break;
            };
            ensure!(
                lag <= MAX_LAG,
                "the read on line {} showed the write on line {} only after {lag:.1?}; verify at a server whose reads lag by less than {MAX_LAG:?}, such as the primary",
                read.line,
                write.line
            );
            server
                .pace
                .lag
                .update(|known| known.max(lag.mul_f64(MARGIN)));
        }
    }
    let lag = server.pace.lag.get();
    if lag > known {
        server.host.say(format_args!(
            "note: reads lag behind writes, so they wait {} ms",
            lag.as_millis()
        ));
    }
    Ok(lag > known)
}

impl Probe<'_> {
    async fn read(&self, run: &mut Run) -> Result<Option<Answer>> {
        let answer = self.server.run(self.read, run).await?;
        Ok(answer.map(|answer| answer.masked(run)))
    }

    /// Learns the read's answer without the write. Uses keys that are never written later, since a
    /// cache may remember that a record was absent.
    async fn learn_unwritten(&mut self) -> Result<()> {
        for _ in 0..2 {
            let mut run = self.server.fresh_run_for(self.write, self.samples).await?;
            let answer = self.read(&mut run).await?;
            if let Some((one, other)) = self.unwritten.as_ref().zip(answer.as_ref()) {
                self.comparison.learn(one, other);
            }
            self.unwritten = answer;
        }
        Ok(())
    }

    fn shows_write(&self, answer: &Answer) -> bool {
        match &self.unwritten {
            Some(unwritten) => self.comparison.first(unwritten, answer).is_some(),
            None => {
                answer.status().0 != "NOT_FOUND"
                    && answer
                        .reply()
                        .as_object()
                        .is_none_or(|fields| !fields.is_empty())
            }
        }
    }

    /// Makes the write, and polls the read until it shows the write. Returns the time that this
    /// took, which is zero if the first read shows it. Returns `None` if the write fails, never
    /// shows, or cannot be told from a drifting answer.
    async fn lag(&self) -> Result<Option<Duration>> {
        let mut run = self.server.fresh_run_for(self.write, self.samples).await?;
        if !self
            .server
            .run(self.write, &mut run)
            .await?
            .is_some_and(|answer| answer.is_ok())
        {
            return Ok(None);
        }
        let written_at = Instant::now();
        let mut lag = Duration::ZERO;
        while let Some(answer) = self.read(&mut run).await? {
            if self.shows_write(&answer) {
                return Ok(
                    (lag.is_zero() || !self.drifts(&answer, &mut run, lag).await?).then_some(lag),
                );
            }
            let patience = if answer.status().0 == "NOT_FOUND" {
                MAX_ABSENCE
            } else {
                MAX_LAG
            };
            if lag >= patience {
                break;
            }
            sleep(MIN_POLL.max(lag / 4)).await;
            lag = written_at.elapsed();
        }
        Ok(None)
    }

    /// Returns whether the read's `answer` changes again without any write, as one with a timestamp
    /// does.
    async fn drifts(&self, answer: &Answer, run: &mut Run, lag: Duration) -> Result<bool> {
        if self
            .unwritten
            .as_ref()
            .is_none_or(|unwritten| unwritten.is_ok() != answer.is_ok())
        {
            return Ok(false);
        }
        sleep(lag + Duration::from_secs(1)).await;
        let later = self.read(run).await?;
        Ok(later.is_some_and(|later| {
            self.shows_write(&later) && self.comparison.first(answer, &later).is_some()
        }))
    }
}
