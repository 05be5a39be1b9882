//! What the log and `/plan` say about calls that failed behind the limit: unsent, or sent too late.

use std::{
    collections::BTreeMap,
    fmt,
    time::{Duration, Instant},
};

use ferry_layers::{
    batch::{Queue, Unsent},
    limit::{Bottleneck, Diagnosis, LimitView},
};
use serde::Serialize;

use super::UNBATCHED_SUFFIX;

/// Minimum time between two warnings about one kind of call.
const WARN_EVERY: Duration = Duration::from_secs(10);
/// A warning waits this long after its first call, so that an outage has shown as one.
const GATHER_FOR: Duration = Duration::from_millis(500);
/// Fewer cancellations within [`WARN_EVERY`] cause no warning: callers also leave for their own reasons.
const MIN_CANCELLED: u64 = 5;

/// The unsent calls of all methods. It outlives reloads.
#[derive(Debug, Default)]
pub struct UnsentCalls {
    by_kind: BTreeMap<String, Record>,
}

/// The calls that the limit has cost.
#[derive(Clone, Copy, Debug, Default)]
struct Lost {
    unsent: Unsent,
    late: u64,
}

impl Lost {
    fn add(&mut self, more: Self) {
        self.unsent += more.unsent;
        self.late += more.late;
    }
}

#[derive(Debug)]
struct Record {
    total: Lost,
    /// When calls were last added, and the limit at that time.
    latest: Instant,
    diagnosis: Diagnosis,
    advice: &'static str,
    /// The calls for the next warning, and when the first of them was added.
    pending: Option<(Lost, Instant)>,
    warned: Option<Instant>,
}

/// Unsent calls of one method, and its limit when the last of them ended.
#[derive(Clone, Debug, Serialize)]
pub struct UnsentReport {
    method: String,
    /// Whether these are its calls under `limited`, which have a limit of their own.
    limited: bool,
    shed: u64,
    expired: u64,
    cancelled: u64,
    /// Calls that were sent too late. Unlike the others, they may have been applied.
    sent_late: u64,
    seconds_ago: u64,
    limit: u32,
    in_flight: u32,
    least_latency_seconds: Option<f64>,
    present_latency_seconds: Option<f64>,
    advice: &'static str,
}

impl UnsentCalls {
    /// How often to [`collect`](Self::collect) and to ask for [`warnings`](Self::warnings).
    pub const POLL_EVERY: Duration = GATHER_FOR;

    /// Takes the new counts from the `queue` in front of `limit`.
    pub fn collect(&mut self, now: Instant, queue: &Queue, limit: &LimitView) {
        for kind in queue.take_unsent() {
            let is_limited = kind.name.ends_with(UNBATCHED_SUFFIX);
            let diagnosis = limit.diagnose(kind.number, kind.class, is_limited);
            let calls = Lost {
                unsent: kind.calls,
                late: kind.late(),
            };
            let advice = advice(diagnosis.bottleneck, limit.may_declare_alone());
            self.add(now, kind.name, calls, diagnosis, advice);
        }
    }

    fn add(
        &mut self,
        now: Instant,
        kind: String,
        calls: Lost,
        diagnosis: Diagnosis,
        advice: &'static str,
    ) {
        let record = self.by_kind.entry(kind).or_insert(Record {
            total: Lost::default(),
            advice,
            latest: now,
            diagnosis,
            pending: None,
            warned: None,
        });
        record.total.add(calls);
        record.advice = advice;
        record.latest = now;
        record.diagnosis = diagnosis;
        let (pending, _) = record.pending.get_or_insert((Lost::default(), now));
        pending.add(calls);
    }

    /// The warnings that are due, each with the calls since the one before.
    pub fn warnings(&mut self, now: Instant) -> Vec<UnsentReport> {
        let mut warnings = Vec::new();
        for (kind, record) in &mut self.by_kind {
            if let Some(calls) = record.take_due(now) {
                warnings.push(record.report(now, kind, calls));
            }
        }
        warnings
    }

    /// The calls since the start.
    #[must_use]
    pub fn totals(&self, now: Instant) -> Vec<UnsentReport> {
        let records = self.by_kind.iter();
        records
            .map(|(kind, record)| record.report(now, kind, record.total))
            .collect()
    }
}

impl Record {
    fn take_due(&mut self, now: Instant) -> Option<Lost> {
        let (calls, since) = self.pending?;
        let unsent = calls.unsent;
        if unsent.shed + unsent.expired + calls.late == 0 && unsent.cancelled < MIN_CANCELLED {
            if now >= since + WARN_EVERY {
                self.pending = None;
            }
            return None;
        }
        if now < since + GATHER_FOR || self.warned.is_some_and(|at| now < at + WARN_EVERY) {
            return None;
        }
        self.pending = None;
        self.warned = Some(now);
        Some(calls)
    }

    fn report(&self, now: Instant, kind: &str, calls: Lost) -> UnsentReport {
        let path = kind.trim_end_matches(UNBATCHED_SUFFIX);
        let latencies = self.diagnosis.latencies;
        UnsentReport {
            method: path.trim_start_matches('/').to_owned(),
            limited: path != kind,
            shed: calls.unsent.shed,
            expired: calls.unsent.expired,
            cancelled: calls.unsent.cancelled,
            sent_late: calls.late,
            seconds_ago: now.saturating_duration_since(self.latest).as_secs(),
            limit: self.diagnosis.limit,
            in_flight: self.diagnosis.in_flight,
            least_latency_seconds: latencies.map(|known| known.least.as_secs_f64()),
            present_latency_seconds: latencies.map(|known| known.present.as_secs_f64()),
            advice: self.advice,
        }
    }
}

