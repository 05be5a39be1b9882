//! The largest batch that the upstream takes for one partition, learned from its refusals. PURE.
//!
//! A refusal is proven to be about size if all parts of the batch then succeed. A batch that may not
//! be resent proves nothing, so the next ones shrink on suspicion. Either bound is probed upwards.
//! Such a probe may fail callers, so it is rare unless calls wait for want of larger batches. If they do,
//! and a refused probe is bisected, probes come every few seconds.

use std::time::{Duration, Instant};

/// How long a bound holds before it is probed. Each probe that fails lengthens that by the factor.
const FIRST_HOLD: Duration = Duration::from_secs(2);
const MAX_HOLD: Duration = Duration::from_secs(64);
const BACKOFF: u32 = 4;
/// The longest hold while calls wait, if a refused probe is bisected and so only delays its callers.
const BISECTED_HOLD: Duration = Duration::from_secs(8);
/// That hold may also last this multiple of the time that the refusal took, which a probe may waste again.
const HOLD_OF_REFUSAL: u32 = 8;
/// A probe is larger than the batch before by its size divided by this, and by at least one call.
const GROWTH: u64 = 4;
/// A size that the upstream has taken before is suspected after this number of refusals in a row.
const STRIKES: u32 = 3;

/// Entries and bytes.
type Size = [u64; 2];

/// What the upstream said to a batch and to its parts.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Verdicts {
    /// The largest that it took.
    taken: Option<Size>,
    /// The calls of that batch.
    taken_calls: u64,
    /// The smallest of several calls that it refused.
    refused: Option<Size>,
    /// It refused a single call.
    has_invalid: bool,
    /// Which of the two sizes its error blames, if the policy knows that.
    pub(crate) blamed: Option<usize>,
    /// The refusal can only be a configured limit, so an early probe would be refused too.
    pub(crate) is_certain: bool,
    /// The refusal was a timeout, which a stall can cause at any size.
    pub(crate) may_be_stray: bool,
    /// How long the refusal took, if the batch was then resent in halves.
    pub(crate) bisected_after: Option<Duration>,
}

impl Verdicts {
    pub(crate) fn add(&mut self, size: Size, calls: usize, is_taken: bool) {
        match (is_taken, calls) {
            (true, _) if self.taken < Some(size) => {
                self.taken = Some(size);
                self.taken_calls = calls as u64;
            }
            (true, _) => {}
            (false, 1) => self.has_invalid = true,
            (false, _) => self.refused = Some(self.refused.map_or(size, |it| it.min(size))),
        }
    }
}

#[derive(Clone, Copy, Debug)]
struct Bound {
    most: u64,
    refused: u64,
    since: Instant,
    hold: Duration,
    /// The longest that it holds while calls wait.
    backlog_hold: Duration,
    /// The refused batch was not resent, so its callers got the error.
    is_suspected: bool,
}

impl Bound {
    fn may_grow(&self, now: Instant, calls_wait: bool) -> bool {
        let hold = if calls_wait {
            self.hold.min(self.backlog_hold)
        } else if self.is_suspected {
            MAX_HOLD
        } else {
            self.hold
        };
        now - self.since >= hold
    }
}

#[derive(Clone, Debug, Default)]
pub(crate) struct LargestBatch {
    taken: Size,
    bounds: [Option<Bound>; 2],
    /// Refusals since a batch was taken that was as large as the last of them, and its entries.
    strikes: u32,
    struck: u64,
}

impl LargestBatch {
    pub(crate) fn most(&self) -> Size {
        self.bounds
            .map(|bound| bound.map_or(u64::MAX, |it| it.most))
    }

    pub(crate) fn is_bounded(&self) -> bool {
        self.bounds.iter().any(Option::is_some)
    }

