//! RTT probes: a few batches sent under a low limit, which show the unloaded latency τ. PURE.
//!
//! A queue, a longer path and a slower upstream all raise the latency, but only the queue is gone
//! in a probe. All proxies on one upstream probe at the same slots (`slots.rs`), so that none takes
//! the others' queue for τ. A jump in latency calls for a probe at once.

use std::time::{Duration, Instant};

use super::{
    super::rule::Sample,
    meter::Meter,
    slots::{LONGEST, Slots},
    unloaded::Unloaded,
};

/// Probes are at least so many seconds apart, and so many latencies …
const EVERY_SECONDS: f64 = 2.0;
const EVERY_LATENCIES: f64 = 32.0;
/// … or only so many latencies for the first few probes after τ has changed.
const EVERY_LATENCIES_IN_DOUBT: f64 = 8.0;
const PROBES_IN_DOUBT: u32 = 3;
/// The limit during a probe as a fraction of the BDP, and the same while τ is in doubt.
const DEPTH: f64 = 0.75;
const DEPTH_IN_DOUBT: f64 = 0.5;
/// In latencies after its beginning: when batches begin to count, until when other proxies need
/// the limit to stay low, and when the probe is given up.
const COUNTS_AFTER: f64 = 0.5;
const HOLDS_FOR: f64 = 2.0;
const EXPIRES_AFTER: f64 = 10.0;
/// How many batches count.
const MIN_SIZE: u32 = 4;
const MAX_SIZE: u32 = 16;
/// For each so many of them one more leaves, since what follows a probe may overtake its end.
const SPARE: u32 = 4;
/// τ has changed if a probe is quicker or slower by this fraction, and by more than chance.
const SHORTER: f64 = 0.15;
const LONGER: f64 = 0.3;
/// A jump lasts for at least so many samples, none of them below this fraction of its threshold.
const JUMP_SAMPLES: u32 = 8;
const JUMP_HOLDS: f64 = 0.8;

#[derive(Debug)]
struct Probe {
    limit: f64,
    counts_from: Instant,
    holds_until: Instant,
    expires: Instant,
    /// Whether it still holds the limit down.
    holds: bool,
    /// How many batches count, and how many have left.
    size: u32,
    sent: u32,
    /// When the first and the last of those that count left.
    first: Option<Instant>,
    last: Option<Instant>,
    meter: Meter,
    /// Σ ln(rtt/τ).
    logarithms: f64,
    /// What was known of τ before.
    before: Unloaded,
    /// The jump that it has to explain.
    jump: Option<Jump>,
}

/// Samples in a row that were far slower than usual.
#[derive(Clone, Copy, Debug)]
struct Jump {
    since: Instant,
    samples: u32,
    slowdowns: f64,
}

/// What a probe found: τ has changed by this factor, or has not.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(super) enum Finding {
    Shorter(f64),
    Longer(f64),
    /// τ is the same, so the jump to this slowdown was a queue.
    Queue(f64),
}

/// The schedule of probes, and the one under way.
#[derive(Debug, Default)]
pub(super) struct Probes {
    pub(super) slots: Slots,
    probe: Option<Probe>,
    jump: Option<Jump>,
    /// Probes since τ last changed.
    made: u32,
}

impl Probes {
    /// τ may be wrong, so the next probes come as often as possible.
    pub(super) const fn doubt(&mut self) {
        self.made = 0;
    }

    pub(super) const fn is_in_doubt(&self) -> bool {
        self.made < PROBES_IN_DOUBT
    }

    pub(super) const fn is_under_way(&self) -> bool {
        self.probe.is_some()
    }

    /// The limit, while a probe sets it.
    pub(super) fn limit(&self) -> Option<f64> {
        let probe = self.probe.as_ref().filter(|probe| probe.holds);
        probe.map(|probe| probe.limit)
    }

    /// Whether latency may have jumped, and no probe has told why.
    pub(super) fn suspects_jump(&self) -> bool {
        self.jump.is_some() || self.probe.as_ref().is_some_and(|it| it.jump.is_some())
    }

    /// Whether a slot has begun at which to probe, if batches take `srtt` seconds.
    pub(super) fn is_due(&mut self, now: Instant, srtt: f64) -> bool {
        let period = self.slots.has_begun(now);
        let wanted = match self.is_in_doubt() {
            true => EVERY_LATENCIES_IN_DOUBT * srtt,
            false => (EVERY_LATENCIES * srtt).max(EVERY_SECONDS),
        };
        period.is_some_and(|period| period.as_secs_f64() >= wanted || period == LONGEST)
    }