const fn advice(bottleneck: Bottleneck, may_declare_alone: bool) -> &'static str {
    match bottleneck {
        Bottleneck::Refusals => {
            "The upstream refuses requests with RESOURCE_EXHAUSTED, so check its load and its quotas"
        }
        Bottleneck::Stall => {
            "No request has succeeded lately, so check whether the upstream is down, hung or \
             slower than the deadlines"
        }
        Bottleneck::Fixed => {
            "The policy fixes the limit. Raise upstream.limit.min and max together, but only if the \
             server has idle workers: at a serial server, that removes the protection"
        }
        Bottleneck::Max => {
            "The requests in flight have reached upstream.limit.max. Raise it only if the server \
             has idle workers"
        }
        Bottleneck::Estimate if may_declare_alone => {
            "If the server has idle workers, the limit is too low: set upstream.limit.proxies to 1 if no \
             other proxy or heavy client calls it, or else raise upstream.limit.min, which at a serial \
             server removes all protection. Without idle workers, the server is overloaded"
        }
        Bottleneck::Estimate => {
            "If the server has idle workers, the limit is too low: raise upstream.limit.min. \
             Otherwise the server is overloaded. At a serial server, that setting removes all protection"
        }
    }
}

impl fmt::Display for UnsentReport {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self {
            method,
            shed,
            expired,
            cancelled,
            sent_late,
            seconds_ago,
            limit,
            in_flight,
            ..
        } = self;
        let calls = if self.limited {
            "limited calls"
        } else {
            "calls"
        };
        write!(
            f,
            "{method}: {calls} failed unsent behind ferry's limit: {shed} shed, {expired} expired, \
             {cancelled} cancelled"
        )?;
        if *sent_late > 0 {
            write!(
                f,
                "; {sent_late} more were sent too late and may have been applied"
            )?;
        }
        write!(
            f,
            ", the last {seconds_ago} s ago. Limit {limit}, {in_flight} in flight, "
        )?;
        match self.least_latency_seconds.zip(self.present_latency_seconds) {
            Some((least, present)) => write!(
                f,
                "least latency {:.1} ms, present latency {:.1} ms",
                least * 1e3,
                present * 1e3
            )?,
            None => f.write_str("latency unknown")?,
        }
        write!(f, ". {}", self.advice)
    }
}

#[cfg(test)]
mod tests {
    use ferry_layers::limit::Latencies;

    use super::*;

    const LOW: Diagnosis = Diagnosis {
        limit: 1,
        in_flight: 1,
        latencies: Some(Latencies {
            least: Duration::from_millis(1),
            present: Duration::from_millis(500),
        }),
        bottleneck: Bottleneck::Estimate,
    };

    /// The warnings of two minutes, in the first of which `calls` end at each `nth` poll.
    fn warnings(calls: Unsent, nth: u32) -> Vec<UnsentReport> {
        let mut unsent = UnsentCalls::default();
        let began = ferry_layers::clock::now();
        let mut warnings = Vec::new();
        for poll in 0..240 {
            let now = began + poll * UnsentCalls::POLL_EVERY;
            if poll < 120 && poll % nth == 0 {
                let calls = Lost {
                    unsent: calls,
                    late: 0,
                };
                unsent.add(
                    now,
                    "/s.S/M".into(),
                    calls,
                    LOW,
                    advice(LOW.bottleneck, true),
                );
            }
            warnings.extend(unsent.warnings(now));
        }
        warnings
    }

    #[test]
    fn few_warnings_count_every_call() {
        let warnings = warnings(
            Unsent {
                shed: 3,
                ..Unsent::default()
            },
            1,
        );
        assert_eq!(warnings.len(), 7);
        assert_eq!(warnings.iter().map(|report| report.shed).sum::<u64>(), 360);
        let text = warnings[0].to_string();
        for words in [
            "6 shed",
            "Limit 1,",
            "least latency 1.0 ms, present latency 500.0 ms",
            "idle workers",
            "limit.min",
            "serial server",
        ] {
            assert!(text.contains(words), "{words}: {text}");
        }
    }

    #[test]
    fn late_calls_warn_apart_from_unsent_ones() {
        let (mut unsent, now) = (UnsentCalls::default(), ferry_layers::clock::now());
        let calls = Lost {
            late: 7,
            ..Lost::default()
        };
        unsent.add(now, "/s.S/M".into(), calls, LOW, "");
        let text = unsent.warnings(now + GATHER_FOR)[0].to_string();
        assert!(
            text.contains("0 expired, 0 cancelled; 7 more were sent too late"),
            "{text}"
        );
    }

    #[test]
    fn proxies_is_the_first_remedy_where_it_can_help() {
        let text = advice(Bottleneck::Estimate, true);
        assert!(text.find("limit.proxies").unwrap() < text.find("limit.min").unwrap());
        assert!(!advice(Bottleneck::Estimate, false).contains("limit.proxies"));
    }

    #[test]
    fn only_frequent_cancellations_warn() {
        let one = Unsent {
            cancelled: 1,
            ..Unsent::default()
        };
        assert!(warnings(one, 10).is_empty());
        assert!(!warnings(one, 1).is_empty());
    }
}