    /// A batch has ended with these `verdicts`. `calls_wait` if others stand in line for a permit.
    pub(crate) fn learn(&mut self, now: Instant, verdicts: Verdicts, calls_wait: bool) {
        if let Some(size) = verdicts.taken {
            self.on_taken(now, size, verdicts.taken_calls, calls_wait);
        }
        let Some(size) = verdicts.refused.filter(|_| !verdicts.has_invalid) else {
            return;
        };
        (self.strikes, self.struck) = (self.strikes + 1, size[0]);
        let mut suspects = (0..size.len()).filter(|at| verdicts.blamed.is_none_or(|it| it == *at));
        let beyond = suspects.find(|at| size[*at] > self.taken[*at]);
        if beyond.is_none() {
            let is_proven =
                verdicts.taken.is_some() && !verdicts.may_be_stray || verdicts.blamed.is_some();
            if !is_proven && self.strikes < STRIKES {
                return;
            }
            // The upstream's limit has fallen.
            self.taken = verdicts.taken.unwrap_or_default();
        }
        let at = beyond.or(verdicts.blamed).unwrap_or(0);
        let before = self.bounds[at];
        let refused = before.map_or(size[at], |it| it.refused.min(size[at]));
        let first_hold = if verdicts.is_certain && verdicts.bisected_after.is_none() {
            MAX_HOLD
        } else {
            FIRST_HOLD
        };
        self.bounds[at] = Some(Bound {
            most: self.taken[at].max(refused / 2).max(1),
            refused,
            since: now,
            hold: before.map_or(first_hold, |it| match now - it.since < it.hold {
                true => it.hold,
                false => (it.hold * BACKOFF).min(MAX_HOLD),
            }),
            backlog_hold: verdicts
                .bisected_after
                .map_or(MAX_HOLD, |took| BISECTED_HOLD.max(took * HOLD_OF_REFUSAL)),
            is_suspected: verdicts.taken.is_none() && verdicts.blamed.is_none(),
        });
    }

