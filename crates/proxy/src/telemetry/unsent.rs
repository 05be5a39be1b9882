//! Reports the calls that failed behind the limit, and the likely cause, for the log and `/plan`.
//! These calls were shed, expired or cancelled in the queue, or were sent too late to be answered
//! in time.
//!
//! Calls are counted by the queue's *kind*: a method's batched calls are one kind, and its
//! `limited` calls another. The stack polls [`UnsentCalls`], which takes the new counts from the
//! queue.

use std::{
    collections::BTreeMap,
    fmt,
    mem::{Discriminant, discriminant},
    sync::Arc,
    time::{Duration, Instant},
};

use ferry_layers::{
    internal::{Diagnosis, LimitViewExt as _, Queue, Unsent},
    limit::LimitView,
};
use serde::Serialize;

use super::{
    Requests, UNBATCHED_SUFFIX,
    cause::{Depth, IncidentCause},
};

/// Minimum time between two warnings about one kind of call.
const WARN_EVERY: Duration = Duration::from_secs(10);
/// How long a warning is delayed after its first failed call, so that an outage can be recognized
/// as the cause.
const GATHER_FOR: Duration = Duration::from_millis(500);
/// How long a warning is current. The margin lets the next warning about unsent calls come first.
const WARNING_LASTS: Duration = WARN_EVERY.saturating_add(GATHER_FOR.saturating_mul(2));
/// The fewest cancellations within [`WARN_EVERY`] that cause a warning without other failures.
/// Callers also leave for reasons of their own.
const MIN_CANCELLED: u64 = 5;

/// How long a cause still applies after it was last seen. Calls that waited through a stall still
/// fail just after it ends.
const CAUSE_LASTS: Duration = Duration::from_secs(3);

/// The counts and causes of all methods' unsent calls. It outlives reloads.
#[derive(Debug, Default)]
pub struct UnsentCalls {
    by_kind: BTreeMap<String, Record>,
    requests: Arc<Requests>,
    /// The current cause for each method whose calls are failing, by path. `diagnose` derives it, and
    /// the log, `/plan` and the live page read it.
    causes: BTreeMap<String, IncidentCause>,
    /// For each method's path, when the log last reported a cause, and which cause.
    named: BTreeMap<String, (Instant, Discriminant<IncidentCause>)>,
}

/// The reason why a method's calls are failing now.
#[derive(Clone, Debug)]
pub struct Incident {
    /// The method's path.
    pub path: String,
    /// The method's name, the cause and the advice, as one line.
    pub line: String,
    /// Whether no setting of the window or the limit can help.
    pub is_beyond_tuning: bool,
}

/// The numbers of calls that failed behind the limit.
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

/// The history of one kind of call.
#[derive(Debug)]
struct Record {
    total: Lost,
    /// When calls were last added. `diagnosis` is the limit's state at that time.
    latest: Instant,
    diagnosis: Diagnosis,
    cause: IncidentCause,
    /// When `cause` was last seen.
    cause_seen: Instant,
    /// The calls for the next warning, and when the first of them was added.
    pending: Option<(Lost, Instant)>,
    /// The time and the cause of the last warning.
    warned: Option<(Instant, IncidentCause)>,
}

/// A report of one method's unsent calls, with the limit's state when the latest of them were
/// collected.
#[derive(Clone, Debug, Serialize)]
pub struct UnsentReport {
    method: String,
    /// Whether the report is about the method's `limited` calls, which have a limit of their own.
    limited: bool,
    shed: u64,
    expired: u64,
    cancelled: u64,
    /// Calls that were sent too late. Unlike the unsent calls, they may have been applied.
    sent_late: u64,
    seconds_ago: u64,
    limit: u32,
    in_flight: u32,
    least_latency_seconds: Option<f64>,
    present_latency_seconds: Option<f64>,
    cause: String,
    advice: String,
}

impl UnsentCalls {
    /// How often to call [`collect`](Self::collect) and [`warnings`](Self::warnings).
    pub const POLL_EVERY: Duration = GATHER_FOR;

    /// Returns the history to which the pipeline and the routes report their upstream requests.
    #[must_use]
    pub const fn requests(&self) -> &Arc<Requests> {
        &self.requests
    }

