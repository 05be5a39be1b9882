//! Why the limit of a method is no higher. It serves reports, and no rule reads it. PURE.

use std::time::{Duration, Instant};

use super::{Outcome, class::Class, limiter::Limiter, state::PacingRule, tiers::method_of};

/// The upstream counts as stalled after this multiple of its slow replies' latency without a
/// success, but not before `MIN_STALL`.
const STALL_LATENCIES: u32 = 3;
/// Minimum time without a success before the upstream counts as stalled.
const MIN_STALL: Duration = Duration::from_millis(500);
/// Approximate number of quicker replies over which a slow reply's latency fades.
const FADE_REPLIES: u32 = 64;
/// How long a refusal, or a reply at `limit.max`, explains the limit. A report may follow a burst's end.
const RECENT: Duration = Duration::from_secs(2);

/// The latency without a queue, and that of the latest request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Latencies {
    /// Without a queue.
    pub least: Duration,
    /// Of the latest request.
    pub present: Duration,
}

/// What keeps more requests from being sent. The first that fits applies.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Bottleneck {
    /// The upstream says that it is out of resources.
    Refusals,
    /// Requests were sent, and none has succeeded lately.
    Stall,
    /// The settings leave the limit no room to move.
    Fixed,
    /// The requests in flight have reached the upper bound.
    Max,
    /// The rule's estimate, which may be wrong.
    Estimate,
}

/// The limit of one method at one moment.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Diagnosis {
    /// In requests.
    pub limit: u32,
    /// Requests that count against it. The pace may keep them below the limit.
    pub in_flight: u32,
    /// `None` before the first reply.
    pub latencies: Option<Latencies>,
    /// Why no more are sent.
    pub bottleneck: Bottleneck,
}

/// The replies to one class, whatever its rule makes of them.
#[derive(Debug, Default)]
pub(super) struct Replies {
    latencies: Option<Latencies>,
    slow: Duration,
    succeeded: Option<Instant>,
    refused: Option<Instant>,
    at_max: Option<Instant>,
}

impl Replies {
    pub(super) fn note(&mut self, now: Instant, rtt: Duration, outcome: Outcome, is_at_max: bool) {
        if is_at_max {
            self.at_max = Some(now);
        }
        match outcome {
            Outcome::Success => {
                let least = self.latencies.map_or(rtt, |known| known.least.min(rtt));
                self.latencies = Some(Latencies {
                    least,
                    present: rtt,
                });
                self.slow = rtt.max(self.slow - self.slow / FADE_REPLIES);
                self.succeeded = Some(now);
            }
            Outcome::Exhausted => self.refused = Some(now),
            Outcome::TimedOut | Outcome::Unavailable | Outcome::Failed => {}
        }
    }
}

impl Diagnosis {
    /// For this `class` of `method`, or else for the one that the method used last.
    pub(super) fn of(
        limiter: &Limiter,
        now: Instant,
        method: u64,
        class: usize,
        is_unmerged: bool,
    ) -> Self {
        let is_own = |own: &&Class| match limiter.sorting() {
            Some(_) => method_of(own.number) == method,
            None => own.number == 0,
        };
        let classes = limiter.classes().iter().filter(is_own);
        let class = classes.max_by_key(|own| (own.number == class, own.last_sent));
        let Some(class) = class else {
            // Calls of a higher priority have kept it from ever asking for a permit.
            let classes = limiter.classes().iter();
            let busiest = classes
                .max_by_key(|other| other.in_flight)
                .expect("there is always one class");
            return Self {
                limit: limiter.limit(),
                in_flight: limiter.in_flight(),
                latencies: None,
                bottleneck: bottleneck(limiter, busiest, now),
            };
        };
        let limit = if is_unmerged {
            class.rule.limit_if_unmerged()
        } else {
            class.limit()
        };
        let estimated = class.rule.as_pacing().and_then(PacingRule::latencies);
        Self {
            limit: limiter.bounded(limit),
            in_flight: class.counted(),
            latencies: estimated.or(class.replies.latencies),
            bottleneck: bottleneck(limiter, class, now),
        }
    }
}

fn bottleneck(limiter: &Limiter, class: &Class, now: Instant) -> Bottleneck {
    let is_within =
        |at: Option<Instant>, span| at.is_some_and(|at| now.saturating_duration_since(at) < span);
    let replies = &class.replies;
    let awaits_success = class.in_flight > 0 || class.last_sent > replies.succeeded;
    let stall = MIN_STALL.max(replies.slow.saturating_mul(STALL_LATENCIES));
    let settings = limiter.settings();
    if is_within(replies.refused, RECENT) {
        Bottleneck::Refusals
    } else if awaits_success && !is_within(replies.succeeded, stall) {
        Bottleneck::Stall
    } else if settings.min >= settings.max {
        Bottleneck::Fixed
    } else if limiter.is_at_max(class) || is_within(replies.at_max, RECENT) {
        Bottleneck::Max
    } else {
        Bottleneck::Estimate
    }
}
