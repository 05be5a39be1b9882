//! Counts a pool's unanswered calls for the load balancer, and detects when the upstream has
//! stalled.
//!
//! Old calls drop out of the count, so that a silent stream does not steer calls away from the pool
//! for ever. No timers are needed for this: time is divided into *spans* of 5 s, and only calls
//! from the current and the previous span count. A call that starts at 7 s counts until 15 s.

use std::{
    sync::atomic::{AtomicU64, Ordering::Relaxed},
    time::{Duration, Instant},
};

use ferry_layers::internal::now;

/// The length of a span. An unanswered call counts for between one and two spans. Few calls take
/// longer than that, and a stalled upstream still has the highest count within that time.
pub(super) const SPAN: Duration = Duration::from_secs(5);

/// The minimum number of unanswered calls for an upstream to count as stalled. A single call may be
/// a long poll.
const STALLED_CALLS: u64 = 2;
/// The minimum silence for an upstream to count as stalled, which is below usual election timeouts.
/// The silence must also be at least twice the recent latency.
const STALLED_AFTER_MS: u64 = 500;
/// Each response lowers the recent latency by 1/8, but not below that response's own latency.
const LATENCY_DECAY: u64 = 8;

/// The mask for the lower half of a slot in `spans`, which holds the number of calls.
const CALLS: u64 = u32::MAX as u64;

/// Counts unanswered calls by the span in which they started.
#[derive(Debug)]
pub(super) struct RecentCalls {
    origin: Instant,
    /// One slot for the even spans and one for the odd. Each has the span's number in its upper 32
    /// bits, and the number of calls in its lower 32 bits.
    spans: [AtomicU64; 2],
    /// When the last response arrived, or when the count last rose from zero, whichever is later.
    silent_since_ms: AtomicU64,
    /// The recent latency: a decaying maximum of the time to a response. It is 0 before the first
    /// response.
    latency_ms: AtomicU64,
}

/// When a call started, in milliseconds since `RecentCalls::origin`.
#[derive(Clone, Copy, Debug)]
pub(super) struct Began(u64);

impl Default for RecentCalls {
    fn default() -> Self {
        Self {
            origin: now(),
            spans: Default::default(),
            silent_since_ms: AtomicU64::new(0),
            latency_ms: AtomicU64::new(0),
        }
    }
}

const fn span_of(ms: u64) -> u64 {
    ms / 1_000 / SPAN.as_secs()
}

impl RecentCalls {
    fn now_ms(&self) -> u64 {
        now().saturating_duration_since(self.origin).as_millis() as u64
    }

    /// Applies `change` to the number of calls that started in `span`. That number is 0 if the slot
    /// holds another span. Does nothing if `change` returns `None`, as when the call to subtract
    /// has already aged out.
    fn change(&self, span: u64, change: impl Fn(u64) -> Option<u64>) {
        let [even, odd] = &self.spans;
        let place = if span.is_multiple_of(2) { even } else { odd };
        let changed = |held| {
            let calls = if held >> 32 == span { held & CALLS } else { 0 };
            change(calls).map(|calls| span << 32 | calls)
        };
        let _ = place.fetch_update(Relaxed, Relaxed, changed);
    }

    pub(super) fn begin(&self) -> Began {
        let now = self.now_ms();
        if self.count_at(now) == 0 {
            self.silent_since_ms.store(now, Relaxed);
        }
        self.change(span_of(now), |calls| Some(calls + 1));
        Began(now)
    }

    /// Ends a call that has received its response headers or an error, and records its latency.
    pub(super) fn answer(&self, began: Began) {
        let (now, before) = (self.now_ms(), self.latency_ms.load(Relaxed));
        let latency = now
            .saturating_sub(began.0)
            .max(before - before / LATENCY_DECAY);
        self.latency_ms.store(latency.max(1), Relaxed);
        self.silent_since_ms.store(now, Relaxed);
        self.end(began);
    }

    /// Removes a call from the count, without recording a response.
    pub(super) fn end(&self, Began(ms): Began) {
        self.change(span_of(ms), |calls| calls.checked_sub(1));
    }

    /// Returns whether several calls are unanswered and the upstream has been silent for unusually
    /// long. An upstream that has never responded may just be slow, and does not count as stalled.
    pub(super) fn is_stalled(&self) -> bool {
        let (now, latency) = (self.now_ms(), self.latency_ms.load(Relaxed));
        let silence = now.saturating_sub(self.silent_since_ms.load(Relaxed));
        latency > 0
            && silence >= STALLED_AFTER_MS.max(2 * latency)
            && self.count_at(now) >= STALLED_CALLS
    }

    pub(super) fn count(&self) -> u64 {
        self.count_at(self.now_ms())
    }

    fn count_at(&self, ms: u64) -> u64 {
        let now = span_of(ms);
        let held = self.spans.iter().map(|span| span.load(Relaxed));
        let recent = held.filter(|held| (held >> 32) + 2 > now);
        recent.map(|held| held & CALLS).sum()
    }
}

#[cfg(test)]
mod tests {
    use tokio::time::advance;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_call_without_an_answer_keeps_others_away_for_seconds_only() {
        let calls = RecentCalls::default();
        let (silent, answered) = (calls.begin(), calls.begin());
        calls.end(answered);
        assert_eq!(calls.count(), 1);
        advance(SPAN).await;
        assert_eq!(calls.count(), 1);
        let later = calls.begin();
        advance(SPAN).await;
        assert_eq!(calls.count(), 1, "the silent one is forgotten");
        calls.begin();
        calls.end(silent);
        assert_eq!(calls.count(), 2, "and its end takes no other away");
        calls.end(later);
        assert_eq!(calls.count(), 1);
    }

    #[tokio::test(start_paused = true)]
    async fn a_stall_is_an_unusual_silence_with_several_calls_open() {
        let (calls, second) = (RecentCalls::default(), Duration::from_secs(1));
        for _ in 0..2 {
            let burst = [(); 64].map(|()| calls.begin());
            advance(3 * second).await;
            assert!(!calls.is_stalled(), "it is slow");
            burst.into_iter().for_each(|began| calls.answer(began));
        }
        (0..64).for_each(|_| calls.answer(calls.begin()));
        advance(60 * second).await;
        let (first, _) = (calls.begin(), calls.begin());
        assert!(!calls.is_stalled(), "it was idle");
        advance(second).await;
        calls.end(calls.begin());
        assert!(calls.is_stalled(), "a caller that leaves is no answer");
        calls.answer(calls.begin());
        assert!(!calls.is_stalled());
        calls.end(first);
        advance(second).await;
        assert!(!calls.is_stalled(), "one call may be a long poll");
    }
}
