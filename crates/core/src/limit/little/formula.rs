//! The terms of `L = θ·(BDP + u) + z·c·(BDP − 1)/√BDP + δ`. PURE.
//!
//! Of the BDP batches, how many are answered in time deviates by `c·√BDP`, as in the square-root
//! staffing rule of queueing theory. But only those that are on their way can leave the upstream idle
//! by being late, and not the one that it works on: that is the part `(BDP − 1)/BDP` of them.
//!
//! Behind a long path, service times that scatter hardly show in c, and need as much room all the
//! same: with exponential ones the upstream is idle as often as Erlang's loss formula says. Whoever has
//! the upstream to itself sees their deviation s in its throughput (`fluctuation.rs`), and leaves
//! room for s if that is more. Its δ then need not cover for them, and is smaller. That matters near
//! the upstream, where a third batch in flight makes every latency half as long again.

use super::{Little, Sharing};

/// δ: how many batches wait. Among others, it is also what makes their shares equal.
pub(super) const WAITING: f64 = 0.9;
/// δ without others, and without unused permits.
const WAITING_ALONE: f64 = 0.6;
/// That never brings L below this, or the upstream would wait for each next batch.
const ONE_WAITS: f64 = 2.0;
/// z: the room for scatter, in deviations of a latency and of a service time. Fitted by simulation.
const SCATTER: (f64, f64) = (2.5, 1.3);
/// What takes the place of δ while nobody presses: a part of a batch, for the rounding.
const LIGHT: f64 = 0.5;
/// What is added to that limit in front of a group commit, as a part of it. A batch waits there for
/// half of the sync under way; had it waited here, it would have missed the next one as well. But
/// at most so many batches: with more, τ has that wait in it already.
const NEXT_SYNC: (f64, f64) = (0.5, 4.0);

impl Little {
    /// Where L should be: the formula above, or what a group commit needs.
    pub(super) fn target(&self) -> f64 {
        let held = self.theta * (self.bdp + self.unused);
        let limit = match self.sharing {
            Sharing::Alone => {
                let by_service = room(SCATTER.1 * self.fluctuation.deviation(), self.bdp);
                let waiting = (WAITING_ALONE + self.unused).min(WAITING);
                let least = (held + WAITING).min(ONE_WAITS);
                (held + self.room().max(by_service) + waiting).max(least)
            }
            Sharing::Unknown | Sharing::WithOthers => held + self.room() + WAITING,
        };
        let group = self.group_commit.limit().filter(|_| self.is_grouped());
        group.map_or(limit, |group| group.max(limit))
    }

    /// The θ with which the formula gives `limit` while it is not known who else is there.
    pub(super) fn theta_for(&self, limit: f64) -> f64 {
        (limit - self.room() - WAITING) / (self.bdp + self.unused)
    }

    /// The least that the limit should be while nobody presses: what the network path and the
    /// upstream hold, without the batch that waits so that the upstream never has to.
    pub(super) fn light_limit(&self) -> f64 {
        let limit = self.theta * self.bdp + self.room() + LIGHT;
        match (self.bdp > 0.0, self.is_grouped()) {
            (false, _) => 0.0,
            (true, false) => limit,
            (true, true) => limit + (NEXT_SYNC.0 * limit).min(NEXT_SYNC.1),
        }
    }

    /// The room for latencies that scatter, in batches.
    fn room(&self) -> f64 {
        match self.sharing {
            Sharing::WithOthers => 0.0,
            _ => room(SCATTER.0 * self.unloaded.deviation(), self.bdp),
        }
    }
}

/// `z·c·(BDP − 1)/√BDP`, for the `scatter` `z·c`.
fn room(scatter: f64, bdp: f64) -> f64 {
    let bdp = bdp.max(1.0);
    scatter * (bdp - 1.0) / bdp.sqrt()
}

#[cfg(test)]
mod tests {
    use std::time::{Duration, Instant};

    use super::{super::meter::Meter, *};
    use crate::limit::{Outcome, Sample, rule::tests::sample};

    fn target(sharing: Sharing, bdp: f64, gaps_ms: [u64; 2]) -> f64 {
        let mut rule = Little::new(1, 256);
        (rule.sharing, rule.bdp) = (sharing, bdp);
        let one = sample(Duration::from_millis(10), 4, Outcome::Success);
        for gap in gaps_ms.repeat(10) {
            let (mut round, mut now) = (Meter::default(), Instant::now());
            for _ in 0..13 {
                now += Duration::from_millis(gap);
                round.add(&Sample { now, ..one }, None);
            }
            rule.fluctuation.learn(&round);
        }
        rule.target()
    }

    #[test]
    fn a_throughput_that_fluctuates_gets_room_unless_others_may_be_why() {
        let room = |sharing| target(sharing, 16.0, [2, 3]) - target(sharing, 16.0, [2, 2]);
        let alone = room(Sharing::Alone);
        assert!((4.0..6.0).contains(&alone), "{alone}");
        assert_eq!(room(Sharing::Unknown), 0.0);
    }

    #[test]
    fn a_second_batch_waits_although_the_bdp_was_measured_a_little_too_low() {
        assert_eq!(target(Sharing::Alone, 0.7, [2, 2]).round(), 2.0);
    }
}
