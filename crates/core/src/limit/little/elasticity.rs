//! Whether more in flight carries more: the elasticity `e = dlnX/dlnL`, and how it moves θ. PURE.
//!
//! By Little's law `dlnX/dlnL + dlnR/dlnL = 1`. In front of a queue e is 0: more in flight only
//! waits longer. But an upstream that works on many batches at the same time, each a little
//! slower for it, has `R = A + B·L`, and so `e = A/R`. There latency says that there is a queue,
//! and throughput that more in flight would still carry more.
//!
//! To see e, L has to vary. If one of k sidecars that share an upstream varied its limit alone,
//! it would take throughput from the others, and see `e ≈ 1 − 1/k` however long the queue is. So
//! all raise their limits in the same moments: in a part of each second, by the clock on which
//! they agree (`slots.rs`). Then each sees the elasticity of the upstream itself.
//!
//! An upstream may pause at set moments of each second, too: for a timer, or because of its CPU
//! limit, which Linux applies in periods of 100 ms. If L were always higher in the same part of the
//! second, these pauses would decide which limit seems to carry more. So the part changes, and is
//! compared with others of the same length.
//!
//! By the same law e can be read off the latencies, as `1 − dlnR/dlnL`. Each reading has a fault of
//! its own. Counted answers say little where a part has only a few; latencies miss that a busy
//! machine takes longer to send the next batch. So the lower of the two counts.

use std::ops::Range;

use super::{super::rule::Sample, meter::Meter};

/// The range of θ: below it L would not grow where nothing queues, and above it everything more
/// is queue.
pub(super) const MIN_THETA: f64 = 1.1;
pub(super) const MAX_THETA: f64 = 16.0;
/// The parts of each second, counted from its slot, that are compared. L is higher in one of them.
/// Before them all probe.
const PARTS: [Range<f64>; 4] = [0.3..0.45, 0.45..0.6, 0.6..0.75, 0.75..0.9];
/// By how many parts (as a fraction) the higher one moves on with each slot: by the golden ratio of
/// a second, with which no upstream keeps step.
const TURN_MS: u64 = 618;
const PART_MS: u64 = 250;
/// How far L goes up.
const ABOVE: f64 = 1.3;
/// For how many smoothed latencies after a change of L answers do not count: they show the
/// limit before it.
const SETTLES: f64 = 1.2;
/// e*, the elasticity at which one more batch in flight is no longer worth its wait.
const KNEE: f64 = 0.05;
/// θ rises only if e exceeds e* by this many of its own deviations.
const SURE: f64 = 1.0;
/// It rises by the part of e that surely exceeds e*, times the slowdown W, and at most by this much (in its
/// logarithm). With `R = A + B·L`, `e = 1/W`: the steps would otherwise shrink long before the knee.
const MOST: f64 = 0.5;
/// The most that W counts as. It multiplies what is chance in e, too.
const GAIN: f64 = 3.0;
/// In a second in which e surely lies below e*, θ falls by the first amount, and by as much again
/// at most; in any other, by the second.
const FALL_IF_SURE: f64 = 0.1;
const FALL: f64 = 0.03;
/// The part of what was seen that is kept for the next second …
const REMEMBER: f64 = 0.9;
/// … unless θ has risen by more than this: the upstream is then somewhere else.
const MOVED: f64 = 0.2;
/// Batches that each of the two parts needs, and how far apart (in its logarithm) their limits
/// have to be.
const MIN_BATCHES: f64 = 20.0;
const MIN_LEVER: f64 = 0.05;

/// What was carried under one of the two limits.
#[derive(Debug, Default)]
struct Phase {
    meter: Meter,
    /// Σ limit and Σ rtt (seconds) over its batches, and their number.
    limits: f64,
    rtts: f64,
    batches: f64,
}

impl Phase {
    fn fade(&mut self, keep: f64) {
        self.meter.fade(keep);
        self.limits *= keep;
        self.rtts *= keep;
        self.batches *= keep;
    }
}

