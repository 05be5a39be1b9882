//! Counts the connections and calls that a guard refused, by reason, and the connections that a
//! listener failed to accept. Rate-limited warnings say what an operator can do about them. The
//! listeners of the proxy and the store use this.

use std::{fmt::Display, sync::Mutex, time::Duration};

use ferry_layers::internal::lock;
use prometheus::{IntCounter, IntCounterVec, Registry};
use tokio::time::Instant;

use super::{log_limit::LogLimit, names, options::opts};

/// The minimum time between two log lines about the same reason.
const LOG_EVERY: Duration = Duration::from_secs(10);

/// Defines `Refusal` from a table. Each row has a variant, its metric label, and the policy setting
/// that sets its limit, if any.
macro_rules! refusals {
    ($($(#[$doc:meta])+ $refusal:ident, $name:literal, $key:expr;)+) => {
        /// The reason why a guard refused a connection or a call.
        #[derive(Clone, Copy, Debug, PartialEq, Eq)]
        pub enum Refusal {
            $($(#[$doc])+ $refusal,)+
        }

        impl Refusal {
            /// All reasons.
            pub const ALL: [Self; 12] = [$(Self::$refusal),+];

            /// Returns the value of the metric's `reason` label.
            #[must_use]
            pub const fn name(self) -> &'static str {
                match self { $(Self::$refusal => $name,)+ }
            }

            /// Returns the policy setting that sets this limit, if any, as the log names it.
            #[must_use]
            pub const fn key(self) -> Option<&'static str> {
                match self { $(Self::$refusal => $key,)+ }
            }
        }
    };
}

refusals! {
    /// The listener has reached its maximum number of connections.
    Connections, "connections", Some("guards.max_connections, or the limit of open files or of memory");
    /// The TLS or HTTP/2 handshake did not finish in time, or the client speaks another protocol.
    Handshake, "handshake", Some("guards.handshake_timeout");
    /// The listener has reached its maximum number of streams, and this connection holds more than
    /// its share. Also counts a connection that was closed for keeping too many unused stream slots
    /// after it was asked to leave.
    Streams, "streams", Some("guards.max_streams_total");
    /// A call has too many headers, or the headers of an HTTP/1 request are too large.
    Headers, "headers", Some("guards.max_headers");
    /// A frame or header block did not arrive completely in time.
    FrameTimeout, "frame_timeout", Some("guards.frame_timeout");
    /// A message did not arrive completely in time.
    MessageTimeout, "message_timeout", Some("guards.message_timeout");
    /// The connection holds more than its share of the bytes of incomplete requests or unread
    /// responses.
    UnfinishedBytes, "unfinished_bytes", Some("guards.max_unfinished_bytes");
    /// The client sent too many frames that carry no data.
    ControlFrames, "control_frames", Some("guards.max_control_frames");
    /// The client reset too many calls right after opening them.
    Resets, "resets", Some("guards.max_resets");
    /// The client violated the HTTP/2 protocol, or a limit of its implementation.
    Http2, "http2", None;
    /// The connection was idle for too long, was idle while other clients needed its place, or kept
    /// memory for far more streams than it uses.
    Idle, "idle", Some("guards.idle_timeout");
    /// The TLS handshake failed.
    Tls, "tls", None;
}

/// The counters of refusals and of failed accepts, with the rate limits for their log lines.
#[derive(Debug)]
pub struct Refusals {
    counters: [IntCounter; Refusal::ALL.len()],
    log_limits: Mutex<[LogLimit; Refusal::ALL.len()]>,
    accept_errors: IntCounter,
    accept_errors_log_limit: Mutex<LogLimit>,
}

impl Default for Refusals {
    /// Returns counters that no scrape exports.
    fn default() -> Self {
        let refusals = Self::register(&Registry::new());
        refusals.expect("a new registry does not have them yet")
    }
}

impl Refusals {
    /// Creates the counters, and registers them in `registry`.
    ///
    /// # Errors
    /// If the registry already has these metrics.
    pub fn register(registry: &Registry) -> prometheus::Result<Self> {
        let refused = IntCounterVec::new(opts(names::GUARD_REFUSALS), &["reason"])?;
        let accept_errors = IntCounter::with_opts(opts(names::ACCEPT_ERRORS))?;
        registry.register(Box::new(refused.clone()))?;
        registry.register(Box::new(accept_errors.clone()))?;
        Ok(Self::new(&refused, accept_errors))
    }

    /// Returns a value that counts refusals in `refused`, under their reason's label, and failed
    /// accepts in `accept_errors`.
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

    /// Counts a refusal of `peer`. If the reason has a setting to raise, also logs a rate-limited
    /// warning that names the setting.
    pub fn record(&self, refusal: Refusal, peer: &str) {
        let to_log = self.count_one(refusal);
        // Closing an idle connection needs no action from an operator.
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

    /// Counts a refusal of `peer` that has many possible causes, such as a failed TLS handshake or
    /// a violation of HTTP/2. Logs a rate-limited warning that includes `error`.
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

    /// Counts a refusal. If a log line is due, returns the number of refusals for this reason since
    /// the previous line.
    fn count_one(&self, refusal: Refusal) -> Option<u64> {
        self.counters[refusal as usize].inc();
        lock(&self.log_limits)[refusal as usize].count(1, Instant::now(), LOG_EVERY)
    }

    /// Returns the number of refusals for this reason.
    #[must_use]
    pub fn count(&self, refusal: Refusal) -> u64 {
        self.counters[refusal as usize].get()
    }

    /// Counts a failed accept on the address `place`, and logs a rate-limited warning with the
    /// error `why`.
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

    /// Returns the number of failed accepts.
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
