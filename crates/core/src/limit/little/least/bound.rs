//! The least latency of an upstream that this proxy has to itself. All times are in seconds. PURE.
//!
//! Even one worker has only this proxy's open requests to queue, so
//!
//! ```text
//! least latency ≥ a reply's latency / the most requests that were open during it
//! ```
//!
//! unless one of them was slower work. A bound well above the estimate refutes it, but is itself too low at a
//! parallel server, and too high after a stall. So the next request measures anew, as the first one did.

use std::time::Instant;

use crate::limit::{Sample, overlap::Overlap};

/// A bound refutes the estimate if they differ by this factor.
const MARGIN: f64 = 1.3;

/// What a reply means for the least latency.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(in crate::limit::little) enum Correction {
    None,
    /// It is too low, and the next request is to measure it.
    Refuted,
    Rise(f64),
    /// An earlier rise was wrong.
    Fall(f64),
}

/// The estimates against which a reply is judged.
#[derive(Clone, Copy, Debug)]
pub(in crate::limit::little) struct Expected {
    pub(in crate::limit::little) least: f64,
    /// Waiting for a quicker reply than this costs callers little.
    pub(in crate::limit::little) slow: f64,
    /// A rise gains nothing at one worker, and would only follow its jitter and the size of its batches.
    pub(in crate::limit::little) has_one_worker: bool,
    /// Whether requests queue, and replies suggest one worker.
    pub(in crate::limit::little) has_serial_queue: bool,
}

#[derive(Debug, Default)]
pub(super) struct Bound {
    refuted: Option<Instant>,
    /// The least latency before the first rise.
    before: Option<f64>,
}

impl Bound {
    /// Judges a success that did the work.
    pub(super) fn learn(
        &mut self,
        sample: &Sample,
        overlap: Overlap,
        expected: Expected,
    ) -> Correction {
        let rtt = sample.rtt().as_secs_f64();
        let bound = rtt / f64::from(overlap.requests);
        let measured = rtt / f64::from(sample.in_flight.max(1));
        let too_slow = expected.slow.max(MARGIN * expected.least);
        let is_own_work = overlap.slowest.as_secs_f64() <= bound.max(too_slow);

        if expected.has_one_worker {
            self.refuted = None;
        } else if self.refuted.take_if(|at| *at <= sample.sent).is_some() {
            if measured >= too_slow && is_own_work {
                self.before.get_or_insert(expected.least);
                return Correction::Rise(measured);
            }
        } else if self.refuted.is_none() && bound >= too_slow && is_own_work {
            self.refuted = Some(sample.now);
            return Correction::Refuted;
        }
        // Behind a standing queue no quick reply would undo a rise. But at one worker, the quotient is the work.
        match self.before {
            Some(before) if expected.has_serial_queue && MARGIN * measured < expected.least => {
                Correction::Fall(measured.max(before).min(expected.least))
            }
            _ => Correction::None,
        }
    }
}
