//! Passes each finished batch to the default rule's estimators, in the order in which they depend
//! on each other, and acts on their findings. PURE (no clock, IO or async).
//!
//! The limiter calls `on_reply` first. Unless the reply is a shortcut, such as a cache hit,
//! `on_sample` follows, and then `learn_bound` for a success if this is the only proxy.
//!
//! Setting `Phase::Clear` *opens* the limit: calls that cannot merge may then exceed it, so a whole
//! backlog of them is sent at once. See `opening.rs`.

use std::time::Duration;

use super::{
    GAIN, Little, Phase, SLOW,
    growth::Growth,
    least::{Correction, Expected, Rise, RuleEstimates, Workers},
    narrowing::Narrowing,
    silence::Finding,
};
use crate::limit::{Outcome, Sample, overlap::Overlap, state::Verdict};

/// With cheap entries, a reply that takes more than this fraction of the timeout makes the rule
/// distrust scatter: the varying latencies may be a queue that endangers deadlines.
const NEAR_DEADLINE_OF_TIMEOUT: f64 = 0.3;
/// Congestion is over once the latency has stayed below the target for this long.
const CALM: Duration = Duration::from_secs(10);
/// Factor by which the limit falls for each batch that times out while the upstream answers
/// nothing.
const UNANSWERED_DECREASE: f64 = 0.5;
/// Narrowing counts a batch as queued only if its latency exceeds this multiple of the least
/// latency. It cannot use the estimated queueing delay, because contention for a shared CPU is
/// mistaken there for scatter and entry cost.
const QUEUED_OF_LEAST: f64 = 3.0;
/// Narrowing counts a batch as queued only if the standing latency is at least this multiple of the
/// least latency.
const STANDING_OF_LEAST: f64 = 1.5;
/// Number of requests that must have waited for the previous one before `learn_bound` assumes a
/// single worker. One is not enough, because the first reply of a slowdown looks like such a wait.
const SERIAL_WAITS: u32 = 2;
/// `learn_bound` stops assuming a single worker once the latency reaches both this multiple of the
/// least latency and `OUTDATED_OF_TIMEOUT`. With one batch in flight, no reply could otherwise
/// refute the assumption.
const OUTDATED_OF_LEAST: f64 = 3.0;
/// `learn_bound` stops assuming a single worker once the latency reaches both this fraction of the
/// timeout and `OUTDATED_OF_LEAST`. At that latency, calls that wait for a round trip fail anyway.
const OUTDATED_OF_TIMEOUT: f64 = 0.5;

impl Little {
    /// Decides whether a finished batch did the work or was a shortcut, and returns that verdict.
    /// Resets the dependent estimates if the least latency turns out to have come from shortcuts.
    pub(super) fn on_reply(&mut self, sample: &Sample) -> Verdict {
        if !self.tuning.finds_shortcuts {
            return Verdict::Work;
        }
        let beliefs = RuleEstimates {
            has_free_entries: self.claims.has_free_entries(),
            is_congested: self.is_congested(),
            is_serial: self.latency.is_serial(),
            timeout: self.timeout.seconds(),
        };
        let verdict = self.latency.least.judge(sample, beliefs);
        match verdict {
            Verdict::Work => {}
            Verdict::Shortcut => {
                self.learn_ceiling(sample);
                self.linger.on_ended(sample);
                let may_queue = self.latency.is_serial() || self.latency.is_queueing();
                let call = (!may_queue).then(|| self.latency.typical());
                self.entry_cost.on_shortcut(sample, call);
                // Only the slow replies reach `learn_limit`, so the limit rises slowly. Raise it
                // here, so that it covers the batches in flight once it is no longer open.
                if self.latency.is_parallel() && !self.is_congested() {
                    self.limit = self
                        .bounds
                        .clamp(self.limit.max(f64::from(sample.in_flight + 1)));
                }
            }
            Verdict::FirstWork => {
                self.latency.keep_only_least();
                self.entry_cost.restart();
                self.narrowing = Narrowing::default();
                // Open the limit only after these kinds of rise. Any other jump may come from a few
                // workers that have become slow, and they must not get the whole backlog.
                if let Some(Rise::Gap | Rise::Jump(Workers::Many)) = self.latency.least.last_rise()
                {
                    self.phase = Phase::Clear;
                }
            }
        }
        verdict
    }

