//! Measures the [`Profile`] of an idle server. A [`Survey`] only plans the steps and evaluates
//! their latencies; `ferry verify` and the simulator send the requests. Times of type `f64` are in
//! seconds. PURE.
//!
//! The survey first alternates between timing single calls and timing a batch. It then runs closed
//! loops with more and more callers, until requests queue. By Little's law, the server's
//! concurrency is its highest throughput times the latency of a single call. For example, if a
//! single call takes 10 ms and 16 callers see a mean of 40 ms, the throughput is 400 calls/s and
//! the concurrency is 4.

use std::time::Duration;

use super::{
    Profile,
    profile::{CHEAP, NARROW},
};

/// Maximum number of rounds, each of which times single calls and then a batch.
const ROUNDS: usize = 7;
/// Time budget for all rounds together, in seconds.
const ROUNDS_WITHIN: f64 = 10.0;
/// Maximum number of single calls in a round.
const SINGLE_CALLS: usize = 8;
/// Time after which a round starts no further single call.
const SINGLES_FOR: Duration = Duration::from_secs(1);
/// Maximum number of calls in the batch that is timed.
const BATCH_CALLS: usize = 64;
/// The timed batch is sized to take at most this time if merging saves nothing, in seconds.
const BATCH_WITHIN: f64 = 8.0;
/// One in this many single calls, the slowest, are dropped as outliers, since they may have hit a
/// pause.
const OUTLIER_IN: usize = 16;
/// Lower bound on the latency of a single call, in seconds. It prevents a division by zero if the
/// clock stands still.
const MIN_LATENCY: f64 = 1e-6;

/// Maximum number of callers in a closed loop. It equals the default of `limit.max`.
const MAX_CALLERS: usize = 256;
/// Number of calls in a closed loop, unless `CALLS_A_CALLER` gives more or `LOOP_FOR` allows fewer.
const LOOP_CALLS: usize = 96;
/// Minimum number of calls for each caller of a closed loop, if they fit in `LOOP_FOR`.
const CALLS_A_CALLER: usize = 3;
/// Time after which a closed loop starts no further call.
const LOOP_FOR: Duration = Duration::from_secs(2);
/// Latency of a single call, in seconds, above which the number of callers quadruples from one
/// closed loop to the next instead of doubling, so that the survey ends in time.
const SLOW: f64 = 0.25;
/// Requests count as queued once a closed loop's mean latency exceeds this multiple of a single
/// call's.
const QUEUED_STRETCH: f64 = 1.4;
/// The survey ends once a closed loop's mean latency reaches this multiple of a single call's.
const LAST_STRETCH: f64 = 3.0;
/// Callers in the smaller of the two closed loops that test for a group commit. Under a group
/// commit, even these few callers wait.
const FEW_CALLERS: usize = 4;
/// Callers in the larger of the two closed loops that test for a group commit. A survey that saw no
/// queue reports a concurrency only if it reached `MANY_CALLERS`.
const MANY_CALLERS: usize = 16;
/// Under a group commit, the latency grows by less than this factor from `FEW_CALLERS` to
/// `MANY_CALLERS`. In a queue it would grow with the number of callers.
const GROUP_GROWTH: f64 = 1.4;

/// Subtracted from the highest estimate of the concurrency, since the maximum of several noisy
/// estimates is too high by about this much.
const BIAS_OF_MAXIMUM: f64 = 0.1;

/// One step of a survey: a closed loop, in which each caller sends its next request as soon as it
/// has a reply.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct SurveyStep {
    /// The number of callers, and so of requests in flight.
    pub callers: usize,
    /// The maximum number of requests, for all callers together.
    pub requests: usize,
    /// The number of calls in each request.
    pub calls: usize,
    /// The time after the first request from which no further request is started.
    pub length: Duration,
}

/// The results of a survey.
#[derive(Clone, Copy, Debug)]
pub struct Measured {
    /// The mean latency of a single call.
    pub call: Duration,
    /// The latency of a batch, or `None` if no batch was timed.
    pub batch: Option<BatchTime>,
    /// The method's profile, or `None` if an error or the time limit ended the survey too early.
    pub profile: Option<Profile>,
    /// The recommended value of the setting `cheap_entries`.
    pub cheap_entries: bool,
    /// Whether the server commits waiting requests together.
    pub group_commit: bool,
}

