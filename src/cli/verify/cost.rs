//! What an entry costs the server, by the times of single calls and of batches. Pure.

use std::{fmt, time::Duration};

use serde::Serialize;

use super::report::Advice;

/// Entries are cheap if each adds at most this fraction of a single call's time.
const CHEAP: f64 = 0.03;
/// They are costly above this fraction. In between, noise could decide, so there is no advice.
const COSTLY: f64 = 0.2;

/// The median times of a single call and of a batch.
#[derive(Clone, Debug, Serialize)]
pub(super) struct Cost {
    call_ms: f64,
    batch_ms: f64,
    batch_entries: usize,
    /// What each further entry adds.
    entry_ms: f64,
}

/// The times of several requests of one size.
#[derive(Default)]
pub(super) struct Timed {
    pub(super) entries: usize,
    pub(super) times: Vec<Duration>,
}

impl Timed {
    fn median_ms(&mut self) -> f64 {
        self.times.sort_unstable();
        self.times[self.times.len() / 2].as_secs_f64() * 1e3
    }
}

impl Cost {
    /// Both have times, and `batch` has more entries.
    pub(super) fn of(mut call: Timed, mut batch: Timed) -> Self {
        let call_ms = call.median_ms();
        let batch_ms = batch.median_ms();
        Self {
            call_ms,
            batch_ms,
            batch_entries: batch.entries,
            entry_ms: (batch_ms - call_ms).max(0.0) / (batch.entries - call.entries) as f64,
        }
    }

    /// What each further entry adds, as a fraction of a single call's time.
    pub(super) fn share(&self) -> f64 {
        self.entry_ms / self.call_ms
    }

    pub(super) fn is_cheap(&self) -> bool {
        self.share() <= CHEAP
    }

    /// What to change in a method for which `cheap_entries` `is_set` or not.
    pub(super) fn advice(&self, is_set: bool) -> Option<Advice> {
        let why = if !is_set && self.is_cheap() {
            "entries are cheap; say so, or many sidecars can overload the server when a burst begins"
        } else if is_set && self.share() > COSTLY {
            "entries are costly, so large batches delay their callers and leave parallel workers idle"
        } else {
            return None;
        };
        Some(Advice::note(
            why.to_owned(),
            Some(format!("cheap_entries: {}", !is_set)),
        ))
    }
}

impl fmt::Display for Cost {
    fn fmt(&self, to: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self {
            call_ms,
            batch_ms,
            batch_entries,
            ..
        } = self;
        write!(
            to,
            "a call takes {call_ms:.2} ms and a batch of {batch_entries} entries {batch_ms:.2} ms, so an \
             entry adds {:.1} % of a call",
            100.0 * self.share()
        )
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn advice(batch_ms: [u64; 3], is_set: bool) -> Option<String> {
        let timed = |entries, ms: [u64; 3]| Timed {
            entries,
            times: ms.map(Duration::from_millis).into(),
        };
        Cost::of(timed(1, [10, 900, 10]), timed(51, batch_ms))
            .advice(is_set)?
            .lines
    }

    #[test]
    fn advice_follows_the_median_cost() {
        for cheap in [[12, 900, 12], [9, 9, 9]] {
            assert_eq!(advice(cheap, false).unwrap(), "cheap_entries: true");
            assert_eq!(advice(cheap, true), None);
        }
        assert_eq!(advice([400; 3], true).unwrap(), "cheap_entries: false");
        assert_eq!(advice([400; 3], false), None);
        assert_eq!(
            [true, false].map(|is_set| advice([50; 3], is_set)),
            [None, None]
        );
    }
}
