//! The limiter's state for one *class*: a set of partitions that share a limit. Each class has its
//! own instance of the rule (the limit's algorithm), and its own count of batches in flight.
//! `classes.rs` assigns partitions to classes. PURE.

use std::time::{Duration, Instant};

use super::{
    BoundBy, Profile,
    classes::has_cheap_entries,
    diagnosis::Replies,
    linger::LingerBound,
    rule::{Outcome, Rule, Sample},
    state::{PacingRule, Want},
    stragglers::{LOST_AFTER, Stragglers},
};

/// The rule's bounds on the next batch, in entries.
#[derive(Clone, Copy, Debug)]
pub(crate) struct BatchSize {
    /// The most entries that the rule allows. `bound_by` gives the reason.
    pub(crate) most: u32,
    pub(crate) bound_by: BoundBy,
    /// Bounds the entries that a fixed linger keeps in one batch, which may exceed `most`. With
    /// `None`, all that the linger has gathered stay together.
    pub(crate) linger: Option<LingerBound>,
}

impl BatchSize {
    /// Returns how many of the entries that a linger has `gathered` stay in one batch, given their
    /// callers' `timeout`.
    pub(crate) fn of_linger(self, now: Instant, gathered: u32, timeout: Option<Duration>) -> u32 {
        self.linger
            .map_or(gathered, |bound| bound.most(now, gathered, timeout))
    }
}

#[derive(Debug)]
pub(super) struct Class {
    /// The class's number, as [`PartitionId::class`](super::PartitionId::class) returns it.
    pub(super) number: usize,
    pub(super) rule: Box<dyn Rule>,
    /// The number of batches that hold a permit.
    pub(super) in_flight: u32,
    pub(super) last_sent: Option<Instant>,
    pub(super) stragglers: Stragglers,
    pub(super) replies: Replies,
    /// The number of requests that had ended without a reply when this class's latest successful
    /// batch was sent. That success shows that they no longer occupy the upstream.
    pub(super) settled: u64,
    /// The batch for which a permit was last requested.
    pub(super) want: Want,
    /// The profile that was last passed to the rule.
    profile: Option<Profile>,
}

impl Class {
    pub(super) fn new(number: usize, rule: Box<dyn Rule>) -> Self {
        let mut class = Self {
            number,
            rule,
            in_flight: 0,
            last_sent: None,
            stragglers: Stragglers::default(),
            replies: Replies::default(),
            settled: 0,
            want: Want::default(),
            profile: None,
        };
        class.adopt_rule();
        class
    }

    /// Sets the class up for its rule. Call this whenever `rule` is set or replaced.
    pub(super) fn adopt_rule(&mut self) {
        if has_cheap_entries(self.number)
            && let Some(rule) = self.rule.as_pacing_mut()
        {
            rule.expect_cheap_entries();
        }
        let least_patience = self.rule.as_pacing().map_or(Duration::ZERO, |_| LOST_AFTER);
        self.stragglers.set_least_patience(least_patience);
        self.profile = None;
    }

    /// Records that the next permit is for a batch like `want`, and passes a changed profile on to
    /// the rule.
    pub(super) fn on_asked(&mut self, want: Want) {
        self.want = want;
        if self.profile != want.id.profile
            && let Some(rule) = self.rule.as_pacing_mut()
        {
            self.profile = want.id.profile;
            rule.expect_profile(self.profile);
        }
    }

    /// Returns the number of batches that count against the limit: those in flight, except
    /// stragglers.
    pub(super) const fn counted(&self) -> u32 {
        self.in_flight - self.stragglers.passed()
    }

    pub(super) fn is_rising(&self) -> bool {
        let is_prompt = self.stragglers.passed() == 0 || self.stragglers.is_cold();
        is_prompt && self.rule.is_rising()
    }

    pub(super) fn limit(&self) -> f64 {
        match self.want.is_full {
            true => self.rule.limit_if_full(),
            false => self.rule.limit(),
        }
    }

    /// Returns the limit that applies to `want`. It is infinite for a scout, and higher than
    /// `limit` for calls that cannot merge. The metrics show `limit` instead, because the higher
    /// limit is often `max`, and would look like a limit stuck at its bound.
    pub(super) fn permits(&self) -> f64 {
        if self.want.is_scout {
            f64::INFINITY
        } else if self.want.is_unmerged {
            self.rule.limit_if_unmerged()
        } else {
            self.limit()
        }
    }

    /// Estimates how long the upstream worked on a finished batch, excluding its queueing delay.
    /// Returns `None` after a timeout, since the upstream may still be working.
    pub(super) fn work_of(&self, sample: &Sample) -> Option<Duration> {
        if sample.outcome == Outcome::TimedOut {
            return None;
        }
        let known = self.rule.as_pacing().and_then(PacingRule::latencies);
        Some(known.map_or(sample.rtt(), |known| known.least.min(sample.rtt())))
    }

    /// Returns whether [`batch_size`](Self::batch_size) returns a bound.
    pub(super) fn sizes_batches(&self) -> bool {
        self.rule.as_pacing().is_some()
    }

    /// Returns the rule's bounds on a batch that has been granted its permit, if the rule sets any.
    pub(super) fn batch_size(&self, timeout: Option<Duration>) -> Option<BatchSize> {
        let rule = self.rule.as_pacing()?;
        let (most, bound_by) = rule.most_entries(timeout);
        Some(BatchSize {
            most,
            bound_by,
            linger: rule.linger_bound(),
        })
    }
}