    fn on_taken(&mut self, now: Instant, size: Size, calls: u64, calls_wait: bool) {
        if size[0] >= self.struck {
            self.strikes = 0;
        }
        for ((taken, bound), size) in self.taken.iter_mut().zip(&mut self.bounds).zip(size) {
            *taken = size.max(*taken);
            bound.take_if(|bound| size >= bound.refused);
            if let Some(bound) = bound
                && bound.may_grow(now, calls_wait)
                && size * 2 > bound.most
            {
                // Batches that were in flight together take one step, not one each.
                let step = size.div_ceil(calls.clamp(1, GROWTH));
                bound.most = bound.most.max(size + step);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Sends ten batches a second, of up to 100 entries with `bytes` each, none of which is resent.
    /// Returns how many were refused, and the entries of the last.
    fn send(
        (largest, now): &mut (LargestBatch, Instant),
        seconds: u32,
        bytes: u64,
        takes: impl Fn(Size) -> bool,
    ) -> (u32, u64) {
        let (mut refused, mut entries) = (0, 0);
        for _ in 0..10 * seconds {
            *now += Duration::from_millis(100);
            entries = largest.most()[0]
                .min(largest.most()[1] / bytes)
                .clamp(1, 100);
            let (size, mut verdicts) = ([entries, entries * bytes], Verdicts::default());
            verdicts.add(size, entries as usize, takes(size));
            refused += u32::from(!takes(size));
            largest.learn(*now, verdicts, true);
        }
        (refused, entries)
    }

    #[test]
    fn a_limit_on_entries_is_followed_down_and_up() {
        let mut state = (LargestBatch::default(), Instant::now());
        assert_eq!(send(&mut state, 60, 1, |it| it[0] <= 8), (7, 8));
        assert_eq!(send(&mut state, 70, 1, |_| true), (0, 100));
        assert_eq!(send(&mut state, 1, 1, |it| it[0] <= 50), (3, 50));
    }

    #[test]
    fn a_limit_on_bytes_does_not_bound_small_entries() {
        let (mut state, takes) = ((LargestBatch::default(), Instant::now()), |it: Size| {
            it[1] <= 3_000
        });
        assert_eq!(send(&mut state, 1, 10, takes), (0, 100));
        assert_eq!(send(&mut state, 1, 100, takes), (2, 25));
        assert_eq!(send(&mut state, 1, 10, takes), (0, 100));
    }

    #[test]
    fn an_invalid_entry_lowers_the_bound_briefly_or_not_at_all() {
        let (mut state, mut verdicts) = (
            (LargestBatch::default(), Instant::now()),
            Verdicts::default(),
        );
        verdicts.add([100, 100], 100, false);
        state.0.learn(state.1, verdicts, true);
        assert_eq!(send(&mut state, 1, 1, |_| true), (0, 50));
        assert_eq!(send(&mut state, 2, 1, |_| true), (0, 100));
        verdicts.add([50, 50], 50, true);
        verdicts.add([1, 1], 1, false);
        state.0.learn(state.1, verdicts, true);
        assert_eq!(state.0.most(), [u64::MAX; 2]);
    }

    fn verdicts(entries: u64, is_taken: bool) -> Verdicts {
        let mut verdicts = Verdicts::default();
        verdicts.add([entries; 2], entries as usize, is_taken);
        verdicts
    }

    #[test]
    fn only_timeouts_in_a_row_lower_a_size_that_was_answered() {
        let (mut largest, now) = (LargestBatch::default(), Instant::now());
        let mut timed_out = verdicts(32, false);
        timed_out.add([16; 2], 16, true);
        timed_out.may_be_stray = true;
        for _ in 0..10 {
            largest.learn(now, verdicts(32, true), true);
            largest.learn(now, timed_out, true);
            assert!(!largest.is_bounded());
        }
        for _ in 1..STRIKES {
            largest.learn(now, timed_out, true);
        }
        assert_eq!(largest.most()[0], 16);
    }

    #[test]
    fn each_step_admits_a_further_call() {
        // Calls of one large entry under a bound on bytes, and of 50 entries under one on entries.
        for (call, blamed) in [([1, 3_000], 1), ([50, 500], 0)] {
            let (mut largest, now) = (LargestBatch::default(), Instant::now());
            let batch = |calls: u64, is_taken| {
                let mut verdicts = Verdicts {
                    blamed: Some(blamed),
                    ..Verdicts::default()
                };
                verdicts.add(call.map(|size| calls * size), calls as usize, is_taken);
                verdicts
            };
            for calls in [8, 4, 2] {
                largest.learn(now, batch(calls, false), true);
            }
            assert_eq!(largest.most()[blamed], call[blamed]);
            largest.learn(now + MAX_HOLD, batch(1, true), true);
            assert_eq!(largest.most()[blamed], 2 * call[blamed]);
            largest.learn(now + MAX_HOLD, batch(2, true), true);
            assert!(!largest.is_bounded());
        }
    }

    #[test]
    fn batches_of_one_size_raise_the_bound_by_one_step() {
        let (mut largest, now) = (LargestBatch::default(), Instant::now());
        largest.learn(now, verdicts(32, false), true);
        for _ in 0..4 {
            largest.learn(now + FIRST_HOLD, verdicts(16, true), true);
        }
        assert_eq!(largest.most()[0], 20);
    }

    #[test]
    fn a_certain_limit_is_probed_rarely_although_calls_wait() {
        let (mut largest, now) = (LargestBatch::default(), Instant::now());
        largest.learn(
            now,
            Verdicts {
                is_certain: true,
                blamed: Some(1),
                ..verdicts(32, false)
            },
            true,
        );
        largest.learn(now + MAX_HOLD / 2, verdicts(16, true), true);
        assert_eq!(largest.most(), [u64::MAX, 16]);
        largest.learn(now + MAX_HOLD, verdicts(16, true), true);
        assert_eq!(largest.most()[1], 20);
    }

    /// The seconds that a bound holds after many refusals, each of which was bisected after `took`.
    fn longest_hold(took: Duration, calls_wait: bool) -> u64 {
        let (mut largest, mut now) = (LargestBatch::default(), Instant::now());
        let refusal = Verdicts {
            is_certain: true,
            blamed: Some(1),
            bisected_after: Some(took),
            ..verdicts(32, false)
        };
        for _ in 0..5 {
            now += MAX_HOLD;
            largest.learn(now, refusal, calls_wait);
        }
        let has_grown = |seconds: &u64| {
            let later = now + Duration::from_secs(*seconds);
            largest.learn(later, verdicts(16, true), calls_wait);
            largest.most()[1] > 16
        };
        (0..).find(has_grown).unwrap()
    }

    #[test]
    fn a_bisected_probe_comes_within_seconds_if_it_is_cheap_and_calls_wait() {
        let quick = Duration::from_millis(5);
        assert_eq!(longest_hold(quick, true), 8);
        assert_eq!(longest_hold(quick, false), 64);
        assert_eq!(longest_hold(Duration::from_secs(30), true), 64);
    }

    #[test]
    fn a_probe_that_may_fail_callers_is_rare_while_none_waits() {
        let (mut largest, now) = (LargestBatch::default(), Instant::now());
        largest.learn(now, verdicts(32, false), false);
        largest.learn(now + MAX_HOLD / 2, verdicts(16, true), false);
        assert_eq!(largest.most()[0], 16);
        largest.learn(now + MAX_HOLD, verdicts(16, true), false);
        assert_eq!(largest.most()[0], 20);
    }
}
