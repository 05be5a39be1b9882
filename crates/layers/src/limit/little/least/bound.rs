//! Corrects the least (queue-free) latency of an upstream that no other proxy uses, as
//! `limit.proxies: 1` declares. `LeastLatency` applies the corrections. All times are in seconds.
//! PURE (no clock, IO or async).
//!
//! A request can then queue only behind this proxy's own open requests. So even at a single worker,
//!
//! ```text
//! least latency ≥ a reply's latency / the most requests that were open during it
//! ```
//!
//! unless one of those requests was a slower kind of work. If this *bound* is well above the
//! estimate, the estimate is refuted. But the bound is a poor replacement: it is too low at a
//! parallel server, and too high after a stall. So the limit drops to its minimum, and the next
//! request measures the least latency again.
//!
//! For example, the estimate is 100 ms, and a reply takes 600 ms with two requests open. The bound
//! of 300 ms refutes the estimate. If the next request takes 600 ms on its own, that becomes the
//! least latency.

use std::time::Instant;

use crate::limit::{Sample, overlap::Overlap};

/// A bound refutes the least latency if it is higher by at least this factor. Undoing a rise needs
/// the same margin.
const MARGIN: f64 = 1.3;

/// The change to the least latency that a reply calls for.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(in crate::limit::little) enum Correction {
    None,
    /// The least latency is too low, and the next request will measure it again.
    Refuted,
    /// The new measurement was slow too, so the least latency rises to this value.
    Rise(f64),
    /// An earlier rise was wrong, so the least latency falls to this value.
    Fall(f64),
}

/// The estimates against which a reply is judged.
#[derive(Clone, Copy, Debug)]
pub(in crate::limit::little) struct Expected {
    pub(in crate::limit::little) least: f64,
    /// The minimum latency that justifies a rise. Below it, waiting for a reply costs callers
    /// little.
    pub(in crate::limit::little) slow: f64,
    /// Whether the upstream seems to have one worker. A rise gains nothing there, and the estimate
    /// would only follow jitter and the size of batches.
    pub(in crate::limit::little) has_one_worker: bool,
    /// Whether requests queue, and replies suggest one worker.
    pub(in crate::limit::little) has_serial_queue: bool,
}

#[derive(Debug, Default)]
pub(super) struct Bound {
    /// When the least latency was refuted, until a request sent after that succeeds.
    refuted: Option<Instant>,
    /// The least latency before the first rise.
    before: Option<f64>,
}

impl Bound {
    /// Returns the correction that follows from a success that did the work.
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
        // Behind a standing queue, no reply is quick enough to undo a wrong rise. But at a single
        // worker, the latency divided by the batches in flight is the time of the work.
        match self.before {
            Some(before) if expected.has_serial_queue && MARGIN * measured < expected.least => {
                Correction::Fall(measured.max(before).min(expected.least))
            }
            _ => Correction::None,
        }
    }
}