/// The measured latency of a batch.
#[derive(Clone, Copy, Debug)]
pub struct BatchTime {
    /// The number of entries in the batch.
    pub entries: usize,
    /// The median latency of the batch.
    pub latency: Duration,
    /// The latency that each further entry adds, as a fraction of a single call's latency.
    pub entry_cost: f64,
}

/// The result of one closed loop.
#[derive(Clone, Copy, Debug)]
struct Level {
    callers: usize,
    /// The loop's mean latency, as a multiple of a single call's. At least 1.
    stretch: f64,
}

/// The state of one measurement. Alternate between [`step`](Self::step) and
/// [`record`](Self::record), and then read the results from [`measured`](Self::measured).
#[derive(Debug)]
pub struct Survey {
    batch_calls: usize,
    call_entries: usize,
    next: Option<SurveyStep>,
    rounds: usize,
    singles: Vec<f64>,
    batches: Vec<f64>,
    levels: Vec<Level>,
}

impl Survey {
    /// The approximate maximum duration of a survey.
    pub const TIME: Duration = Duration::from_secs(30);
    /// The maximum number of requests that a survey has in flight.
    pub const MAX_CALLERS: usize = MAX_CALLERS;
    /// An upper bound on the number of calls in all steps together.
    pub const MAX_CALLS: usize = ROUNDS * (SINGLE_CALLS + BATCH_CALLS)
        + MAX_CALLERS.ilog2() as usize * LOOP_CALLS
        + 2 * MAX_CALLERS * CALLS_A_CALLER;

    /// The step that times the single calls of a round.
    const SINGLES: SurveyStep = SurveyStep {
        callers: 1,
        requests: SINGLE_CALLS,
        calls: 1,
        length: SINGLES_FOR,
    };

    /// Creates a survey for a method whose batches may hold `batch_calls` calls, each with
    /// `call_entries` entries.
    #[must_use]
    pub fn new(batch_calls: usize, call_entries: usize) -> Self {
        Self {
            batch_calls: batch_calls.min(BATCH_CALLS),
            call_entries: call_entries.max(1),
            next: Some(Self::SINGLES),
            rounds: 0,
            singles: Vec::new(),
            batches: Vec::new(),
            levels: Vec::new(),
        }
    }

    /// Returns the next step, or `None` if the survey is complete. The driver must also stop when a
    /// request fails.
    #[must_use]
    pub const fn step(&self) -> Option<SurveyStep> {
        self.next
    }

    /// Records the result of the current step, all of whose requests must have succeeded.
    /// `latencies` are in the order in which the requests were sent, and `elapsed` is the time
    /// since the survey began.
    pub fn record(&mut self, latencies: &[Duration], elapsed: Duration) {
        let Some(step) = self.next.take() else {
            return;
        };
        let times = Vec::from_iter(latencies.iter().map(Duration::as_secs_f64));
        if times.len() < step.callers {
            return;
        }
        self.next = if step.callers > 1 {
            let level = self.level(step.callers, &times);
            self.levels.push(level);
            self.loop_after(level, elapsed)
        } else if step.calls > 1 {
            self.batches.extend(times);
            self.end_round(elapsed)
        } else {
            self.singles.extend(times);
            self.batch().or_else(|| self.end_round(elapsed))
        };
    }

    /// Returns the step that times a batch, or `None` if the method's batches hold only one call.
    fn batch(&mut self) -> Option<SurveyStep> {
        if self.batches.is_empty() {
            let in_time = (BATCH_WITHIN / self.latency()) as usize;
            self.batch_calls = self.batch_calls.min(in_time.max(2));
        }
        (self.batch_calls > 1).then_some(SurveyStep {
            requests: 1,
            calls: self.batch_calls,
            ..Self::SINGLES
        })
    }

    fn end_round(&mut self, elapsed: Duration) -> Option<SurveyStep> {
        self.rounds += 1;
        let after_next = elapsed.as_secs_f64() * (1.0 + 1.0 / self.rounds as f64);
        if self.rounds < ROUNDS && after_next < ROUNDS_WITHIN {
            return Some(Self::SINGLES);
        }
        let single = Level {
            callers: 1,
            stretch: 1.0,
        };
        self.loop_after(single, elapsed)
    }