    /// Learns from a finished batch that was not a shortcut.
    pub(super) fn on_sample(&mut self, sample: &Sample) {
        self.learn_ceiling(sample);
        self.linger.learn(sample);
        self.entry_cost.on_ended(sample);
        let finding = self.learn_silence(sample);
        if finding == Finding::Poll || !self.latency.is_informative(sample) {
            // Even this timeout can show costly entries, if the batch ran longer than its scout.
            if sample.outcome == Outcome::TimedOut
                && sample.entries > 1
                && !self.latency.is_prompt(sample.rtt().as_secs_f64())
            {
                self.learn_entry_cost(sample);
            }
            return;
        }
        self.timeout.learn(sample, self.latency.least());
        let in_flight = f64::from(sample.in_flight);
        let is_capped = sample.waited() && self.limit >= self.most();
        self.capped += GAIN * (f64::from(is_capped) - self.capped);
        self.growth.learn(
            sample,
            self.latency.least(),
            self.timeout.seconds(),
            self.entry_cost.call_entries(),
        );
        self.learn_entry_cost(sample);

        let rtt = sample.rtt().as_secs_f64();
        let is_slow = rtt > NEAR_DEADLINE_OF_TIMEOUT * self.timeout.seconds();
        if self.claims.has_cheap_entries() && (is_slow || self.phase == Phase::Cold) {
            self.latency.distrust_scatter(sample.now);
        }
        let may_show_parallel = !self.group_commit.is_testing();
        let unloaded = rtt
            - self
                .latency
                .learn(sample, self.per_entry(), may_show_parallel);
        // Smaller batches help only if the limit can rise at once to carry them, which needs spare
        // workers and no other proxies.
        if self.is_alone && self.latency.has_passed_others(sample) {
            self.growth.on_parallel();
        }
        // Without cheap entries the test is not needed, because scouts reveal a group commit.
        if self.claims.has_cheap_entries() || self.group_commit.is_declared() {
            self.group_commit.learn(sample, self.timeout.seconds());
        }
        let target = self.target(unloaded);
        self.learn_phase(sample, unloaded + self.latency.queued() > target);
        match finding {
            Finding::Unanswered => self.limit = self.bounds.clamp(self.limit * UNANSWERED_DECREASE),
            Finding::Refuted { limit } => {
                self.limit = self.limit.max(limit);
                self.phase = Phase::Clear;
                self.latency.forget_queue();
            }
            Finding::Nothing | Finding::Poll => self.learn_limit(sample, target),
        }
        self.bdp += GAIN * (in_flight * unloaded / rtt - self.bdp);
        let has_queued = self.least_if_quick().is_some_and(|least| {
            rtt > QUEUED_OF_LEAST * least && self.latency.standing() >= STANDING_OF_LEAST * least
        });
        self.narrowing.learn(
            sample,
            has_queued && self.tuning.narrows,
            self.is_costly(),
            self.timeout.seconds(),
        );
        self.learn_slowdown(sample);
    }

    fn learn_ceiling(&mut self, sample: &Sample) {
        if self.tuning.heeds_refusals {
            self.ceiling.learn(sample, self.latency.is_queueing());
        }
    }

    fn learn_entry_cost(&mut self, sample: &Sample) {
        let was_free = self.per_entry() == 0.0;
        self.entry_cost.learn(sample, self.latency.typical());
        self.entry_cost
            .learn_bound(sample, self.latency.least().unwrap_or(0.0));
        self.check_profile(sample);
        if was_free && self.per_entry() > 0.0 {
            // The supposed queueing delay was really the cost of entries.
            self.latency.forget_queue();
            self.phase = Phase::Clear;
        }
    }

    fn learn_slowdown(&mut self, sample: &Sample) {
        let slow = self.common_target().min(SLOW);
        if self.latency.learn_slowdown(sample, slow) {
            // The entry cost and the narrowing were measured against the old least latency.
            self.entry_cost.forget_pairs();
            self.narrowing = Narrowing::default();
        }
    }

    /// Checks the least latency against the lower bound in `least/bound.rs`, and applies any
    /// correction. Called after `on_sample`, for a success at an upstream that no other proxy uses.
    pub(super) fn learn_bound(&mut self, sample: &Sample, overlap: Overlap) {
        let Some(least) = self.latency.least() else {
            return;
        };
        let outdated =
            (OUTDATED_OF_LEAST * least).max(OUTDATED_OF_TIMEOUT * self.timeout.seconds());
        let expected = Expected {
            least,
            slow: self.common_target().min(SLOW),
            has_one_worker: self.has_one_worker(SERIAL_WAITS)
                && sample.rtt().as_secs_f64() < outdated,
            has_serial_queue: self.latency.is_serial() && self.latency.is_queueing(),
        };
        match self.latency.least.follow_bound(sample, overlap, expected) {
            Correction::None | Correction::Fall(_) => {}
            // The next request measures the least latency, so it must not queue behind others.
            Correction::Refuted => self.limit = self.bounds.min(),
            Correction::Rise(risen) => self.reset_estimates(sample, risen / least),
        }
    }

    /// Resets the estimates that depend on the least latency, which `sample` has just raised by
    /// `factor`. A known entry cost is scaled by the same factor, until scouts measure it again.
    fn reset_estimates(&mut self, sample: &Sample, factor: f64) {
        // Opening the limit sends the whole backlog at once, so do it only if the upstream is
        // parallel or often answers from a cache.
        if sample.entries > 1 && self.latency.least.are_shortcuts_common()
            || self.latency.is_parallel()
        {
            self.phase = Phase::Clear;
        }
        self.latency.keep_least_and_workers();
        self.growth = Growth::default();
        self.narrowing = Narrowing::default();
        let per_entry = self.per_entry();
        self.entry_cost.forget_pairs();
        self.entry_cost.restart();
        if per_entry > 0.0 && factor.is_finite() {
            self.entry_cost.expect(factor * per_entry);
        }
    }

    fn learn_silence(&mut self, sample: &Sample) -> Finding {
        if !self.tuning.heeds_silence {
            return Finding::Nothing;
        }
        self.silence
            .learn(sample, &self.latency, self.limit, self.is_congested())
    }

    fn learn_phase(&mut self, sample: &Sample, is_above_target: bool) {
        self.phase = match self.phase {
            _ if is_above_target || sample.outcome == Outcome::TimedOut => {
                Phase::Congested(sample.now)
            }
            // Stay congested while there is a backlog, since opening the limit would send all of it
            // at once.
            Phase::Congested(at) if sample.now < at + CALM || sample.is_pressed() => self.phase,
            Phase::Cold | Phase::Clear | Phase::Congested(_) => Phase::Clear,
        };
    }
}
