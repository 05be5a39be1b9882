//! Chooses the pool for a call by least-request balancing: of two random pools, the one with fewer
//! unanswered calls wins. `address_set.rs` uses it. PURE (no clock, IO or async).
//!
//! Choosing the least loaded of all pools would send every sidecar of a fleet to the same server at
//! once. Round robin would send as much to a slow server as to the others. Two random choices avoid
//! both problems.
//!
//! A stream stops counting once its response has begun. Otherwise, after one of two servers
//! restarts, the other would still hold all the watches, and the restarted one would get all new
//! calls. Many servers, including grpc-go, send their response headers only with the first message,
//! so a call also stops counting after a few seconds (`recent_calls.rs`).
//!
//! A server that fails every call at once always has the fewest unanswered calls. A pool is
//! therefore *ejected* if it answers UNAVAILABLE, if its connection breaks during a call, or if it
//! fails several calls in a row. After a while it gets one test call, whose answer decides whether
//! the ejection ends.
//!
//! Other errors may be the callers' fault, so they eject nothing. But a pool with clearly more of
//! them than its rival must not win by failing quickly. Suppose that a pool has 1 unanswered call
//! and 80 % errors, and its rival 5 and none. If errors took as long as successes, the next call
//! would bring the first pool to 2 / 0.2 = 10 calls, and the rival to 6. The first pool then wins
//! only 40 % of their draws, unless the rival has begun to return the same errors about as often
//! (`shared_errors.rs`).
//!
//! A frozen server fails no call, so it is never ejected. If that server was a cluster's leader,
//! its followers are ejected instead, because they fail calls during the election. So while most
//! connected pools are unhealthy, a stalled pool ranks below them. Envoy's panic mode has the same
//! threshold, but also diverts calls from a host that still answers.

use std::time::{Duration, Instant};

/// The length of the first ejection, which then doubles up to `EJECTION_MAX`. Both are short: if
/// all pools fail, as during an election, the first to recover gets all calls until the other
/// ejections expire.
const EJECTION_FIRST: Duration = Duration::from_secs(1);
const EJECTION_MAX: Duration = Duration::from_secs(4);

/// A pool fails clearly more than another if its error rate is at least this many percentage points
/// higher.
const MORE_ERRORS: u32 = 15;
/// A pool also fails clearly more if only it has reached this error rate, in percent. The rates may
/// then be close, since even a healthy pool may answer most calls with NOT_FOUND.
const ONLY_ERRORS: u32 = 99;
/// The percentage of draws that a pool wins if it is ahead only by its errors. This is a little
/// below half, since it has already had more than its share of calls.
const FAILING_WINS: usize = 40;

/// How ready a pool is to take a call, from worst to best.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Ready {
    /// The pool has no connection.
    No,
    /// The pool has stalled while most pools are unhealthy. Only [`choose`] assigns this rank,
    /// since it depends on the other pools.
    Stalled,
    /// The pool is connected, but its health service reports NOT_SERVING.
    NotServing,
    /// The pool is connected, but ejected.
    Ejected,
    Yes,
}

/// The state by which a pool is ranked.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Load {
    pub(crate) ready: Ready,
    /// The number of calls from the last few seconds that have no answer yet.
    pub(super) unanswered: u64,
    /// Whether the pool has several unanswered calls, and has answered nothing for unusually long.
    pub(super) is_stalled: bool,
    /// The percentage of errors among the pool's latest answers; `None` before the first answer.
    pub(super) errors: Option<u32>,
}

/// Chooses one of `count` pools, and returns its index; `None` if `count` is 0. A pool with a
/// higher [`Ready`] rank wins however many calls it has.
///
/// `are_errors_shared(a, b)` returns whether pool `b` returns the errors of pool `a` about as
/// often. `below(n)` returns a random number below `n`.
pub(super) fn choose(
    count: usize,
    load: impl Fn(usize) -> Load,
    are_errors_shared: impl Fn(usize, usize) -> bool,
    mut below: impl FnMut(usize) -> usize,
) -> Option<usize> {
    if count < 2 {
        return count.checked_sub(1);
    }
    let mut drawn = draw_two(count, &mut below).map(|place| (place, load(place)));
    let is_healthy = |(_, load): &(usize, Load)| load.ready == Ready::Yes && !load.is_stalled;
    if !drawn.iter().all(is_healthy) {
        // Draw again among the readiest pools. Otherwise a healthy pool would win every draw
        // against an unhealthy one, however many calls it has.
        let readiest = readiest((0..count).map(load).enumerate().collect());
        drawn = draw_two(readiest.len(), &mut below).map(|place| readiest[place]);
    }
    drawn.sort_by_key(|(_, load)| load.unanswered);
    let [(least, own), (other, rival)] = drawn;
    if is_ahead_by_errors(own, rival)
        && !rival.is_stalled
        && below(100) >= FAILING_WINS
        && !are_errors_shared(least, other)
    {
        return Some(other);
    }
    Some(least)
}

