//! When the rule holds back, how far, and what it concludes from what it then sees. PURE.
//!
//! **Whose queue it is.** Sidecars that share an upstream follow the same formula, so it hardly
//! matters whether they know of each other. But a drain that shows the upstream empty takes
//! longer if others are there: all have to wait for the last one. And with many of them it is
//! never empty. So from time to time the rule makes a drain that nobody else makes, a *look*.
//! What is left of the queue then belongs to others (`cross_traffic.rs`).

use std::time::{Duration, Instant};

use super::{
    super::rule::Sample,
    Little, QUEUES, Sharing, SlowStart, Stage, THETA,
    drain::{self, Found, Purpose, SLOTS, Verdict},
    elasticity::Dither,
};

/// Up to this part of the BDP in flight, a batch of a drain counts as alone. If τ, and so the BDP, has
/// a queue in it, each drain lowers both by this factor, until they are right.
const ALONE: f64 = 0.8;
/// The part of the BDP down to which a drain holds back if the BDP may have a queue in it, or if
/// the drain is to tell a queue from something else.
const DEEP: f64 = 0.5;
/// The BDP is out of date if it is more than this many times what the latest round has shown.
const COLLAPSED: f64 = 1.25;
/// Up to this BDP, a drain leaves the one batch in flight that is our share among others.
const SMALL: f64 = 2.0;
/// START has met a queue of others if a drain takes less than this part of its first latencies.
const MET_OTHERS: f64 = 0.85;
/// A drain that takes this many times τ, soon after START, has met the START of others.
const CROWDED: f64 = 1.8;
/// The seconds of latency up to which a drain at a slot is that deep if others may be there. It lasts
/// for three latencies, every two seconds, and so costs 1.5 % of the throughput at most. Over a longer path each
/// only keeps below its part of the BDP, and so all of them do.
const NEAR: f64 = 0.02;
/// At most this many batches of a drain count.
const MOST_SAMPLES: f64 = 16.0;
/// One batch more for each so many leaves in a drain, and does not count. What follows a drain may
/// overtake its last batches on the way, and these would then seem slow.
const SPARE: u32 = 4;
/// If others may be there, the batches of a drain count from this many smoothed latencies after
/// its slot on: by then those that were sent before it have been answered …
const ALL_BEGUN: f64 = 0.8;
/// … and it ends this many after the slot, when all have sent theirs.
const ALL_DONE: f64 = 2.5;
/// A drain lasts less than this many seconds for the sake of others.
const LONGEST_WAIT: f64 = 4.0;
/// For how many smoothed latencies a drain waits for its answers: one of them may be lost.
const WAITS: f64 = 6.0;
/// Seconds after which a sidecar that was alone looks again: at first, and at most. The time
/// doubles with each look that finds nobody …
pub(super) const PATIENCE: (f64, f64) = (4.0, 128.0);
/// … seconds after which one that met others does …
const RECHECK: f64 = 8.0;
/// … and one that does not know yet: at least so many seconds, and so many latencies.
const UNKNOWN: (f64, f64) = (0.9, 20.0);
/// Within this time a path seldom changes twice.
const WRONG_AGAIN: Duration = Duration::from_secs(5);

impl Little {
    pub(super) fn learn_drain(&mut self, sample: &Sample) {
        let tau = self.unloaded.latency(f64::from(sample.entries));
        if !self.drains.is_ours_alone() {
            self.learn_unloaded(sample);
        }
        let scatter = self.unloaded.deviation();
        let slowdown = self.usual_slowdown;
        if let Some(found) = self.drains.answered(sample, tau, scatter, slowdown) {
            self.stop_holding(sample.now);
            self.end_drain(sample.now, found);
        }
    }

    /// A batch leaves, perhaps as one of a drain.
    pub(super) fn leaves_in_drain(&mut self, now: Instant) {
        if let Stage::Drain {
            left, from, until, ..
        } = &mut self.stage
            && *left > 0
            && *from <= now
        {
            *left -= 1;
            self.drains.leaves(now, *left, *until);
        }
        self.end_stage_of_drain(now);
    }

    /// Stops holding back for the answers of a drain.
    pub(super) fn stop_holding(&mut self, now: Instant) {
        if let Stage::Drain { holds, .. } = &mut self.stage {
            *holds = None;
        }
        self.end_stage_of_drain(now);
    }

    /// Resumes what a drain interrupted, once there is nothing left to wait for.
    fn end_stage_of_drain(&mut self, now: Instant) {
        if let Stage::Drain {
            left: 0,
            until,
            holds,
            interrupted,
            ..
        } = self.stage
            && until.max(holds.unwrap_or(until)) <= now
        {
            self.enter(interrupted.map_or(Stage::Steady, Stage::Start));
        }
    }

