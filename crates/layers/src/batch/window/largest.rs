//! Learns from the upstream's refusals how large one partition's batches may be, in entries and in
//! bytes. The scheduler reports each finished batch, and applies the bounds to the next. PURE.
//!
//! A refusal is proven to be about size if the batch is bisected and all its pieces succeed. A
//! batch that must not be resent gives no proof, so later batches shrink on suspicion. In both
//! cases the bound *holds* for a while, and is then *probed* with larger batches. A probe may fail
//! its callers, so probes are rare unless calls are backlogged. If they are, and a refused probe is
//! bisected, a probe is sent every few seconds.
//!
//! For example, if the upstream accepts 8 entries, a refused batch of 100 sets the bound to 50, and
//! further refusals to 25, 12 and 6. After the hold, the bound grows to 8 and then 10. That probe
//! is refused, and the bound returns to 8.

use std::time::{Duration, Instant};

/// How long a new bound holds until it is probed. Each failed probe multiplies the hold by
/// `BACKOFF`, up to `MAX_HOLD`.
const FIRST_HOLD: Duration = Duration::from_secs(2);
const MAX_HOLD: Duration = Duration::from_secs(64);
const BACKOFF: u32 = 4;
/// Cap on the hold while calls are backlogged, if a refused probe is bisected and so only delays
/// its callers.
const BISECTED_HOLD: Duration = Duration::from_secs(8);
/// Raises the cap of `BISECTED_HOLD` to this multiple of the refusal's latency, since a probe may
/// waste that time again.
const HOLD_OF_REFUSAL: u32 = 8;
/// A probe exceeds the last accepted batch by `1 / GROWTH` of its size, and by at least one call.
const GROWTH: u64 = 4;
/// The number of refusals in a row after which a size that the upstream has accepted before is
/// suspected.
const STRIKES: u32 = 3;

/// A batch's entries and bytes, in that order.
type Size = [u64; 2];

/// The upstream's responses to one batch, and to the pieces in which it was resent.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Verdicts {
    /// The largest size that was accepted.
    taken: Option<Size>,
    /// The number of calls in the batch or piece of that size.
    taken_calls: u64,
    /// The smallest size that was refused, among those with several calls.
    refused: Option<Size>,
    /// The largest size that was refused, which is that of the whole batch.
    whole: Option<Size>,
    /// Whether a single call was refused. An invalid call then explains the other refusals.
    has_invalid: bool,
    /// The index into `Size` of the measure that the error blames, if the error is known to blame
    /// one.
    pub(crate) blamed: Option<usize>,
    /// Whether the refusal can only be due to a configured limit, so that an early probe would be
    /// refused too.
    pub(crate) is_certain: bool,
    /// Whether the refusal was a timeout, which a stall can cause at any size.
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
            (false, _) => {
                self.refused = Some(self.refused.map_or(size, |it| it.min(size)));
                self.whole = self.whole.max(Some(size));
            }
        }
    }
}

/// A learned bound on either entries or bytes.
#[derive(Clone, Copy, Debug)]
struct Bound {
    most: u64,
    /// The smallest size that was refused.
    refused: u64,
    /// An accepted batch of this size removes the bound. After timeouts, that is the largest size that
    /// timed out, since a size near the gateway's timeout passes only at times.
    removed_by: u64,
    since: Instant,
    hold: Duration,
    /// Cap on `hold` while calls are backlogged.
    backlog_hold: Duration,
    /// Whether the bound rests on suspicion: no piece of the refused batch was accepted, and the
    /// error did not blame its size.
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

/// The learned bounds of one partition, and the largest size that the upstream has accepted.
#[derive(Clone, Debug, Default)]
pub(crate) struct LargestBatch {
    taken: Size,
    bounds: [Option<Bound>; 2],
    /// The number of refusals in a row. An accepted batch of at least `struck` entries resets it.
    strikes: u32,
    /// The entries of the last refused batch.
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

    /// Learns from the `verdicts` on a finished batch. `calls_wait` says whether larger batches are
    /// needed: calls wait for a permit, or the linger is fixed.
    pub(crate) fn learn(&mut self, now: Instant, verdicts: Verdicts, calls_wait: bool) {
        if let Some(size) = verdicts.taken {
            self.on_taken(now, size, verdicts.taken_calls, calls_wait);
        }
        let Some(mut size) = verdicts.refused.filter(|_| !verdicts.has_invalid) else {
            return;
        };
        let whole = verdicts.whole.unwrap_or(size);
        if verdicts.may_be_stray && verdicts.taken.is_some_and(|taken| size[0] <= taken[0]) {
            // Another piece of this size has passed, so this one probably waited in the server's queue.
            size = whole;
        }
        (self.strikes, self.struck) = (self.strikes + 1, size[0]);
        let mut suspects = (0..size.len()).filter(|at| verdicts.blamed.is_none_or(|it| it == *at));
        let beyond = suspects.find(|at| size[*at] > self.taken[*at]);
        if beyond.is_none() {
            let is_proven =
                verdicts.taken.is_some() && !verdicts.may_be_stray || verdicts.blamed.is_some();
            if !is_proven && self.strikes < STRIKES {
                return;
            }
            // A size that was accepted before is refused, so the upstream's limit has fallen.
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
            removed_by: if verdicts.may_be_stray {
                before.map_or(0, |it| it.removed_by).max(whole[at])
            } else {
                refused
            },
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
            bound.take_if(|bound| size >= bound.removed_by);
            if let Some(bound) = bound
                && bound.may_grow(now, calls_wait)
                && size * 2 > bound.most
            {
                // Step up from the accepted size and not from the bound, so that batches that were
                // in flight together raise the bound only once.
                let step = size.div_ceil(calls.clamp(1, GROWTH));
                bound.most = bound.most.max(size + step);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Sends ten batches a second, of up to 100 entries with `bytes` each, and resends none.
    /// Returns the number of refused batches, and the entries of the last batch.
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
    fn a_piece_that_times_out_does_not_free_the_size_of_its_batch() {
        // The piece times out beside others of its size that pass, or passes only in a later batch.
        for has_siblings in [true, false] {
            let (mut largest, now) = (LargestBatch::default(), Instant::now());
            let mut timed_out = verdicts(28, false);
            timed_out.add([7; 2], 7, false);
            timed_out.add(if has_siblings { [7; 2] } else { [1; 2] }, 1, true);
            timed_out.may_be_stray = true;
            largest.learn(now, timed_out, true);
            largest.learn(now, verdicts(7, true), true);
            assert!(largest.most()[0] <= 14, "{largest:?}");
        }
    }

    #[test]
    fn a_piece_that_times_out_bounds_the_batches_of_a_server_that_has_slowed_down() {
        let (mut largest, now) = (LargestBatch::default(), Instant::now());
        largest.learn(now, verdicts(64, true), true);
        for _ in 0..STRIKES {
            let mut timed_out = verdicts(64, false);
            timed_out.add([8; 2], 8, false);
            timed_out.add([1; 2], 1, true);
            timed_out.may_be_stray = true;
            largest.learn(now, timed_out, true);
        }
        assert_eq!(largest.most()[0], 4);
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

    /// Returns how many seconds a bound holds after many refusals, each of which was bisected after
    /// `took`.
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
