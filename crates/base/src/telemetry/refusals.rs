//! Clients and calls that a guard refused, and clients that could not be accepted at all. They
//! are counted by reason, and logged so that an operator can act, but never one by one.

use std::{fmt::Display, sync::Mutex, time::Duration};

use ferry_layers::lock::lock;
use prometheus::{IntCounter, IntCounterVec, Registry};
use tokio::time::Instant;

use super::{log_limit::LogLimit, names, options::opts};

/// The time between two log lines about the same reason, however many refusals there are.
const LOG_EVERY: Duration = Duration::from_secs(10);

/// Names every reason once: its label, and the key of the policy that sets its bound, if there is
/// one.
macro_rules! refusals {
    ($($(#[$doc:meta])+ $refusal:ident, $name:literal, $key:expr;)+) => {
        /// Which guard refused, and what.
        #[derive(Clone, Copy, Debug, PartialEq, Eq)]
        pub enum Refusal {
            $($(#[$doc])+ $refusal,)+
        }

        impl Refusal {
            /// All reasons.
            pub const ALL: [Self; 12] = [$(Self::$refusal),+];

            /// The value of its `reason` label.
            #[must_use]
            pub const fn name(self) -> &'static str {
                match self { $(Self::$refusal => $name,)+ }
            }

            /// The key of the policy that sets this bound, if there is one.
            #[must_use]
            pub const fn key(self) -> Option<&'static str> {
                match self { $(Self::$refusal => $key,)+ }
            }
        }
    };
}

refusals! {
    /// One connection too many.
    Connections, "connections", Some("guards.max_connections, or the limit of open files or of memory");
    /// TLS or HTTP/2 did not come about in time, or the client does not speak HTTP/2 at all.
    Handshake, "handshake", Some("guards.handshake_timeout");
    /// More streams than the listener takes and than this client's share.
    Streams, "streams", Some("guards.max_streams_total");
    /// A call with too many headers.
    Headers, "headers", Some("guards.max_headers");
    /// A frame or header block that did not arrive completely in time.
    FrameTimeout, "frame_timeout", Some("guards.frame_timeout");
    /// A message that did not arrive completely in time.
    MessageTimeout, "message_timeout", Some("guards.message_timeout");
    /// More bytes of incomplete messages than this client's share.
    UnfinishedBytes, "unfinished_bytes", Some("guards.max_unfinished_bytes");
    /// Too many frames that carry nothing.
    ControlFrames, "control_frames", Some("guards.max_control_frames");
    /// Too many calls that were reset as soon as they were made.
    Resets, "resets", Some("guards.max_resets");
    /// Something that the HTTP/2 implementation itself does not tolerate.
    Http2, "http2", None;
    /// No call for a long time, none while other clients wanted to connect, or far fewer calls
    /// than the connection keeps room for.
    Idle, "idle", Some("guards.idle_timeout");
    /// A failed TLS handshake.
    Tls, "tls", None;
}

/// The counters of refusals.
#[derive(Debug)]
pub struct Refusals {
    counters: [IntCounter; Refusal::ALL.len()],
    log_limits: Mutex<[LogLimit; Refusal::ALL.len()]>,
    accept_errors: IntCounter,
    accept_errors_log_limit: Mutex<LogLimit>,
}

impl Default for Refusals {
    /// Counters whose registry nobody has.
    fn default() -> Self {
        let refusals = Self::register(&Registry::new());
        refusals.expect("a new registry does not have them yet")
    }
}

impl Refusals {
    /// Counters in `registry`.
    ///
    /// # Errors
    /// If it already has them.
    pub fn register(registry: &Registry) -> prometheus::Result<Self> {
        let refused = IntCounterVec::new(opts(names::GUARD_REFUSALS), &["reason"])?;
        let accept_errors = IntCounter::with_opts(opts(names::ACCEPT_ERRORS))?;
        registry.register(Box::new(refused.clone()))?;
        registry.register(Box::new(accept_errors.clone()))?;
        Ok(Self::new(&refused, accept_errors))
    }

    /// Counts refusals in `refused`, by their label, and failed accepts in `accept_errors`.
    #[must_use]
    pub fn new(refused: &IntCounterVec, accept_errors: IntCounter) -> Self {
        let counter = |refusal: Refusal| refused.with_label_values(&[refusal.name()]);
        Self {
            counters: Refusal::ALL.map(counter),
            log_limits: Mutex::default(),
            accept_errors,
            accept_errors_log_limit: Mutex::default(),
        }
    }

    /// Counts a refusal of `peer`.
    pub fn record(&self, refusal: Refusal, peer: &str) {
        let to_log = self.count_one(refusal);
        // An idle connection is nothing that an operator could act on.
        let to_log = to_log.filter(|_| refusal != Refusal::Idle);
        if let (Some(refused), Some(key)) = (to_log, refusal.key()) {
            tracing::warn!(
                reason = refusal.name(),
                refused,
                last = peer,
                "a guard refused calls or connections of clients; if they are legitimate, raise \
                 {key}"
            );
        }
    }

    /// Counts a connection of `peer` that failed in TLS or broke HTTP/2's own rules.
    ///
    /// There are many ways to do so, so the `error` is logged.
    pub fn record_error(&self, refusal: Refusal, peer: &str, error: &impl Display) {
        let what = match refusal {
            Refusal::Tls => "TLS handshakes with clients failed",
            Refusal::Handshake => "clients spoke another protocol",
            _ => {
                "clients violated the HTTP/2 protocol or its limits; if legitimate clients send \
                 long headers, raise guards.max_header_bytes"
            }
        };
        if let Some(refused) = self.count_one(refusal) {
            tracing::warn!(reason = refusal.name(), refused, last = peer, %error, "{what}");
        }
    }

    /// Counts a refusal, and returns how many to log now, if it is time for a log line.
    fn count_one(&self, refusal: Refusal) -> Option<u64> {
        self.counters[refusal as usize].inc();
        lock(&self.log_limits)[refusal as usize].count(1, Instant::now(), LOG_EVERY)
    }

    /// How many were refused for this reason.
    #[must_use]
    pub fn count(&self, refusal: Refusal) -> u64 {
        self.counters[refusal as usize].get()
    }

    /// Counts a connection that could not be accepted at `place`, and logs `why`.
    pub fn record_accept_error(&self, place: &dyn Display, why: &dyn Display) {
        self.accept_errors.inc();
        let to_log = lock(&self.accept_errors_log_limit).count(1, Instant::now(), LOG_EVERY);
        if let Some(connections) = to_log {
            tracing::warn!(
                %place,
                connections,
                last = %why,
                "connections could not be accepted; if the error says that too many files are \
                 open, raise the process's limit (ulimit -n, LimitNOFILE)"
            );
        }
    }

    /// How many connections could not be accepted.
    #[must_use]
    pub fn accept_errors(&self) -> u64 {
        self.accept_errors.get()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_reason_has_its_own_counter() {
        let refusals = Refusals::default();
        for (place, refusal) in Refusal::ALL.into_iter().enumerate() {
            assert_eq!(refusal as usize, place);
            refusals.record(refusal, "test");
            assert_eq!(refusals.count(refusal), 1, "{}", refusal.name());
        }
    }

    #[tokio::test]
    async fn each_connection_that_could_not_be_accepted_is_counted() {
        let refusals = Refusals::default();
        for connections in 1..=3 {
            refusals.record_accept_error(&"here", &"too many open files");
            assert_eq!(refusals.accept_errors(), connections);
        }
    }

    #[tokio::test(start_paused = true)]
    async fn a_flood_of_refusals_is_one_line_that_says_how_many() {
        let mut limit = LogLimit::default();
        let now = Instant::now();
        let mut more = |many, after| limit.count(many, now + after, LOG_EVERY);
        assert_eq!(more(5, Duration::ZERO), Some(5), "the first at once");
        for _ in 0..1_000 {
            assert_eq!(more(1, LOG_EVERY / 2), None);
        }
        assert_eq!(more(10, LOG_EVERY), Some(1_010));
    }
}