    pub(super) fn drain(&mut self, now: Instant, interrupted: Option<SlowStart>, purpose: Purpose) {
        let shares = self.sharing != Sharing::Alone;
        // All who share a slow upstream would wait too long for each other.
        let in_time = ALL_DONE * self.srtt < LONGEST_WAIT;
        let waits_for_all = shares && purpose == Purpose::Slot && in_time;
        let after_slot = |latencies: f64| match waits_for_all {
            true => {
                let left = latencies * self.srtt - self.drains.since_slot(now);
                now + Duration::from_secs_f64(left.max(0.0))
            }
            false => now,
        };
        let (from, until) = (after_slot(ALL_BEGUN), after_slot(ALL_DONE));
        let proves = self.drains.must_prove() && !self.is_grouped();
        let deep = shares && self.srtt < NEAR || purpose != Purpose::Slot || proves;
        // An upstream that collapses under its queue holds less than it did.
        let at_present = self
            .work_rate
            .filter(|_| purpose == Purpose::Jump && !self.is_grouped());
        let bdp = at_present.map_or(self.bdp, |rate| self.bdp.min(COLLAPSED * rate));
        let alone = (if deep { DEEP } else { ALONE } * bdp).max(1.0);
        // A group commit would take what follows a drain in the same sync.
        let holds = purpose != Purpose::Slot && self.group_commit.is_seen();
        #[allow(clippy::cast_possible_truncation, clippy::cast_sign_loss)]
        let left = match holds {
            true => drain::SAMPLES,
            false => drain::SAMPLES.max(alone.min(MOST_SAMPLES) as u32),
        };
        // With one batch at a time, the upstream waits for each next one, so such drains are rare.
        // But others rely on us to drain as often as they do.
        let idle = match self.sharing == Sharing::Alone && alone < 2.0 {
            true => (1.0 - 1.0 / (self.bdp + self.unused)).max(0.0),
            false => 0.0,
        };
        self.drains.begin(purpose, left, idle);
        self.unloaded_before = self.unloaded;
        self.measured = false;
        self.enter(Stage::Drain {
            alone,
            left: if holds {
                left
            } else {
                left + left.div_ceil(SPARE)
            },
            from,
            until,
            holds: holds.then(|| now + Duration::from_secs_f64(WAITS * self.srtt)),
            interrupted,
        });
    }

    /// Acts on what a drain found, with hardly anything of ours upstream, and at a slot
    /// hardly anything of others like us.
    pub(super) fn end_drain(&mut self, now: Instant, found: Found) {
        match found.verdict {
            Verdict::Unclear => self.unloaded = self.unloaded_before,
            Verdict::Same => {
                let shares = self.sharing != Sharing::Alone && !self.is_grouped();
                let knew = self.unloaded_before.knows(found.entries);
                if shares && knew && found.unloaded > CROWDED {
                    self.unloaded = self.unloaded_before;
                }
            }
            Verdict::Shorter => {
                self.unloaded.becomes(found.entries, found.rtt);
                // What was in flight because the path seemed longer is a queue now.
                self.bdp *= found.unloaded;
                self.give_back(found);
                self.doubt_being_alone(now);
                if !matches!(self.stage, Stage::Start(_)) {
                    self.centre = self.clamp(self.centre.min(self.target()));
                }
            }
            // Others may have filled the upstream meanwhile. If we are alone, another drain
            // settles it at once, compared with the τ from before this one.
            Verdict::Slow if self.sharing == Sharing::Alone => {
                (self.unloaded, self.has_fallen) = (self.unloaded_before, false);
                self.drains.plan_now(now);
            }
            // If we are not, it is believed until the next slots show otherwise.
            Verdict::Slow => {
                self.unloaded = self.unloaded_before;
                self.unloaded.becomes(found.entries, found.rtt);
                self.drains.doubt();
            }
            Verdict::Longer => {
                self.doubt_being_alone(now);
                self.found_longer(found);
            }
            Verdict::Others => {
                self.sharing = Sharing::WithOthers;
                // What START seemed to gain was taken from them, and nothing else would lower θ.
                if !Dither::sees_among_others(self.srtt) {
                    self.theta = THETA.0;
                }
            }
            Verdict::Ours => {
                self.sharing = Sharing::Alone;
                self.patience = (self.patience * 2.0).min(PATIENCE.1);
            }
        }
    }