    /// Takes the new counts from the `queue` in front of `limit`.
    pub fn collect(&mut self, now: Instant, queue: &Queue, limit: &LimitView) {
        for kind in queue.take_unsent() {
            let is_limited = kind.name.ends_with(UNBATCHED_SUFFIX);
            let diagnosis = limit.diagnose(kind.number, kind.class, is_limited);
            let calls = Lost {
                unsent: kind.calls,
                late: kind.late(),
            };
            let cause = IncidentCause::Limit {
                bottleneck: diagnosis.bottleneck,
                may_declare_alone: limit.may_declare_alone(),
            };
            self.requests.of(path_of(&kind.name)).on_lost(now);
            self.add(now, kind.name, calls, diagnosis, cause);
        }
        for kind in queue.waiting_kinds() {
            self.requests.of(path_of(&kind)).on_waiting();
        }
        self.diagnose(now);
    }

    /// Derives the current cause for each method.
    fn diagnose(&mut self, now: Instant) {
        // What the requests show replaces the limit as the cause, since the limit only reacts to it.
        self.causes = self.requests.causes(now);
        for (kind, record) in &mut self.by_kind {
            if let Some(cause) = self.causes.get(path_of(kind))
                && now < record.latest + WARN_EVERY
            {
                record.on_cause(now, *cause);
            }
        }
        for (kind, record) in &self.by_kind {
            if let Some((at, cause @ IncidentCause::Limit { .. })) = record.warned
                && now < at + WARNING_LASTS
                && now < record.latest + CAUSE_LASTS
            {
                self.causes.entry(path_of(kind).to_owned()).or_insert(cause);
            }
        }
    }

    fn add(
        &mut self,
        now: Instant,
        kind: String,
        calls: Lost,
        diagnosis: Diagnosis,
        cause: IncidentCause,
    ) {
        let record = self.by_kind.entry(kind).or_insert(Record {
            total: Lost::default(),
            cause,
            cause_seen: now,
            latest: now,
            diagnosis,
            pending: None,
            warned: None,
        });
        record.total.add(calls);
        record.on_cause(now, cause);
        record.latest = now;
        record.diagnosis = diagnosis;
        let (pending, _) = record.pending.get_or_insert((Lost::default(), now));
        pending.add(calls);
    }

    /// Returns the warnings that are due. Each counts the calls since the previous warning for its
    /// kind.
    pub fn warnings(&mut self, now: Instant) -> Vec<UnsentReport> {
        let mut warnings = Vec::new();
        for (kind, record) in &mut self.by_kind {
            if let Some(calls) = record.take_due(now) {
                warnings.push(record.report(now, kind, calls, &self.requests));
                let named = (now, discriminant(&record.cause));
                self.named.insert(path_of(kind).to_owned(), named);
            }
        }
        warnings
    }

    /// Returns a warning for each method whose requests showed a cause at the last
    /// [`collect`](Self::collect), unless the log has reported that cause recently.
    pub fn new_causes(&mut self, now: Instant) -> Vec<String> {
        let mut lines = Vec::new();
        for (path, cause) in &self.causes {
            let is_named = self.named.get(path).is_some_and(|(at, named)| {
                *named == discriminant(cause) && now < *at + WARNING_LASTS
            });
            // `warnings` reports the limit, together with its numbers.
            if !is_named && !matches!(cause, IncidentCause::Limit { .. }) {
                lines.push(self.requests.line(path, *cause));
                self.named.insert(path.clone(), (now, discriminant(cause)));
            }
        }
        lines
    }

    /// Returns the methods whose calls were failing at the last [`collect`](Self::collect), each with
    /// the cause that the log reports.
    #[must_use]
    pub fn incidents(&self, _now: Instant) -> Vec<Incident> {
        let incident = |(path, cause): (&String, &IncidentCause)| Incident {
            line: self.requests.line(path, *cause),
            is_beyond_tuning: cause.depth() > Depth::Limit,
            path: path.clone(),
        };
        self.causes.iter().map(incident).collect()
    }

    /// Returns a report for each kind of call, with its totals since ferry started.
    #[must_use]
    pub fn totals(&self, now: Instant) -> Vec<UnsentReport> {
        let records = self.by_kind.iter();
        records
            .map(|(kind, record)| record.report(now, kind, record.total, &self.requests))
            .collect()
    }
}

impl Record {
    /// Records `cause`, unless a deeper cause was seen within [`CAUSE_LASTS`].
    fn on_cause(&mut self, now: Instant, cause: IncidentCause) {
        let is_aftermath =
            self.cause.depth() > cause.depth() && now < self.cause_seen + CAUSE_LASTS;
        if !is_aftermath {
            self.cause = cause;
            self.cause_seen = now;
        }
    }