/// Returns whether the pool `own` has fewer unanswered calls than its `rival` only because it fails
/// more calls quickly.
///
/// An overloaded rival rarely answers, so its error rate may be outdated. The numbers of unanswered
/// calls are therefore compared too, and a rival with a long queue still loses.
fn is_ahead_by_errors(own: Load, rival: Load) -> bool {
    let (Some(errors), Some(rival_errors)) = (own.errors, rival.errors) else {
        return false;
    };
    if own.unanswered >= rival.unanswered {
        return false;
    }
    if errors >= ONLY_ERRORS {
        return rival_errors < ONLY_ERRORS;
    }
    // Proportional to the calls that a pool would have, including the next one, if its errors took
    // as long as its successes.
    let calls = |load: Load, errors: u32| (load.unanswered + 1) as f64 / f64::from(100 - errors);
    errors >= rival_errors + MORE_ERRORS && calls(own, errors) >= calls(rival, rival_errors)
}

/// Returns two random indices below `count`, which differ unless `count` is 1.
fn draw_two(count: usize, mut below: impl FnMut(usize) -> usize) -> [usize; 2] {
    if count == 1 {
        return [0, 0];
    }
    let first = below(count);
    [first, (first + 1 + below(count - 1)) % count]
}

/// Returns the `pools` with the highest rank. First demotes the stalled pools if most connected
/// pools are ejected or not serving.
fn readiest(mut pools: Vec<(usize, Load)>) -> Vec<(usize, Load)> {
    let count = |ready: Ready| pools.iter().filter(|(_, it)| it.ready == ready).count();
    if count(Ready::Yes) < count(Ready::Ejected) + count(Ready::NotServing) {
        for (_, load) in pools.iter_mut().filter(|(_, load)| load.is_stalled) {
            load.ready = load.ready.min(Ready::Stalled);
        }
    }
    let best = pools.iter().map(|(_, load)| load.ready).max();
    pools.retain(|(_, load)| Some(load.ready) == best);
    pools
}

/// The ejection of a pool that has failed calls. The pool keeps it, also after `until`, until a
/// response shows that the pool is serving.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Ejection {
    until: Instant,
    lasts: Duration,
}

impl Ejection {
    /// Starts the first ejection at `now`.
    pub(super) fn since(now: Instant) -> Self {
        Self {
            until: now + EJECTION_FIRST,
            lasts: EJECTION_FIRST,
        }
    }

    /// Returns whether the ejection is in force, so that calls prefer healthy pools.
    pub(super) fn is_on(&self, now: Instant) -> bool {
        now < self.until
    }

