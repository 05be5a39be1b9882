//! Explains why a method's limit is no higher, for the proxy's reports of unsent calls. No limit
//! algorithm reads this. PURE.

use std::time::{Duration, Instant};

use super::{Outcome, class::Class, classes::method_of, limiter::Limiter, state::PacingRule};

/// The upstream counts as stalled if it has had no success for this multiple of `Replies::slow`,
/// and for at least `MIN_STALL`.
const STALL_LATENCIES: u32 = 3;
/// Minimum time without a success before the upstream counts as stalled.
const MIN_STALL: Duration = Duration::from_millis(500);
/// Approximate number of quicker replies over which a slow reply's latency fades.
const FADE_REPLIES: u32 = 64;
/// How long a refusal, or a reply at `limit.max`, still explains the limit. A report may be made
/// after the burst has ended.
const RECENT: Duration = Duration::from_secs(2);

/// The upstream's unloaded and current latency.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Latencies {
    /// The latency without a queue.
    pub least: Duration,
    /// The latency of the latest request.
    pub present: Duration,
}

/// The reason why no more requests are sent. The first variant that fits applies.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Bottleneck {
    /// The upstream has recently reported that it is out of resources.
    Refusals,
    /// Requests were sent, and none has succeeded lately.
    Stall,
    /// The limit cannot move, because `min` is at least `max`.
    Fixed,
    /// The requests in flight are at or near `max`, or recently were.
    Max,
    /// The limit is the algorithm's estimate, which may be wrong.
    Estimate,
}

/// A snapshot of one method's limit.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Diagnosis {
    /// The limit, in requests.
    pub limit: u32,
    /// The requests that count against the limit. The pace may keep them below it.
    pub in_flight: u32,
    /// The upstream's latencies, or `None` if they are not known yet.
    pub latencies: Option<Latencies>,
    /// The reason why no more requests are sent.
    pub bottleneck: Bottleneck,
}

/// Statistics on the replies to one class, kept independently of its rule.
#[derive(Debug, Default)]
pub(super) struct Replies {
    latencies: Option<Latencies>,
    /// The peak latency of recent successes, which decays by `FADE_REPLIES`.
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
    /// Diagnoses this `class` of `method` or, if the method has no such class, the one that it used
    /// last. `is_unmerged` selects the limit for calls that cannot merge.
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
            // The method has no class: calls of a higher priority have kept it from ever asking for
            // a permit. Report the bottleneck of the busiest class instead.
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
