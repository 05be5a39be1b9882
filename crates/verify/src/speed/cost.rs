//! Turns the latencies of single calls and of batches into a method's `cheap_entries` setting, and
//! into advice and text for the report. Pure.

use std::fmt;

use ferry_draft::edit::{Edit, Key};
use ferry_layers::internal::Measured;
use serde::Serialize;

use crate::decide::advice::Advice;

/// `cheap_entries: true` is advised against if each entry adds more than this fraction of a single
/// call's latency. That is far above the threshold for cheap entries, so that noise does not flip
/// the advice.
const COSTLY: f64 = 0.2;

/// The measured latencies of a single call and of a batch.
#[derive(Clone, Debug, Serialize)]
pub(crate) struct Cost {
    call_ms: f64,
    batch_ms: f64,
    batch_entries: usize,
    /// The latency that each further entry adds.
    entry_ms: f64,
    /// The value for `cheap_entries`.
    #[serde(skip)]
    pub(crate) is_cheap: bool,
}

impl Cost {
    pub(crate) fn of(measured: &Measured) -> Option<Self> {
        let batch = measured.batch?;
        let call_ms = measured.call.as_secs_f64() * 1e3;
        Some(Self {
            call_ms,
            batch_ms: batch.latency.as_secs_f64() * 1e3,
            batch_entries: batch.entries,
            entry_ms: batch.entry_cost * call_ms,
            is_cheap: measured.cheap_entries,
        })
    }

    /// Returns the latency that each further entry adds, as a fraction of a single call's.
    fn share(&self) -> f64 {
        self.entry_ms / self.call_ms
    }

    pub(crate) fn setting(&self) -> Edit {
        Edit::set(Key::CheapEntries, self.is_cheap)
    }

    /// Returns advice to change `cheap_entries`, if the measurement contradicts its present value,
    /// `is_set`.
    pub(crate) fn advice(&self, is_set: bool) -> Option<Advice> {
        let why = if !is_set && self.is_cheap {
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
            "1 call: {call_ms:.2} ms; {batch_entries} entries: {batch_ms:.2} ms"
        )
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use ferry_layers::internal::Survey;

    use super::*;

    fn advice(batch_ms: [u64; 3], is_set: bool) -> Option<String> {
        let mut survey = Survey::new(51, 1);
        for (last_ms, batch_ms) in [10, 900, 10].into_iter().zip(batch_ms) {
            let singles = [10, 10, 10, 10, 10, 10, 10, last_ms];
            survey.record(&singles.map(Duration::from_millis), Duration::ZERO);
            survey.record(&[Duration::from_millis(batch_ms)], Duration::ZERO);
        }
        Cost::of(&survey.measured()?)?.advice(is_set)?.lines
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
