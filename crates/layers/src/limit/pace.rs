//! Reports each method's pace and queueing delay for the proxy's metrics, if the limit's rule paces
//! batches. PURE (no clock, IO or async).

use std::{
    collections::BTreeMap,
    time::{Duration, Instant},
};

use super::{class::Class, classes::method_of, limiter::Limiter};

/// A class of calls is no longer reported if it has nothing in flight and has sent nothing for this
/// long, since only replies update its estimates. This is Prometheus' default scrape interval, so
/// that a scrape sees each burst.
const STALE_AFTER: Duration = Duration::from_secs(60);

/// How the rule spaces the batches of one method.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct Pace {
    /// The time between an unanswered batch and the next partial batch.
    pub gap: Duration,
    /// The estimated time that a batch queues at the upstream.
    pub queueing_delay: Duration,
    /// Whether partial batches wait for a reply, however short the gap is.
    pub is_at_floor: bool,
}

impl Pace {
    fn of(class: &Class, now: Instant) -> Option<Self> {
        let idle = now.saturating_duration_since(class.last_sent?);
        if class.in_flight == 0 && idle > STALE_AFTER {
            return None;
        }
        let rule = class.rule.as_pacing()?;
        let pacing = rule.pacing();
        Some(Self {
            gap: pacing.gap,
            queueing_delay: rule.queueing_delay(),
            is_at_floor: pacing.is_at_floor,
        })
    }

    /// Merges `other` into this pace, keeping the higher of each value.
    pub fn include(&mut self, other: Self) {
        self.gap = self.gap.max(other.gap);
        self.queueing_delay = self.queueing_delay.max(other.queueing_delay);
        self.is_at_floor |= other.is_at_floor;
    }
}

/// Returns the pace of each method that is in use, by the method's number. A method with several
/// classes of calls gets the highest of each value.
pub(super) fn by_method(limiter: &Limiter, now: Instant) -> BTreeMap<u64, Pace> {
    let mut paces = BTreeMap::<u64, Pace>::new();
    for class in limiter.classes() {
        if let Some(pace) = Pace::of(class, now) {
            paces
                .entry(method_of(class.number))
                .or_default()
                .include(pace);
        }
    }
    paces
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::limit::{HeldBack, LimitSettings, Outcome, PartitionId, Want};

    /// Sends ten batches of `method` one after another, each of which takes `latency_ms`.
    fn serve(limiter: &mut Limiter, now: &mut Instant, method: u64, latency_ms: u64) {
        let want = Want {
            id: PartitionId::new(method, 0),
            ..Want::default()
        };
        for _ in 0..10 {
            let class = limiter.try_take(want, || *now).expect("none is in flight");
            let sent = limiter.send(class, *now, 1, HeldBack::Nothing, 0);
            *now += Duration::from_millis(latency_ms);
            limiter.answered(*now, sent, Outcome::Success);
        }
    }

    #[test]
    fn a_slowdown_shows_only_at_its_method() {
        let mut limiter = Limiter::new(LimitSettings::default());
        let mut now = Instant::now();
        serve(&mut limiter, &mut now, 1, 10);
        serve(&mut limiter, &mut now, 1, 100);
        serve(&mut limiter, &mut now, 2, 2);
        let paces = by_method(&limiter, now);
        assert_eq!(Vec::from_iter(paces.keys().copied()), [1, 2]);
        let (slow, quick) = (paces[&1], paces[&2]);
        assert!(
            (50..100).contains(&slow.queueing_delay.as_millis()),
            "{slow:?}"
        );
        assert!(slow.gap > slow.queueing_delay, "{slow:?}");
        assert_eq!(quick.queueing_delay, Duration::ZERO);
        assert!(quick.gap < Duration::from_millis(1), "{quick:?}");
    }

    #[test]
    fn an_idle_method_shows_no_pace() {
        let mut limiter = Limiter::new(LimitSettings::default());
        let mut now = Instant::now();
        serve(&mut limiter, &mut now, 0, 2);
        assert_eq!(by_method(&limiter, now + STALE_AFTER / 2).len(), 1);
        assert!(by_method(&limiter, now + STALE_AFTER).is_empty());
    }
}
