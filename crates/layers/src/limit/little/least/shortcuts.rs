//! Decides whether replies that are far quicker than the least (queue-free) latency are
//! *shortcuts*, which `LeastLatency` ignores. PURE (no clock, IO or async).
//!
//! Such *quick* replies may have skipped the work, as cache hits do, or the upstream may have
//! become faster. In the second case hardly any slow replies arrive, so the number of consecutive
//! quick replies decides. For example, if many replies have taken 100 ms and they begin to take 5
//! ms, the eighth quick one in a row lowers the estimate. If quick replies have overtaken older
//! requests, as cache hits would, up to 64 are needed.

use std::time::{Duration, Instant};

use crate::limit::{Outcome, Sample};

/// A success that is quicker than this may be a shortcut even if no quick reply has overtaken a
/// request. Under light load there is nothing to overtake.
const INSTANT: Duration = Duration::from_millis(20);
/// A success that is slower than this cannot be a shortcut until `FIRST_REPLIES` replies have done
/// the work.
const SMALL_WORK: Duration = Duration::from_millis(50);
/// Number of replies that must have done the work before a success slower than `SMALL_WORK` can be
/// a shortcut. The first replies may have been the largest calls.
const FIRST_REPLIES: u32 = 8;
/// Number of consecutive quick replies at which they stop counting as shortcuts.
const LONG_RUN: u32 = 64;
/// Minimum number of consecutive quick successes needed to count as the work, while none has
/// overtaken an older request.
///
/// The number needed equals the number of replies that have done the work, clamped between this and
/// `MAX_SHORT_RUN`. An estimate from few replies is thus easier to refute, since a cold start or a
/// fleet's queue may have slowed them.
const MIN_SHORT_RUN: u32 = 2;
/// Maximum number of consecutive quick successes needed to count as the work, while none has
/// overtaken an older request.
const MAX_SHORT_RUN: u32 = 8;
/// Shortcuts count as common if they exceed this share of the calls.
const COMMON_SHARE: f64 = 0.25;
/// If quick successes reach this share of the calls, they count as the work. The slow calls are
/// then exceptions, which must not set the pace for the others.
const PREVAILING_SHARE: f64 = 0.75;
/// The share that is assumed once shortcuts have been found to overtake the work. It counts as
/// common, because pacing would merge hits with misses, and so hide a high share.
const FIRST_SHARE: f64 = 0.3;
/// The weight of the newest call in the smoothed share of quick successes.
const SHARE_GAIN: f64 = 0.05;

#[derive(Debug, Default)]
pub(super) struct Shortcuts {
    /// Whether a quick success has overtaken an older request.
    has_overtaken: bool,
    last_ended: Option<Instant>,
    /// The number of replies that did the work.
    worked: u32,
    /// The number of quick successes since a reply last did the work.
    successes: u32,
    /// The number of quick errors since a reply last did the work.
    errors: u32,
    /// The smoothed share of calls that succeed quickly.
    share: f64,
}

impl Shortcuts {
    pub(super) fn after_overtaking() -> Self {
        Self {
            has_overtaken: true,
            share: FIRST_SHARE,
            ..Self::default()
        }
    }

    pub(super) fn are_common(&self) -> bool {
        self.share > COMMON_SHARE
    }

    /// Returns whether a quick reply may be a shortcut. If not, it probably did the work, and the
    /// earlier replies were slow because they queued.
    pub(super) fn may_include(&self, sample: &Sample) -> bool {
        match sample.outcome {
            Outcome::Success if self.worked < FIRST_REPLIES && sample.rtt() > SMALL_WORK => false,
            Outcome::Success => {
                self.has_overtaken || self.overtakes(sample) || sample.rtt() < INSTANT
            }
            Outcome::Failed => true,
            Outcome::Exhausted | Outcome::TimedOut | Outcome::Unavailable => false,
        }
    }

    /// Returns whether the sample overtook an older request: others were in flight when it was
    /// sent, and none has ended since.
    fn overtakes(&self, sample: &Sample) -> bool {
        sample.in_flight > 1 && self.last_ended <= Some(sample.sent)
    }

    /// Records a finished batch that was not a possible shortcut.
    pub(super) fn on_other(&mut self, sample: &Sample, is_merged: bool) {
        self.last_ended = Some(sample.now);
        if matches!(sample.outcome, Outcome::Exhausted | Outcome::Unavailable) {
            return;
        }
        self.worked = self.worked.saturating_add(1);
        self.successes = 0;
        self.errors = 0;
        // One slow call makes a whole batch slow, so a merged one says little about the share.
        if !is_merged {
            self.share -= SHARE_GAIN * self.share;
        }
    }

    /// Records a quick reply, and returns whether it is a shortcut. `does_work_queue` says that the
    /// upstream is congested or seems serial.
    pub(super) fn on_quick(&mut self, sample: &Sample, does_work_queue: bool) -> bool {
        let overtakes = self.overtakes(sample);
        self.last_ended = Some(sample.now);
        if sample.outcome == Outcome::Failed {
            // If only errors arrive, they must eventually count. Otherwise the limit would stay
            // wherever an overload left it.
            self.errors = self.errors.saturating_add(1);
            return self.errors < LONG_RUN;
        }
        self.has_overtaken |= overtakes;
        self.successes += 1;
        self.share += SHARE_GAIN * (1.0 - self.share);
        if !self.has_overtaken {
            return self.successes < self.worked.clamp(MIN_SHORT_RUN, MAX_SHORT_RUN);
        }
        // Replies that bypass the work's queue stay shortcuts, whatever their share. But if the
        // quick replies are delayed too, they may be the load on the upstream.
        let passes_queue = does_work_queue && sample.rtt() < INSTANT;
        self.successes < LONG_RUN && (passes_queue || self.share < PREVAILING_SHARE)
    }
}
