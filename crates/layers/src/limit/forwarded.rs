//! Counts requests that the proxy sends without a permit. They share the upstream's queue with the
//! batches, so the limiter needs them to interpret latencies (`overlap.rs`).

use std::{
    sync::Arc,
    time::{Duration, Instant},
};

use super::SharedLimiter;
use crate::clock::now;

/// A guard that counts as one open request at the upstream. Dropping it without a call to
/// [`answered`](Self::answered) records that the caller has given up.
#[derive(Debug)]
pub struct Forwarded {
    limiter: Arc<SharedLimiter>,
    sent: Instant,
    took: Option<Duration>,
}

impl Forwarded {
    pub(super) fn new(limiter: Arc<SharedLimiter>) -> Self {
        limiter.with_mut(|limiter| limiter.requests.open(0));
        Self {
            limiter,
            sent: now(),
            took: None,
        }
    }

    /// Records that the upstream has answered the request.
    pub fn answered(mut self) {
        self.took = Some(now() - self.sent);
    }
}

impl Drop for Forwarded {
    fn drop(&mut self) {
        self.limiter
            .with_mut(|limiter| limiter.requests.close(self.took));
    }
}

#[cfg(test)]
mod tests {
    use std::num::NonZeroU32;

    use tokio::time::sleep;

    use super::*;
    use crate::{
        internal::{LimitLayerExt as _, LimitViewExt as _},
        limit::{LimitLayer, LimitSettings, Outcome, Single},
    };

    /// Makes ten calls in a row that take `millis`, each alongside a forwarded request if
    /// `is_shared`. Returns the estimated least latency, in milliseconds.
    async fn least_after(limit: &LimitLayer, millis: u64, is_shared: bool) -> u128 {
        for _ in 0..10 {
            let other = is_shared.then(|| limit.forwarded());
            let permit = limit.try_unmerged(&Single(())).unwrap();
            sleep(Duration::from_millis(millis)).await;
            other.into_iter().for_each(Forwarded::answered);
            permit.answered(now(), Outcome::Success);
        }
        let latencies = limit.view().diagnose(0, 0, true).latencies;
        latencies.unwrap().least.as_millis()
    }

    #[tokio::test(start_paused = true)]
    async fn only_a_lone_proxys_own_work_raises_the_least_latency() {
        for (proxies, is_shared, least) in [
            (1, false, 500),
            (1, true, 125),
            (2, false, 125),
            (0, false, 125),
        ] {
            let limit = LimitLayer::new(LimitSettings::default());
            limit.set_proxies(NonZeroU32::new(proxies));
            least_after(&limit, 125, false).await;
            assert_eq!(least_after(&limit, 500, is_shared).await, least);
            assert_eq!(least_after(&limit, 125, false).await, 125);
        }
    }

    #[tokio::test(start_paused = true)]
    async fn open_requests_count_across_a_reload() {
        let limit = LimitLayer::new(LimitSettings::default());
        limit.set_proxies(NonZeroU32::new(1));
        let open = [(); 4].map(|()| limit.forwarded());
        limit.retune(LimitSettings {
            max: 100,
            ..LimitSettings::default()
        });
        least_after(&limit, 125, false).await;
        assert_eq!(least_after(&limit, 500, false).await, 125);
        drop(open);
        assert_eq!(least_after(&limit, 500, false).await, 500);
    }
}
