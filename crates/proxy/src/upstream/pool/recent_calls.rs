//! How many calls have no answer yet, without those that have waited for long: so that a silent
//! one does not keep others away for ever. No call needs a timer for it.

use std::{
    sync::atomic::{AtomicU64, Ordering::Relaxed},
    time::{Duration, Instant},
};

use ferry_layers::clock::now;

/// A call counts for this time at least, and for twice as long at most. Few calls take longer, and
/// an upstream that has stalled still has the most of them.
pub(super) const SPAN: Duration = Duration::from_secs(5);

/// The half of a number that holds the calls.
const CALLS: u64 = u32::MAX as u64;

/// Counts the calls by the span in which they began.
#[derive(Debug)]
pub(super) struct RecentCalls {
    origin: Instant,
    /// The present span and the one before, in turns: a span's number in the upper half, and its
    /// calls in the lower one.
    spans: [AtomicU64; 2],
}

/// The span in which a call began.
#[derive(Clone, Copy, Debug)]
pub(super) struct Began(u64);

impl Default for RecentCalls {
    fn default() -> Self {
        Self {
            origin: now(),
            spans: Default::default(),
        }
    }
}

impl RecentCalls {
    fn span(&self) -> u64 {
        now().saturating_duration_since(self.origin).as_secs() / SPAN.as_secs()
    }

    /// Changes the number of calls that began in `span`. Nothing changes if there is none to take
    /// away: they were forgotten meanwhile.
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
        let span = self.span();
        self.change(span, |calls| Some(calls + 1));
        Began(span)
    }

    pub(super) fn end(&self, Began(span): Began) {
        self.change(span, |calls| calls.checked_sub(1));
    }

    pub(super) fn count(&self) -> u64 {
        let now = self.span();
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
}
