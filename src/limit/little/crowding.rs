//! When the rule tries one batch together with the others (`crowd.rs`), and what it leaves undone
//! meanwhile. PURE.
//!
//! A trial succeeds only if all take part, and costs a sidecar that is alone a few latencies. So
//! those take part who do not know yet who else is there, too; but only if they look like one of a
//! crowd.

use super::{Little, Sharing, Stage};
use crate::limit::{
    crowd::{Known, SLOWEST},
    rule::Sample,
};

/// Below this slowdown one batch each cannot be enough. Unlike the BDP it is the same for all.
const CROWDED: f64 = 1.7;
/// Up to this BDP a sidecar takes part if it has met others. It may have more than its share.
const AMONG_OTHERS: f64 = 8.0;
/// The BDP, and the scatter of a latency, up to which it does if it has not. In a crowd a latency is
/// the sum of many service times, and scatters little. With more, a loss would go unnoticed for long.
const UNKNOWN: (f64, f64) = (2.5, 0.4);

impl Little {
    /// Whether the limit is that of a crowd at present, so that nothing else is to be learnt.
    pub(super) fn keeps_with_crowd(&mut self, sample: &Sample) -> bool {
        let slot = self.drains.latest_slot(sample.now);
        let known = Known {
            slot,
            srtt: self.srtt,
            turnaround: self.turnaround.seconds(),
            may_try: self.may_be_in_crowd(),
            presses: self.presses(),
        };
        self.crowd.learn(sample, known);
        if self.crowd.limit().is_none() {
            return false;
        }
        // For whoever drains meanwhile, one batch is as good as a drain of ours.
        self.drains.pass(sample.now);
        self.dither.learn(sample, slot, (self.srtt, true), None);
        self.jump.break_off();
        self.fluctuation.pause();
        self.group_commit.pause();
        self.enter(Stage::Steady);
        true
    }

    fn may_be_in_crowd(&self) -> bool {
        let is_small = match self.sharing {
            Sharing::Alone => false,
            Sharing::Unknown => self.bdp < UNKNOWN.0 && self.unloaded.deviation() < UNKNOWN.1,
            Sharing::WithOthers => self.bdp < AMONG_OTHERS,
        };
        is_small && self.usual_slowdown > CROWDED && self.srtt < SLOWEST && !self.is_grouped()
    }
}
