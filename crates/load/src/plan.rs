//! The settings of a load, and their validation. The command line builds a [`LoadPlan`], and calls
//! [`LoadPlan::checked`] once. The checks do no IO, so each can be tested without a socket.

use std::{fmt, net::SocketAddr, num::NonZeroU32, time::Duration};

use serde::{Serialize, Serializer};

use super::arrivals::Rate;

/// The maximum rate of an open loop, in sessions per second.
pub(super) const MAX_RATE: u32 = 10_000_000;
/// The maximum number of callers. Each needs about 300 bytes for its stream's state.
pub(super) const MAX_CONCURRENCY: u32 = 100_000;
/// The maximum number of connections, which stays below the usual limit on open files.
pub(super) const MAX_CONNECTIONS: u32 = 900;
/// The maximum number of sessions in one call.
pub(super) const MAX_BATCH: u32 = 50_000;
/// The maximum size of a call's message, in bytes. By default, gRPC servers reject more than 4 MiB.
pub(super) const MAX_MESSAGE: u64 = 64 << 20;

/// The form of the requests, which depends on the kind of client that the load imitates.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, clap::ValueEnum)]
#[serde(rename_all = "lowercase")]
pub enum Form {
    /// One session a call, as clients up to v0.3.2 send it.
    Legacy,
    /// --batch-size sessions a call, as clients from v0.3.3 can send it.
    Batch,
    /// One key per call, with etcd's `Put`. Not available on the command line.
    #[value(skip)]
    Put,
    /// `batch_size` keys per call, with etcd's `Txn`, like a client that does its own batching. Not
    /// available on the command line.
    #[value(skip)]
    Txn,
}

/// What a caller does after its call has timed out.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum AfterTimeout {
    /// The caller continues with the next sessions.
    NextSession,
    /// The caller resends the same sessions, until they are answered or the load ends.
    SameSession,
}

/// Whether a caller sends its timeout to the server.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Deadline {
    /// The caller keeps the timeout to itself, and only resets the stream when it expires, as old
    /// clients do.
    Kept,
    /// The caller also sends the timeout as `grpc-timeout`.
    Announced,
}

/// The settings of one load.
#[derive(Clone, Debug, Serialize)]
pub struct LoadPlan {
    /// The server's address.
    pub target: SocketAddr,
    /// The form of the requests.
    pub form: Form,
    /// The number of sessions per call. Must be 1 for [`Form::Legacy`] and [`Form::Put`].
    pub batch_size: NonZeroU32,
    /// The number of TCP connections. The callers are divided evenly among them.
    pub connections: NonZeroU32,
    /// The number of callers. Each has at most one call in flight.
    pub concurrency: NonZeroU32,
    /// If set, calls are sent on a schedule (open loop). Otherwise each caller sends its next call
    /// when its previous one ends (closed loop).
    pub rate: Option<Rate>,
    /// If set, the load ends after this many sessions.
    pub count: Option<u64>,
    /// If set, no call starts after this much time.
    #[serde(rename = "duration_seconds", serialize_with = "seconds")]
    pub duration: Option<Duration>,
    /// How long a caller waits for a response.
    #[serde(rename = "timeout_ms", serialize_with = "milliseconds")]
    pub timeout: Duration,
    /// What a caller does after a timeout.
    #[serde(rename = "retry", serialize_with = "retries")]
    pub after_timeout: AfterTimeout,
    /// Whether calls carry their timeout as `grpc-timeout`.
    #[serde(rename = "grpc_timeout", serialize_with = "announced")]
    pub deadline: Deadline,
    /// The length of a session's random value, in bytes.
    pub value_bytes: usize,
    /// The prefix of every client id. The session's number follows it.
    pub client_id_prefix: String,
}

/// An invalid setting of a plan. The message names the flag, its value, the bound and the remedy.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{flag} {value}: {bound}; {remedy}")]
pub struct PlanError {
    flag: &'static str,
    value: String,
    bound: String,
    remedy: &'static str,
}

impl PlanError {
    /// Creates the error for a `value` given to `flag`. `bound` says what is allowed, and `remedy`
    /// what to do.
    pub fn new(
        flag: &'static str,
        value: impl fmt::Display,
        bound: impl Into<String>,
        remedy: &'static str,
    ) -> Self {
        Self {
            flag,
            value: value.to_string(),
            bound: bound.into(),
            remedy,
        }
    }
}

