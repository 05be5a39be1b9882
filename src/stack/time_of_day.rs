//! Keeps the limiters of all sidecars aligned to the time of day, so that those that share an
//! upstream look for its unloaded latency at the same moments (`crates/core/src/limit/little/slots.rs`).
//!
//! The limiters count from a monotonic clock. It does not notice when the time of day is set, as
//! often happens soon after a boot, and it stands still while the machine is suspended. From then
//! on this sidecar would look at other moments than the others, take their queue for the length of
//! the path, and send ever more. So the two clocks are compared all the time.

use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

use ferry_layers::{clock::now, limit::LimitLayer};

/// The longest period of a drain (`crates/core/src/limit/little/slots.rs`).
const DRAIN_PERIOD_MAX: Duration = Duration::from_secs(64);
/// How often the clocks are compared: a limit takes some seconds to go wrong.
const EVERY: Duration = Duration::from_secs(1);
/// How far apart they may be. Drains last longer.
const TOLERANCE: Duration = Duration::from_millis(5);

/// A moment on which all sidecars agree as far as their clocks are right: the last multiple of
/// 64 s of the time of day.
// The wall clock decides nothing but when sidecars look.
#[allow(clippy::disallowed_methods)]
pub(super) fn common_origin() -> Option<Instant> {
    let since = SystemTime::now().duration_since(UNIX_EPOCH).ok()?;
    let past = Duration::from_nanos(
        (since.as_nanos() % DRAIN_PERIOD_MAX.as_nanos())
            .try_into()
            .ok()?,
    );
    now().checked_sub(past)
}

/// Aligns `limits` again whenever the two clocks have parted.
pub(super) async fn keep_aligned<C: Clone>(limits: &[LimitLayer<C>]) {
    let mut origin = common_origin();
    loop {
        tokio::time::sleep(EVERY).await;
        let found = common_origin();
        if let Some(found) = found
            && origin.is_none_or(|origin| have_parted(origin, found))
        {
            for limit in limits {
                let _ = limit.clone().aligned(found);
            }
            origin = Some(found);
        }
    }
}

/// Whether two origins are not a multiple of the period apart.
fn have_parted(one: Instant, other: Instant) -> bool {
    let period = DRAIN_PERIOD_MAX.as_nanos();
    let apart = (one.max(other) - one.min(other)).as_nanos() % period;
    apart.min(period - apart) > TOLERANCE.as_nanos()
}

#[cfg(test)]
mod tests {
    use std::sync::{
        Arc,
        atomic::{AtomicU32, Ordering},
    };

    use ferry_layers::limit::{LimitSettings, OkOrFailed, Rule, Sample};

    use super::*;

    #[derive(Debug)]
    struct CountsAlignments(Arc<AtomicU32>);

    impl Rule for CountsAlignments {
        fn learn(&mut self, _: &Sample) {}

        fn align(&mut self, _: Instant) {
            self.0.fetch_add(1, Ordering::Relaxed);
        }

        fn limit(&self) -> f64 {
            1.0
        }
    }

    #[tokio::test(start_paused = true)]
    async fn a_sidecar_whose_time_of_day_was_set_looks_with_the_others_again() {
        let times = Arc::new(AtomicU32::new(0));
        let rule = Box::new(CountsAlignments(Arc::clone(&times)));
        let limits = [LimitLayer::with_rule(
            LimitSettings::default(),
            rule,
            OkOrFailed,
        )];
        // The paused clock runs ahead of the time of day, as if that had been set back.
        let kept = tokio::time::timeout(EVERY.mul_f64(1.5), keep_aligned(&limits));
        kept.await.expect_err("it goes on for ever");
        assert_eq!(times.load(Ordering::Relaxed), 1);
    }

    #[test]
    fn clocks_that_go_on_as_before_have_not_parted() {
        let origin = Instant::now();
        for (ms, parted) in [
            (0, false),
            (64_000, false),
            (127_998, false),
            (64_100, true),
        ] {
            let found = origin + Duration::from_millis(ms);
            assert_eq!(have_parted(origin, found), parted, "{ms}");
            assert_eq!(have_parted(found, origin), parted, "{ms}");
        }
    }
}
