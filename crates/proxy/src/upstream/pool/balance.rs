//! Chooses the pool that a call takes: of two pools picked at random, the one with fewer calls
//! that have no answer yet. PURE.
//!
//! Choosing the least loaded of all would draw every sidecar of a fleet to the same
//! upstream at once, and taking turns would send as much to an upstream that has become
//! slow as to the others. Two random choices avoid both.
//!
//! Streams that go on after their answer has begun do not count. Where one of two upstreams has
//! restarted, the other keeps all the watches, and the restarted one would get all other calls.
//! Many servers, grpc-go among them, begin the answer only with its first message, so a call counts
//! for some seconds only (`recent_calls.rs`).
//!
//! An upstream that fails every call at once always has the fewest. So a pool that has
//! answered UNAVAILABLE, whose connection broke under a call, or that has failed several calls
//! in a row, is ejected for a while and then given one call, whose answer decides whether it
//! gets more. Other errors may be the callers' fault, so they eject nothing. But a pool with clearly more of
//! them than its rival gains nothing by the calls that those errors have spared it, unless the rival
//! now returns the same errors about as often (`shared_errors.rs`).
//!
//! A frozen upstream fails no call, so it is never ejected. If it led a cluster, its followers are,
//! during the election. So while most pools are unhealthy, one that has stalled ranks below them.
//! Envoy's panic mode has the same threshold, but also diverts calls from a host that still answers.

use std::time::{Duration, Instant};

/// How long a pool is ejected at first, and at most. Where all pools fail, as between
/// two leaders, the first to recover takes all calls for as long.
const EJECTION_FIRST: Duration = Duration::from_secs(1);
const EJECTION_MAX: Duration = Duration::from_secs(4);

/// A pool fails clearly more than another if their shares of errors differ by this many percentage points.
const MORE_ERRORS: u32 = 15;
/// Or if it alone has reached this share, since callers may get mostly NOT_FOUND from a healthy pool.
const ONLY_ERRORS: u32 = 99;
/// It then wins this percentage of their draws at most: a little less than is fair, since it has had more.
const FAILING_WINS: usize = 40;

/// Whether a pool can take a call now, from worst to best.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Ready {
    /// It has no connection.
    No,
    /// It has stalled while most pools are unhealthy. Only [`choose`] can know both.
    Stalled,
    /// It has one, and its health service says NOT_SERVING.
    NotServing,
    /// It has one, and is ejected: it is left alone for a while.
    Ejected,
    Yes,
}

/// What a pool is chosen by.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Load {
    pub(crate) ready: Ready,
    /// Calls of the last seconds that have no answer yet.
    pub(super) unanswered: u64,
    /// It has answered none of them for unusually long.
    pub(super) is_stalled: bool,
    /// The percentage of errors among its latest answers; `None` before the first.
    pub(super) errors: Option<u32>,
}

/// Chooses an index below `count`; `None` if `count` is 0. A readier pool wins however many
/// calls it has. `are_errors_shared(a, b)` is whether pool `b` returns the errors of pool `a` about as often.
/// `below(n)` returns a random number below `n`.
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
        // Otherwise a pool would win against every unhealthy one, however many calls it has.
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

/// Whether a pool has fewer unanswered calls than its `rival` only because it fails more of them quickly.
///
/// An overloaded rival answers seldom, so its share of errors may be outdated. Its queue still counts.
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
    // The calls that a pool would have with the next one, if its errors took as long as its successes.
    let calls = |load: Load, errors: u32| (load.unanswered + 1) as f64 / f64::from(100 - errors);
    errors >= rival_errors + MORE_ERRORS && calls(own, errors) >= calls(rival, rival_errors)
}

/// Two indices below `count`, which differ unless there is only one.
fn draw_two(count: usize, mut below: impl FnMut(usize) -> usize) -> [usize; 2] {
    if count == 1 {
        return [0, 0];
    }
    let first = below(count);
    [first, (first + 1 + below(count - 1)) % count]
}

/// The `pools` of the highest rank among them.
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

/// A pool that has answered UNAVAILABLE, and nothing else since.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Ejection {
    until: Instant,
    lasts: Duration,
}

impl Ejection {
    /// Starts with the first such answer.
    pub(super) fn since(now: Instant) -> Self {
        Self {
            until: now + EJECTION_FIRST,
            lasts: EJECTION_FIRST,
        }
    }

    /// Whether the pool gets no call that can go elsewhere.
    pub(super) fn is_on(&self, now: Instant) -> bool {
        now < self.until
    }

    /// The pool has been given its one call, and is ejected for twice as long before the
    /// next.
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

    /// Every pair of random numbers that a choice among `pools` can draw.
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
