//! A model of Envoy's gradient controller, which the scoreboard compares with ferry's limit.
//!
//! Every 100 ms, the limit is multiplied by the gradient: 1.25 × minRTT / the median latency,
//! clamped to the range 0.5 to 2. The square root of the result is added as headroom. For example,
//! with a minRTT of 8 ms and a median of 20 ms, a limit of 32 becomes 16 + 4 = 20. To measure
//! minRTT, the limit is held at 3 for 50 samples, at the start and every 60 s.

use std::time::{Duration, Instant};

use ferry_layers::{
    internal::{Rule, Sample},
    limit::{LimitSettings, Outcome},
};

const UPDATE: Duration = Duration::from_millis(100);
const PROBE: Duration = Duration::from_secs(60);
const PROBE_LIMIT: f64 = 3.0;
const PROBE_SAMPLES: usize = 50;
const BUFFER: f64 = 1.25;

#[derive(Debug)]
pub(crate) struct Gradient {
    limit: f64,
    min_rtt: f64,
    probing: bool,
    rtts: Vec<f64>,
    updated: Option<Instant>,
    probed: Option<Instant>,
}

impl Default for Gradient {
    fn default() -> Self {
        Self {
            limit: PROBE_LIMIT,
            min_rtt: 0.0,
            probing: true,
            rtts: Vec::new(),
            updated: None,
            probed: None,
        }
    }
}

impl Gradient {
    fn median(&mut self) -> f64 {
        self.rtts.sort_unstable_by(f64::total_cmp);
        let median = self.rtts[self.rtts.len() / 2];
        self.rtts.clear();
        median
    }
}

impl Rule for Gradient {
    fn learn(&mut self, sample: &Sample) {
        if sample.outcome != Outcome::Success {
            return;
        }
        self.rtts.push(sample.rtt().as_secs_f64());
        if self.probing {
            if self.rtts.len() >= PROBE_SAMPLES {
                self.min_rtt = self.median();
                self.probing = false;
                self.probed = Some(sample.now);
                self.updated = Some(sample.now);
            }
            return;
        }
        let since = |then: Option<Instant>| {
            then.map_or(Duration::MAX, |then| {
                sample.now.saturating_duration_since(then)
            })
        };
        if since(self.probed) >= PROBE {
            self.probing = true;
            self.rtts.clear();
        } else if since(self.updated) >= UPDATE {
            self.updated = Some(sample.now);
            let gradient = (BUFFER * self.min_rtt / self.median()).clamp(0.5, 2.0);
            let limit = self.limit * gradient;
            self.limit = clamp(limit + limit.sqrt());
        }
    }

    fn limit(&self) -> f64 {
        match self.probing {
            true => PROBE_LIMIT,
            false => self.limit,
        }
    }
}

fn clamp(limit: f64) -> f64 {
    let bounds = LimitSettings::default();
    limit.clamp(f64::from(bounds.min), f64::from(bounds.max))
}

#[cfg(test)]
mod tests {
    use ferry_layers::internal::HeldBack;

    use super::*;

    /// A serial server behind a network path. Callers always use the limit in full. By
    /// Little's law, with L batches in flight each takes `max(way + service, L·service)`.
    struct Serial {
        way: f64,
        service: f64,
        now: Instant,
    }

    impl Serial {
        fn new(way: f64, service: f64) -> Self {
            let now = Instant::now() + Duration::from_secs(1);
            Self { way, service, now }
        }

        /// Answers batches for this many seconds.
        fn answer(&mut self, rule: &mut Gradient, seconds: f64) {
            let end = self.now + Duration::from_secs_f64(seconds);
            while self.now < end {
                let limit = rule.limit().floor();
                let rtt = (self.way + self.service).max(limit * self.service);
                self.now += Duration::from_secs_f64(rtt / limit);
                rule.learn(&Sample {
                    sent: self.now - Duration::from_secs_f64(rtt),
                    now: self.now,
                    entries: 100,
                    in_flight: limit as u32,
                    held_back: HeldBack::Batch,
                    backlog: 1_000,
                    patience: None,
                    outcome: Outcome::Success,
                });
            }
        }
    }

    #[test]
    fn envoys_rule_is_pinned_to_three_while_it_looks_for_the_least_latency() {
        let (mut gradient, mut server) = (Gradient::default(), Serial::new(0.009, 0.001));
        server.answer(&mut gradient, 0.1);
        assert_eq!(gradient.limit(), 3.0);
        server.answer(&mut gradient, 5.0);
        assert!(gradient.limit() > 10.0, "{}", gradient.limit());
        let mut pinned = false;
        for _ in 0..6_000 {
            server.answer(&mut gradient, 0.01);
            pinned |= gradient.limit() == 3.0;
        }
        assert!(pinned, "it looks again each minute");
    }

    #[test]
    fn envoys_rule_keeps_a_queue_of_its_headroom_on_a_serial_server() {
        let (mut gradient, mut server) = (Gradient::default(), Serial::new(0.0003, 0.003));
        server.answer(&mut gradient, 20.0);
        // Two batches in flight are enough for the full throughput.
        assert!(
            (4.0..=9.0).contains(&gradient.limit()),
            "{}",
            gradient.limit()
        );
    }
}