impl LoadPlan {
    /// Returns the plan if its settings are within their bounds and consistent with each other.
    ///
    /// # Errors
    /// Describes the first invalid setting, by its command-line flag.
    pub fn checked(self) -> Result<Self, PlanError> {
        if self.count.is_none() && self.duration.is_none() {
            return Err(PlanError::new(
                "--count",
                "(none)",
                "the load needs a limit",
                "give --count, --duration or both",
            ));
        }
        if self.duration.is_some_and(|duration| duration.is_zero()) {
            return Err(PlanError::new(
                "--duration",
                "0s",
                "must be longer than 0",
                "leave it out to have --count end the load",
            ));
        }
        if self.after_timeout == AfterTimeout::SameSession && self.duration.is_none() {
            return Err(PlanError::new(
                "--retry",
                "(set)",
                "an unanswered session would be retried forever",
                "add --duration",
            ));
        }
        self.check_rate()?;
        self.check_crowd()?;
        self.check_message()?;
        Ok(self)
    }

    fn check_rate(&self) -> Result<(), PlanError> {
        let Some(rate) = self.rate else {
            return Ok(());
        };
        let rate = rate.sessions_per_sec.get();
        if rate > MAX_RATE {
            return Err(PlanError::new(
                "--rate",
                rate,
                format!("must be 1 to {MAX_RATE} sessions a second"),
                "leave it out to send as fast as the server answers",
            ));
        }
        if self.after_timeout == AfterTimeout::SameSession {
            return Err(PlanError::new(
                "--rate",
                rate,
                "sends each session once, while --retry would send some again",
                "leave --retry or --rate out",
            ));
        }
        Ok(())
    }

    fn check_crowd(&self) -> Result<(), PlanError> {
        let (callers, lines) = (self.concurrency.get(), self.connections.get());
        if callers > MAX_CONCURRENCY {
            return Err(PlanError::new(
                "--concurrency",
                callers,
                format!("must be 1 to {MAX_CONCURRENCY}"),
                "run a second bench for more",
            ));
        }
        if lines > MAX_CONNECTIONS {
            return Err(PlanError::new(
                "--connections",
                lines,
                format!("must be 1 to {MAX_CONNECTIONS}"),
                "one connection carries many calls at once",
            ));
        }
        if lines > callers {
            return Err(PlanError::new(
                "--connections",
                lines,
                format!("must be at most --concurrency {callers}"),
                "a connection without a caller would stay idle",
            ));
        }
        Ok(())
    }

    fn check_message(&self) -> Result<(), PlanError> {
        let batch = self.batch_size.get();
        if matches!(self.form, Form::Legacy | Form::Put) && batch != 1 {
            return Err(PlanError::new(
                "--batch-size",
                batch,
                "the legacy form carries 1 session a call",
                "add --form batch",
            ));
        }
        if batch > MAX_BATCH {
            return Err(PlanError::new(
                "--batch-size",
                batch,
                format!("must be 1 to {MAX_BATCH}"),
                "raise --concurrency for more sessions in flight",
            ));
        }
        let prefix = &self.client_id_prefix;
        if prefix.len() > 200 || prefix.chars().any(char::is_control) {
            return Err(PlanError::new(
                "--client-id-prefix",
                format!("{prefix:.40?}"),
                "must be at most 200 bytes without control characters",
                "leave it out for a prefix that is new each time",
            ));
        }
        let message = (self.value_bytes as u64)
            .saturating_add(prefix.len() as u64 + 40)
            .saturating_mul(u64::from(batch));
        if message > MAX_MESSAGE {
            return Err(PlanError::new(
                "--value-bytes",
                self.value_bytes,
                format!("one call would be {message} bytes: must be at most {MAX_MESSAGE}"),
                "lower it or --batch-size",
            ));
        }
        Ok(())
    }

    /// Returns the number of callers for each connection. For example, 11 callers on 4 connections
    /// give 3, 3, 3 and 2.
    pub fn callers_of_each_connection(&self) -> impl Iterator<Item = u32> + use<> {
        let (callers, lines) = (self.concurrency.get(), self.connections.get());
        (0..lines).map(move |line| callers / lines + u32::from(line < callers % lines))
    }
}

fn seconds<S: Serializer>(duration: &Option<Duration>, to: S) -> Result<S::Ok, S::Error> {
    duration
        .map(|duration| duration.as_secs_f64())
        .serialize(to)
}

fn milliseconds<S: Serializer>(duration: &Duration, to: S) -> Result<S::Ok, S::Error> {
    to.serialize_u64(u64::try_from(duration.as_millis()).unwrap_or(u64::MAX))
}

