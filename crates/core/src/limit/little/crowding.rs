//! When the rule tries one batch together with the others (`crowd.rs`), and what it leaves undone
//! meanwhile. PURE.
//!
//! A trial succeeds only if all take part, and costs a sidecar that is alone a few latencies. So
//! those take part who do not know yet who else is there, too; but only if they look like one of a
//! crowd.

use super::{
    super::rule::Sample,
    Little, Sharing, Stage,
    crowd::{Known, SLOWEST},
};

/// Below this slowdown one batch each cannot be enough. Unlike the BDP it is the same for all.
const CROWDED: f64 = 1.7;
/// Up to this BDP a sidecar takes part if it has met others. It may have more than its share.
const AMONG_OTHERS: f64 = 8.0;
/// Up to this BDP it does if it has not …
const UNKNOWN: f64 = 2.5;
/// … but only after so many drains: by then most who are alone know it …
const DRAINS: u32 = 5;
/// … and if a latency scatters by less than this part, and fewer permits are unused. In a crowd a latency
/// is the sum of many service times, so it is even, and long beside a turnaround.
const EVEN: (f64, f64) = (0.4, 0.1);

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
            Sharing::Unknown => self.looks_like_one_of_many(),
            Sharing::WithOthers => self.bdp < AMONG_OTHERS,
        };
        is_small && self.usual_slowdown > CROWDED && self.srtt < SLOWEST && !self.is_grouped()
    }

    fn looks_like_one_of_many(&self) -> bool {
        let is_even = self.unloaded.deviation() < EVEN.0 && self.unused < EVEN.1;
        is_even && self.bdp < UNKNOWN && self.drains.made() >= DRAINS
    }
}