    /// Returns the next ejection, which starts when the pool gets its test call. It lasts twice as
    /// long, up to [`EJECTION_MAX`].
    pub(super) fn again(&self, now: Instant) -> Self {
        let lasts = (self.lasts * 2).min(EJECTION_MAX);
        Self {
            until: now + lasts,
            lasts,
        }
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn pool(ready: Ready, unanswered: u64) -> Load {
        Load {
            ready,
            unanswered,
            is_stalled: false,
            errors: None,
        }
    }

    fn stalled(ready: Ready, unanswered: u64) -> Load {
        Load {
            ready,
            unanswered,
            is_stalled: true,
            errors: None,
        }
    }

    /// Returns the choice among `pools` for every pair of random numbers that can be drawn.
    fn all(pools: &[Load]) -> Vec<usize> {
        let count = pools.len();
        let draws = (0..count).flat_map(|a| (0..count - 1).map(move |b| [a, b]));
        let choice = |draw: [usize; 2]| {
            let mut draw = draw.into_iter().cycle();
            choose(
                count,
                |place| pools[place],
                |_, _| false,
                |below| draw.next().expect("it is a cycle") % below,
            )
        };
        draws.map(|draw| choice(draw).expect("not empty")).collect()
    }

    #[test]
    fn the_busiest_of_the_pools_is_never_chosen() {
        let chosen = all(&[3, 9, 1].map(|unanswered| pool(Ready::Yes, unanswered)));
        assert!(!chosen.contains(&1), "{chosen:?}");
        assert!(chosen.contains(&0) && chosen.contains(&2), "{chosen:?}");
    }

    #[test]
    fn a_pool_is_chosen_only_where_none_is_readier() {
        let (down, ejected) = (pool(Ready::No, 0), pool(Ready::Ejected, 9));
        let up = pool(Ready::Yes, 99);
        assert_eq!(all(&[down, ejected, up, down]), [2; 12]);
        assert_eq!(all(&[down, ejected, down, down]), [1; 12]);
        assert_eq!(choose(1, |_| down, |_, _| false, |_| 0), Some(0));
        assert_eq!(choose(0, |_| down, |_, _| false, |_| 0), None);
    }

    #[test]
    fn an_unhealthy_pool_does_not_make_the_busiest_win() {
        for ready in [Ready::No, Ready::NotServing, Ready::Ejected] {
            let pools = [pool(Ready::Yes, 9), pool(ready, 0), pool(Ready::Yes, 1)];
            assert_eq!(all(&pools), [2; 6]);
        }
    }

    #[test]
    fn quick_errors_win_no_calls_unless_all_pools_have_them() {
        let wins = |errors: [Option<u32>; 3], busy: Load| {
            // Its errors are quick, and its successes as slow as the others'.
            let successes = 100 - u64::from(errors[0].unwrap());
            let failing = pool(Ready::Yes, (busy.unanswered * successes).div_ceil(100));
            let pools = [failing, busy, busy];
            let load = |place: usize| Load {
                errors: errors[place],
                ..pools[place]
            };
            let mut rng = fastrand::Rng::with_seed(1);
            let draws =
                (0..3_000).map(|_| choose(3, load, |_, _| false, |below| rng.usize(..below)));
            draws.filter(|chosen| *chosen == Some(0)).count()
        };
        let (busy, frozen) = (pool(Ready::Yes, 5), stalled(Ready::Yes, 5));
        for failing in [[100, 0, 0], [100, 60, 60], [99, 95, 95], [30, 0, 0]] {
            assert!((500..1_000).contains(&wins(failing.map(Some), busy)));
            assert!(wins(failing.map(Some), frozen) > 1_800);
        }
        assert!(wins([90, 85, 95].map(Some), busy) > 1_800);
        assert_eq!(
            wins([90, 85, 95].map(Some), busy),
            wins([Some(90); 3], busy)
        );
        assert!(wins([Some(100), None, None], busy) > 1_800);
    }

    #[test]
    fn errors_send_no_calls_to_an_overloaded_pool() {
        for (errors, queued) in [(30, 1), (50, 2), (80, 5)] {
            let load = |place: usize| Load {
                errors: Some([errors, 0][place]),
                ..pool(Ready::Yes, [0, queued][place])
            };
            let mut rng = fastrand::Rng::with_seed(1);
            for _ in 0..100 {
                assert_eq!(
                    choose(2, load, |_, _| false, |below| rng.usize(..below)),
                    Some(0)
                );
            }
        }
    }

    #[test]
    fn a_stalled_pool_ranks_last_only_while_most_are_unhealthy() {
        let (frozen, down) = (stalled(Ready::Yes, 3), pool(Ready::No, 0));
        for ready in [Ready::NotServing, Ready::Ejected] {
            let failing = pool(ready, 9);
            assert!(!all(&[frozen, failing, failing]).contains(&0));
            assert!(!all(&[frozen, stalled(ready, 2), stalled(ready, 2)]).contains(&0));
            assert_eq!(all(&[frozen, failing, down]), [0; 6]);
            assert_eq!(all(&[pool(Ready::Yes, 99), failing, failing]), [0; 6]);
        }
        assert_eq!(all(&[frozen, pool(Ready::Yes, 9)]), [0; 2]);
    }

    #[test]
    fn a_pool_that_goes_on_failing_is_tried_less_and_less_often_and_never_given_up() {
        let began = Instant::now();
        let (mut ejection, mut tries) = (Ejection::since(began), Vec::new());
        for second in 0..20 {
            let now = began + Duration::from_secs(second);
            if !ejection.is_on(now) {
                tries.push(second);
                ejection = ejection.again(now);
            }
        }
        assert_eq!(tries, [1, 3, 7, 11, 15, 19]);
    }

    proptest! {
        #[test]
        fn pools_of_equal_load_are_chosen_equally_often(count in 2..9_usize) {
            let chosen = all(&vec![pool(Ready::Yes, 4); count]);
            for place in 0..count {
                let times = chosen.iter().filter(|chosen| **chosen == place).count();
                prop_assert_eq!(times, count - 1);
            }
        }
    }
}