/// Raises the limit in a part of each second, and compares what is carried.
#[derive(Debug, Default)]
pub(super) struct Dither {
    is_high: bool,
    /// The part of the second that the latest answer came in.
    part: Option<usize>,
    /// What has been carried without a break, and whether under the higher limit.
    window: Option<(bool, Meter)>,
    high: Phase,
    low: Phase,
    /// Whether anything was carried under the higher limit since the last comparison.
    has_news: bool,
    /// Whether this second's comparison has been made.
    compared: bool,
}

impl Dither {
    /// Whether the limit is the higher one at present.
    pub(super) const fn is_high(&self) -> bool {
        self.is_high
    }

    /// The higher limit for `limit`, at least one batch above it.
    pub(super) fn above(limit: f64) -> f64 {
        (ABOVE * limit).ceil().max(limit.round() + 1.0)
    }

    /// Learns from an answer that came `since_slot` seconds after the latest slot, whose number is
    /// `slot`. Batches take `srtt` seconds. `limit`
    /// is `None` if L does not follow the formula at present, or callers do not press. Returns
    /// whether a second has ended in which L was raised, and which can now be compared.
    pub(super) fn learn(
        &mut self,
        sample: &Sample,
        (slot, since_slot): (u64, f64),
        srtt: f64,
        limit: Option<f64>,
    ) -> bool {
        let probes = since_slot < PARTS[0].start;
        let ended = probes && !self.compared;
        self.compared = probes;
        let part = PARTS.iter().position(|part| part.contains(&since_slot));
        let part = part.filter(|_| limit.is_some());
        let settles = srtt * SETTLES;
        let settled = part.is_some_and(|part| since_slot >= PARTS[part].start + settles);
        let stays = std::mem::replace(&mut self.part, part) == part;
        let raised = slot * TURN_MS / PART_MS % PARTS.len() as u64;
        let high = part.is_some_and(|part| part as u64 == raised);
        self.is_high = high;
        match limit.filter(|_| settled && stays) {
            Some(limit) => {
                let (_, meter) = self.window.get_or_insert_with(|| (high, Meter::default()));
                meter.add(sample, None);
                let phase = if high { &mut self.high } else { &mut self.low };
                phase.limits += limit;
                phase.rtts += sample.rtt().as_secs_f64();
                phase.batches += 1.0;
                self.has_news |= high;
            }
            None => self.end_window(),
        }
        ended && std::mem::take(&mut self.has_news)
    }

    fn end_window(&mut self) {
        if let Some((high, meter)) = self.window.take() {
            let phase = if high { &mut self.high } else { &mut self.low };
            phase.meter.merge(&meter);
        }
    }

    /// The θ that follows from the elasticity seen so far, at the slowdown W of our own making.
    pub(super) fn trim(&mut self, theta: f64, slowdown: f64) -> f64 {
        let Some((elasticity, deviation)) = self.elasticity() else {
            return theta;
        };
        let more = elasticity - SURE * deviation - KNEE;
        let less = elasticity + SURE * deviation - KNEE;
        let step = match more > 0.0 {
            true => (more * slowdown.clamp(1.0, GAIN)).min(MOST),
            false if less < 0.0 => less.max(-FALL_IF_SURE) - FALL_IF_SURE,
            false => -FALL,
        };
        let keep = if step.abs() > MOVED { 0.0 } else { REMEMBER };
        self.high.fade(keep);
        self.low.fade(keep);
        (theta * step.exp()).clamp(MIN_THETA, MAX_THETA)
    }

    /// `e = ln(X_high/X_low) / ln(L_high/L_low)`, unless latencies say less; and its standard
    /// deviation.
    fn elasticity(&self) -> Option<(f64, f64)> {
        let (high, low) = (&self.high, &self.low);
        if high.batches.min(low.batches) < MIN_BATCHES {
            return None;
        }
        let lever = (high.limits / high.batches / (low.limits / low.batches)).ln();
        let (fast, slow) = (high.meter.throughput(), low.meter.throughput());
        if lever < MIN_LEVER || fast <= 0.0 || slow <= 0.0 {
            return None;
        }
        let variance = high.meter.throughput_variance() + low.meter.throughput_variance();
        let deviation = variance.sqrt() / lever;
        let by_count = (fast / slow).ln() / lever;
        let slower = high.rtts / high.batches / (low.rtts / low.batches);
        let by_latency = 1.0 - slower.ln() / lever;
        Some((by_count.min(by_latency).clamp(-1.0, 1.0), deviation))
    }
}