    /// τ was wrong. If it has been shortly before, too, the queue of others may be why. Whoever takes
    /// itself for alone does not wait for them in a drain, and would take their queue for an ever longer path.
    fn doubt_being_alone(&mut self, now: Instant) {
        let before = self.was_wrong.replace(now);
        let again = before.is_some_and(|before| now < before + WRONG_AGAIN);
        if again && self.sharing == Sharing::Alone && !self.is_grouped() {
            (self.sharing, self.patience) = (Sharing::Unknown, PATIENCE.0);
        }
    }

    /// If a drain has taken less than our first batches did, which were alone, those had waited
    /// behind others. What START seemed to gain by doubling was then taken from them.
    fn give_back(&mut self, found: Found) {
        let first = self.unloaded_first;
        let first = first.and_then(|first| first.latency(found.entries));
        if self.is_grouped() || first.is_some_and(|first| found.rtt > MET_OTHERS * first) {
            return;
        }
        self.theta = THETA.0;
        match &mut self.stage {
            Stage::Drain { interrupted, .. } => *interrupted = None,
            Stage::Start(_) => self.enter(Stage::Steady),
            Stage::Steady | Stage::Unavailable => {}
        }
    }

    /// Plans a look if there is a queue, and it is time to ask whose it is.
    pub(super) fn ask_whose(&mut self, now: Instant) {
        if self.group_commit.is_sure() {
            // Its groups look like the queue of others.
            self.sharing = Sharing::Alone;
            return;
        }
        let busy = self.drains.is_planned() || self.jumps > 0;
        // The queue of others would not show beside a τ that has it in it.
        if busy || self.drains.made() < SLOTS || !self.drains.is_proven() {
            return;
        }
        let queues = self.drains.sees_queue(self.usual_slowdown);
        if self.sharing == Sharing::WithOthers && !queues {
            self.sharing = Sharing::Unknown;
        }
        let wait = match self.sharing {
            Sharing::Unknown => UNKNOWN.0.max(UNKNOWN.1 * self.srtt),
            Sharing::Alone => self.patience,
            Sharing::WithOthers => RECHECK,
        };
        let asked = self.asked.get_or_insert(self.began.unwrap_or(now));
        if now.saturating_duration_since(*asked).as_secs_f64() < wait {
            return;
        }
        if queues {
            *asked = now;
            let jitter = self.jitter(now);
            self.drains.plan_look(now, jitter, self.srtt);
        } else if self.sharing == Sharing::Unknown {
            self.sharing = Sharing::Alone;
        }
    }

    /// A number from 0 to 1 that differs from one sidecar to the next.
    fn jitter(&self, now: Instant) -> f64 {
        let began = self.began.unwrap_or(now);
        let nanos = now.saturating_duration_since(began).subsec_nanos();
        f64::from(nanos % 1_000_000) / 1e6
    }

    /// Drains when it is time to. That interrupts START, too: its doublings would fill the
    /// upstream at the moments in which others look for an empty one.
    pub(super) fn watch_slots(&mut self, now: Instant) {
        // If START put everything in flight that there is, nobody presses, and yet it queues.
        // With an unproven τ, that queue may not even show.
        let unproven = !self.drains.is_proven() && self.bdp > SMALL;
        let presses = self.presses() || self.usual_slowdown > QUEUES || unproven;
        let is_free = self.sharing != Sharing::Alone && self.bdp < SMALL;
        let Some(purpose) = self.drains.due(now, presses, is_free) else {
            return;
        };
        let interrupted = match self.stage {
            Stage::Steady => None,
            Stage::Start(slow_start) if self.bdp > 0.0 => Some(slow_start),
            _ => return,
        };
        // If START went too far, drains come faster than a round can end behind its queue.
        let starves = !self.measured && interrupted.is_some();
        if !starves {
            self.drain(now, interrupted, purpose);
        }
    }

    /// Compares the throughput of the moments in which all who share the upstream have more in
    /// flight with that of the others.
    pub(super) fn compare(&mut self, sample: &Sample) {
        let slot = self.drains.latest_slot(sample.now);
        // While callers press only now and then, the higher limit is not what they get.
        let counts = self.stage == Stage::Steady && sample.is_pressed() && self.bound;
        let limit = counts.then(|| self.full_limit());
        let settling = (self.srtt, self.sharing != Sharing::Alone);
        if self.dither.learn(sample, slot, settling, limit) {
            let slowdown = match self.sharing {
                Sharing::WithOthers => 1.0,
                _ => self.usual_slowdown,
            };
            // The throughput of a group commit fluctuates with the size of its groups.
            let scatter = match self.is_grouped() {
                true => 0.0,
                false => self.fluctuation.deviation(),
            };
            self.theta = self.dither.trim(self.theta, slowdown, scatter);
        }
    }
}
