//! For how long replies that are far quicker than the least latency are left out. PURE.
//!
//! They may have skipped the work, or the upstream may have become quicker. In the second case hardly any other
//! replies come, so their number decides.

use std::time::{Duration, Instant};

use crate::limit::{Outcome, Sample};

/// A success within this time may be a shortcut although none has overtaken anything, as under light load.
const INSTANT: Duration = Duration::from_millis(20);
/// A success slower than this is no shortcut until `FIRST_REPLIES` replies have done the work.
const SMALL_WORK: Duration = Duration::from_millis(50);
/// Number of replies that must have done the work before a success slower than `SMALL_WORK` can be
/// a shortcut. The first replies may have been the largest calls.
const FIRST_REPLIES: u32 = 8;
/// Number of consecutive quick replies at which they stop counting as shortcuts.
const LONG_RUN: u32 = 64;
/// Minimum length of a short run: the consecutive quick successes that count as the work while none
/// has overtaken an older request. The run needs as many replies as have done the work, since the
/// first replies may have been slow for a cold start or a fleet's queue.
const MIN_SHORT_RUN: u32 = 2;
/// Maximum number of consecutive quick successes needed to count as the work, while none has
/// overtaken an older request.
const MAX_SHORT_RUN: u32 = 8;
/// Above this share of the calls, shortcuts are common.
const COMMON_SHARE: f64 = 0.25;
/// Above this share, the slow calls are the exceptions, and must not set the pace of the others.
const PREVAILING_SHARE: f64 = 0.75;
/// The share that is assumed once shortcuts have overtaken the work. Paced batches would hide a high one.
const FIRST_SHARE: f64 = 0.3;
/// The weight of the newest call in that share.
const SHARE_GAIN: f64 = 0.05;

#[derive(Debug, Default)]
pub(super) struct Shortcuts {
    /// Whether a quick success has overtaken an older request.
    has_overtaken: bool,
    last_ended: Option<Instant>,
    /// The number of replies that did the work.
    worked: u32,
    /// The quick replies since the last of those.
    successes: u32,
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

    /// Whether a quick reply may have skipped the work. Otherwise the earlier ones probably met a queue.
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

    /// Others were in flight when it left, and none has ended since.
    fn overtakes(&self, sample: &Sample) -> bool {
        sample.in_flight > 1 && self.last_ended <= Some(sample.sent)
    }

    /// A batch has ended that was no quick answer.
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

    /// Counts a quick answer, and returns whether it is left out.
    pub(super) fn on_quick(&mut self, sample: &Sample, does_work_queue: bool) -> bool {
        let overtakes = self.overtakes(sample);
        self.last_ended = Some(sample.now);
        if sample.outcome == Outcome::Failed {
            // If only errors come, they have to move the limit, or it would stay where an overload left it.
            self.errors = self.errors.saturating_add(1);
            return self.errors < LONG_RUN;
        }
        self.has_overtaken |= overtakes;
        self.successes += 1;
        self.share += SHARE_GAIN * (1.0 - self.share);
        if !self.has_overtaken {
            return self.successes < self.worked.clamp(MIN_SHORT_RUN, MAX_SHORT_RUN);
        }
        // If the quick replies are delayed too, they may be the ones that load the upstream.
        let passes_queue = does_work_queue && sample.rtt() < INSTANT;
        self.successes < LONG_RUN && (passes_queue || self.share < PREVAILING_SHARE)
    }
}