#[cfg(test)]
mod tests {
    use std::time::{Duration, Instant};

    use super::*;
    use crate::limit::{Outcome, rule::tests::sample};

    /// An upstream that answers a batch every `gap(L, ms)` ms, for L = 10 and more.
    struct Upstream {
        gap: Box<dyn Fn(f64, f64) -> f64>,
        /// What a batch takes under the limit L, in ms; by Little's law if it is `None`.
        latency: Option<fn(f64) -> f64>,
        /// Until when callers press, in ms.
        pressed: f64,
    }

    impl Upstream {
        fn new(gap: impl Fn(f64, f64) -> f64 + 'static) -> Self {
            Self {
                gap: Box::new(gap),
                latency: None,
                pressed: f64::INFINITY,
            }
        }

        /// θ after so many seconds, from 2.
        fn theta(&self, seconds: f64) -> f64 {
            let start = Instant::now() + Duration::from_secs(10);
            let (mut dither, mut theta, mut ms) = (Dither::default(), 2.0, 0.0);
            while ms < seconds * 1e3 {
                let limit = match dither.is_high() {
                    true => Dither::above(10.0),
                    false => 10.0,
                };
                let gap = (self.gap)(limit, ms);
                ms += gap;
                let rtt = self.latency.map_or(limit * gap, |latency| latency(limit));
                let past = Duration::from_secs_f64(ms / 1e3);
                let sample = Sample {
                    sent: start + past - Duration::from_secs_f64(rtt / 1e3),
                    now: start + past,
                    ..sample(Duration::ZERO, 10, Outcome::Success)
                };
                let slot = (past.as_secs(), past.as_secs_f64().fract());
                if dither.learn(&sample, slot, 0.01, (ms < self.pressed).then_some(limit)) {
                    theta = dither.trim(theta, 1.0);
                }
            }
            theta
        }
    }

    fn theta(gap: impl Fn(f64, f64) -> f64 + 'static) -> f64 {
        Upstream::new(gap).theta(20.0)
    }

    #[test]
    fn theta_stays_as_it_is_once_callers_no_longer_press() {
        // An elasticity of 0.2: the steps are so small that what was seen is remembered.
        let upstream = Upstream {
            pressed: 3_000.0,
            ..Upstream::new(|limit, _| limit.powf(-0.2))
        };
        assert!(upstream.theta(4.0) > 2.5);
        assert_eq!(upstream.theta(20.0), upstream.theta(4.0));
    }

    #[test]
    fn theta_does_not_rise_on_a_count_that_the_latencies_contradict() {
        let queue = Upstream {
            latency: Some(|limit| 2.0 * limit),
            ..Upstream::new(|limit, _| 20.0 / limit)
        };
        assert!(queue.theta(20.0) < 2.0);
    }

    #[test]
    fn theta_rises_where_more_in_flight_carries_more_and_falls_where_it_only_waits() {
        assert!(theta(|limit, _| 20.0 / limit) > 4.0);
        let queue = theta(|_, _| 2.0);
        assert!(queue < 1.5, "{queue}");
    }

    #[test]
    fn theta_does_not_rise_where_the_upstream_pauses_at_a_set_moment_of_each_second() {
        for pause in [350.0, 500.0, 650.0, 800.0] {
            let theta = theta(
                move |_, ms| match (pause..pause + 2.0).contains(&(ms % 1e3)) {
                    true => 100.0,
                    false => 2.0,
                },
            );
            assert!(theta < 3.0, "{pause} ms: {theta}");
        }
    }
}