fn retries<S: Serializer>(after: &AfterTimeout, to: S) -> Result<S::Ok, S::Error> {
    to.serialize_bool(*after == AfterTimeout::SameSession)
}

fn announced<S: Serializer>(deadline: &Deadline, to: S) -> Result<S::Ok, S::Error> {
    to.serialize_bool(*deadline == Deadline::Announced)
}

#[cfg(test)]
pub(super) mod tests {
    use super::*;
    use crate::arrivals::Arrivals;

    /// Returns a small valid plan, for tests to modify.
    pub(crate) fn plan(target: SocketAddr) -> LoadPlan {
        LoadPlan {
            target,
            form: Form::Legacy,
            batch_size: NonZeroU32::MIN,
            connections: NonZeroU32::MIN,
            concurrency: NonZeroU32::new(4).unwrap(),
            rate: None,
            count: Some(100),
            duration: None,
            timeout: Duration::from_secs(30),
            after_timeout: AfterTimeout::NextSession,
            deadline: Deadline::Kept,
            value_bytes: 64,
            client_id_prefix: "t-".into(),
        }
    }

    fn anywhere() -> LoadPlan {
        plan(SocketAddr::from(([127, 0, 0, 1], 1)))
    }

    fn refusal(bend: impl FnOnce(&mut LoadPlan)) -> String {
        let mut plan = anywhere();
        bend(&mut plan);
        plan.checked().unwrap_err().to_string()
    }

    #[test]
    fn a_refusal_names_the_value_the_bound_and_the_remedy() {
        assert_eq!(
            refusal(|plan| plan.batch_size = NonZeroU32::new(100).unwrap()),
            "--batch-size 100: the legacy form carries 1 session a call; add --form batch"
        );
        assert_eq!(
            refusal(|plan| plan.connections = NonZeroU32::new(5).unwrap()),
            "--connections 5: must be at most --concurrency 4; \
             a connection without a caller would stay idle"
        );
    }

    #[test]
    fn a_load_without_an_end_is_refused() {
        assert!(refusal(|plan| plan.count = None).contains("give --count, --duration or both"));
        assert!(
            refusal(|plan| plan.duration = Some(Duration::ZERO)).starts_with("--duration 0s: ")
        );
    }

    #[test]
    fn a_rate_that_makes_no_sense_is_refused() {
        let rate = |sessions| Rate {
            sessions_per_sec: NonZeroU32::new(sessions).unwrap(),
            arrivals: Arrivals::Poisson,
        };
        let told = refusal(|plan| plan.rate = Some(rate(MAX_RATE + 1)));
        assert!(told.starts_with("--rate 10000001: must be 1 to 10000000"));
        let told = refusal(|plan| {
            plan.rate = Some(rate(5));
            plan.after_timeout = AfterTimeout::SameSession;
            plan.duration = Some(Duration::from_secs(1));
        });
        assert!(told.contains("leave --retry or --rate out"), "{told}");
    }

    #[test]
    fn a_message_that_no_server_would_take_is_refused() {
        let told = refusal(|plan| {
            plan.form = Form::Batch;
            plan.batch_size = NonZeroU32::new(MAX_BATCH).unwrap();
            plan.value_bytes = 1 << 20;
        });
        assert!(told.contains("lower it or --batch-size"), "{told}");
        let told = refusal(|plan| plan.value_bytes = usize::MAX);
        assert!(told.contains("lower it or --batch-size"), "{told}");
        assert!(refusal(|plan| plan.client_id_prefix = "a\nb".into()).contains("control"));
    }

    #[test]
    fn callers_are_dealt_to_the_connections_evenly_and_completely() {
        let mut plan = anywhere();
        plan.concurrency = NonZeroU32::new(11).unwrap();
        plan.connections = NonZeroU32::new(4).unwrap();
        let dealt: Vec<_> = plan.callers_of_each_connection().collect();
        assert_eq!(dealt, [3, 3, 3, 2]);
    }

    #[test]
    fn the_plan_serializes_with_its_units_in_the_names() {
        let mut plan = anywhere();
        plan.after_timeout = AfterTimeout::SameSession;
        let json = serde_json::to_value(&plan).unwrap();
        assert_eq!(json["timeout_ms"], 30_000);
        assert_eq!(json["retry"], true);
        assert_eq!(json["grpc_timeout"], false);
        assert_eq!(json["form"], "legacy");
        assert!(json["rate"].is_null());
        assert!(json["duration_seconds"].is_null());
    }
}