    /// Takes the pending calls if a warning about them is due.
    fn take_due(&mut self, now: Instant) -> Option<Lost> {
        let (calls, since) = self.pending?;
        let unsent = calls.unsent;
        if unsent.shed + unsent.expired + calls.late == 0 && unsent.cancelled < MIN_CANCELLED {
            if now >= since + WARN_EVERY {
                self.pending = None;
            }
            return None;
        }
        if now < since + GATHER_FOR || self.warned.is_some_and(|(at, _)| now < at + WARN_EVERY) {
            return None;
        }
        self.pending = None;
        self.warned = Some((now, self.cause));
        Some(calls)
    }

    fn report(&self, now: Instant, kind: &str, calls: Lost, requests: &Requests) -> UnsentReport {
        let path = path_of(kind);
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
            cause: self.cause.to_string(),
            advice: requests.advice(path, self.cause),
        }
    }
}

/// Returns the path of the method that a `kind` of call belongs to.
fn path_of(kind: &str) -> &str {
    kind.trim_end_matches(UNBATCHED_SUFFIX)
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
        write!(f, "{method}: {}", self.cause)?;
        if shed + expired + cancelled > 0 {
            write!(
                f,
                "; {calls} failed unsent behind ferry's limit: {shed} shed, {expired} expired, \
                 {cancelled} cancelled"
            )?;
        }
        if *sent_late > 0 {
            write!(
                f,
                "; {sent_late} {calls} were sent too late and may have been applied"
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
    use ferry_layers::internal::{Bottleneck, Latencies};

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

    const ESTIMATE: IncidentCause = IncidentCause::Limit {
        bottleneck: LOW.bottleneck,
        may_declare_alone: true,
    };

    /// Returns the warnings from two minutes of polls. During the first minute, `calls` are added
    /// at every `nth` poll.
    fn warnings(calls: Unsent, nth: u32) -> Vec<UnsentReport> {
        let mut unsent = UnsentCalls::default();
        let began = ferry_layers::internal::now();
        let mut warnings = Vec::new();
        for poll in 0..240 {
            let now = began + poll * UnsentCalls::POLL_EVERY;
            if poll < 120 && poll % nth == 0 {
                let calls = Lost {
                    unsent: calls,
                    late: 0,
                };
                unsent.add(now, "/s.S/M".into(), calls, LOW, ESTIMATE);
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
        let (mut unsent, now) = (UnsentCalls::default(), ferry_layers::internal::now());
        let calls = Lost {
            late: 7,
            ..Lost::default()
        };
        unsent.add(now, "/s.S/M".into(), calls, LOW, ESTIMATE);
        let text = unsent.warnings(now + GATHER_FOR)[0].to_string();
        assert!(
            text.contains("; 7 calls were sent too late") && !text.contains("0 shed"),
            "{text}"
        );
    }

    #[test]
    fn an_incident_has_the_cause_of_its_warning_and_ends() {
        let (mut unsent, now) = (UnsentCalls::default(), ferry_layers::internal::now());
        let calls = Lost {
            late: 7,
            ..Lost::default()
        };
        unsent.add(now, "/s.S/M".into(), calls, LOW, ESTIMATE);
        let warning = unsent.warnings(now + GATHER_FOR)[0].to_string();
        let start = format!("s.S/M: {ESTIMATE}");
        assert!(warning.starts_with(&start), "{warning}");
        unsent.diagnose(now + GATHER_FOR);
        assert!(
            unsent.incidents(now + GATHER_FOR)[0]
                .line
                .starts_with(&start)
        );
        unsent.diagnose(now + 2 * WARN_EVERY);
        assert!(unsent.incidents(now + 2 * WARN_EVERY).is_empty());
    }

    #[test]
    fn calls_that_fail_just_after_a_silence_keep_that_cause() {
        let (mut unsent, now) = (UnsentCalls::default(), ferry_layers::internal::now());
        let calls = Lost {
            late: 1,
            ..Lost::default()
        };
        unsent.add(
            now,
            "/s.S/M".into(),
            calls,
            LOW,
            IncidentCause::Silence(WARN_EVERY),
        );
        for (later, words) in [(GATHER_FOR, "answered nothing"), (WARN_EVERY, "limit.min")] {
            unsent.add(now + later, "/s.S/M".into(), calls, LOW, ESTIMATE);
            let text = unsent.totals(now + later)[0].to_string();
            assert!(text.contains(words), "{text}");
        }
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