    /// Whether the slowdown has stayed above `threshold` for longer than one latency. A pause of
    /// the upstream delays only the batches that were in flight.
    pub(super) fn has_jumped(&mut self, sample: &Sample, slowdown: f64, threshold: f64) -> bool {
        let threshold = threshold * self.jump.map_or(1.0, |_| JUMP_HOLDS);
        if slowdown < threshold || self.probe.is_some() {
            self.jump = None;
            return false;
        }
        let jump = self.jump.get_or_insert(Jump {
            since: sample.now,
            samples: 0,
            slowdowns: 0.0,
        });
        jump.samples += 1;
        jump.slowdowns += slowdown;
        sample.sent >= jump.since && jump.samples >= JUMP_SAMPLES
    }

    /// Begins a probe of an upstream that holds `bdp` batches.
    pub(super) fn begin(&mut self, now: Instant, bdp: f64, srtt: f64, unloaded: &Unloaded) {
        let doubts = self.is_in_doubt();
        let depth = if doubts { DEPTH_IN_DOUBT } else { DEPTH };
        let limit = (depth * bdp).floor().max(1.0);
        let after = |latencies: f64| now + Duration::from_secs_f64(latencies * srtt);
        self.probe = Some(Probe {
            limit,
            counts_from: after(COUNTS_AFTER),
            holds_until: after(HOLDS_FOR),
            expires: after(EXPIRES_AFTER),
            holds: true,
            size: (limit as u32).clamp(MIN_SIZE, MAX_SIZE),
            sent: 0,
            first: None,
            last: None,
            meter: Meter::default(),
            logarithms: 0.0,
            before: *unloaded,
            jump: self.jump.take(),
        });
        self.made = self.made.saturating_add(1);
    }

    pub(super) const fn cancel(&mut self) {
        self.probe = None;
    }

    /// A batch leaves, perhaps as one of a probe.
    pub(super) fn leaves(&mut self, now: Instant) {
        let is_done = |probe: &Probe| !probe.holds && probe.meter.samples >= probe.size;
        (self.probe).take_if(|probe| now >= probe.expires || is_done(probe));
        if let Some(probe) = self.probe.as_mut().filter(|it| now >= it.counts_from) {
            probe.first.get_or_insert(now);
            probe.sent += 1;
            if probe.sent == probe.size {
                probe.last = Some(now);
            }
            probe.holds = probe.sent < probe.size + probe.size / SPARE || now < probe.holds_until;
        }
    }

    /// Whether this batch is one of a probe's first. The first to be answered would be the quick
    /// ones.
    pub(super) fn counts(&self, sample: &Sample) -> bool {
        self.probe.as_ref().is_some_and(|probe| {
            probe.first.is_some_and(|first| sample.sent >= first)
                && probe.last.is_none_or(|last| sample.sent <= last)
        })
    }

    /// Learns τ from a batch that [counts](Self::counts). The last one returns the finding.
    pub(super) fn learn(&mut self, sample: &Sample, unloaded: &mut Unloaded) -> Option<Finding> {
        let probe = self.probe.as_mut()?;
        let (entries, rtt) = (f64::from(sample.entries), sample.rtt().as_secs_f64());
        unloaded.learn(entries, rtt);
        let before = probe.before.latency(entries).unwrap_or(rtt);
        probe.meter.add(sample, Some(before));
        probe.logarithms += (rtt / before).ln();
        if probe.meter.samples != probe.size {
            return None;
        }
        let (size, jump) = (f64::from(probe.size), probe.jump.take());
        let ratio = probe.meter.slowdown()?;
        if probe.before.may_explain(probe.meter.mean_entries(), ratio) {
            return None;
        }
        // The deviation of the probe's mean. Two of them are chance, and one is not believed.
        let error = probe.before.deviation() / size.sqrt();
        // A queue makes all batches slow, so the geometric mean judges: it discounts one outlier.
        let typical = (probe.logarithms / size).exp();
        let (factor, finding): (f64, fn(f64) -> Finding) = if ratio < 1.0 - SHORTER.max(2.0 * error)
        {
            (ratio * (1.0 + error), Finding::Shorter)
        } else if typical > 1.0 + LONGER.max(2.0 * error) + 2.0 * error {
            (ratio / (1.0 + error), Finding::Longer)
        } else {
            let queue = jump.map(|jump| jump.slowdowns / f64::from(jump.samples));
            return queue.map(Finding::Queue);
        };
        *unloaded = probe.before;
        unloaded.scale(factor);
        self.doubt();
        Some(finding(factor))
    }
}