    /// Returns the closed loop that follows `last`, or `None` if the survey should end.
    fn loop_after(&self, last: Level, elapsed: Duration) -> Option<SurveyStep> {
        let callers = last.callers * if self.latency() > SLOW { 4 } else { 2 };
        let expected = LOOP_FOR + Duration::from_secs_f64(last.stretch * self.latency());
        let is_due = callers <= MAX_CALLERS && last.stretch < LAST_STRETCH;
        // Plan no more requests than fit in `LOOP_FOR`. The driver creates the records for every
        // planned request in advance, and unsent requests would waste that work.
        let in_time = callers * (LOOP_FOR.as_secs_f64() / self.latency()).ceil() as usize;
        (is_due && elapsed + expected < Self::TIME).then_some(SurveyStep {
            callers,
            requests: LOOP_CALLS.max(CALLS_A_CALLER * callers).min(in_time),
            calls: 1,
            length: LOOP_FOR,
        })
    }

    fn level(&self, callers: usize, times: &[f64]) -> Level {
        let (first, later) = times.split_at(callers);
        // On average, the callers' first requests find only half of the queue, so double their
        // queueing delay.
        let first = 2.0 * mean(first) - self.latency();
        let sum = first * callers as f64 + later.iter().sum::<f64>();
        Level {
            callers,
            stretch: (sum / times.len() as f64 / self.latency()).max(1.0),
        }
    }

    /// Returns the latencies of the single calls, without outliers.
    fn usual(&self) -> Vec<f64> {
        let mut times = sorted(&self.singles);
        times.truncate(times.len() - times.len() / OUTLIER_IN);
        times
    }

    fn latency(&self) -> f64 {
        mean(&self.usual()).max(MIN_LATENCY)
    }

    fn jitter(&self) -> f64 {
        let latency = self.latency();
        let square = |time: f64| (time / latency - 1.0).powi(2);
        mean(&Vec::from_iter(self.usual().into_iter().map(square))).sqrt()
    }

    /// Returns the estimated concurrency. Returns `None` if no queue was seen, and the loops had
    /// too few callers to show that the server is highly parallel.
    fn concurrency(&self) -> Option<u16> {
        let last = self.levels.last()?;
        let busy = |level: &Level| level.callers as f64 / level.stretch;
        let most = self.levels.iter().map(busy).fold(1.0, f64::max);
        (last.stretch > QUEUED_STRETCH || last.callers >= MANY_CALLERS)
            .then_some((most - BIAS_OF_MAXIMUM).round() as u16)
    }

    fn has_group_commit(&self) -> bool {
        let level = |callers| self.levels.iter().find(|level| level.callers == callers);
        let both = level(FEW_CALLERS).zip(level(MANY_CALLERS));
        both.is_some_and(|(few, many)| {
            few.stretch.min(many.stretch) > QUEUED_STRETCH + self.jitter()
                && many.stretch < GROUP_GROWTH * few.stretch
        })
    }

    fn batch_time(&self) -> Option<BatchTime> {
        let median = *sorted(&self.batches).get(self.batches.len() / 2)?;
        let entries = self.batch_calls * self.call_entries;
        let added = (median / self.latency() - 1.0).max(0.0);
        Some(BatchTime {
            entries,
            latency: Duration::from_secs_f64(median),
            entry_cost: added / (entries - self.call_entries) as f64,
        })
    }

    /// Returns the results so far, or `None` if no step has been recorded.
    #[must_use]
    pub fn measured(&self) -> Option<Measured> {
        self.singles.first()?;
        let call = Duration::from_secs_f64(self.latency());
        let batch = self.batch_time();
        let entry_cost = batch.map(|batch| batch.entry_cost);
        let concurrency = self.concurrency();
        let group_commit = self.has_group_commit();
        // `cheap_entries` also makes the limit start cautiously, which would underuse a highly
        // parallel server.
        let is_wide = !group_commit && concurrency.is_some_and(|busy| busy > NARROW);
        let profile = |busy| match entry_cost {
            Some(cost) => Profile::new(busy, call, cost, self.jitter()),
            None => Profile::new(busy, call, 0.0, self.jitter()).without_entry_cost(),
        };
        Some(Measured {
            call,
            batch,
            profile: concurrency.map(profile),
            cheap_entries: !is_wide && entry_cost.is_some_and(|cost| cost <= CHEAP),
            group_commit,
        })
    }
}

fn mean(times: &[f64]) -> f64 {
    times.iter().sum::<f64>() / times.len() as f64
}

fn sorted(times: &[f64]) -> Vec<f64> {
    let mut times = times.to_vec();
    times.sort_unstable_by(f64::total_cmp);
    times
}
