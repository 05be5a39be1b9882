//! Limits how often a node tries to connect to an unreachable peer. `Peers` opens every connection
//! through [`ConnectBackoff`].
//!
//! The heartbeats, appends and votes of every group each ask for a connection, ten or more times a
//! second, and each attempt would cost a DNS lookup. An attempt soon after a failure therefore
//! returns that same failure. It fails at once instead of waiting out the backoff, so that a write
//! that is being forwarded learns promptly that its leader is gone.

use std::{
    collections::HashMap,
    error::Error,
    fmt, io,
    sync::{Arc, Mutex},
    time::Duration,
};

use ferry_base::store_settings::Timing;
use ferry_layers::internal::lock;
use http::Uri;
use tokio::time::{Instant, timeout};
use tower::BoxError;

/// The longest backoff after a failure. It is short, so that a peer that has recovered is reached
/// almost as soon as without a backoff.
const BACKOFF_MAX: Duration = Duration::from_millis(250);

/// The time and cause of the last failed connection attempt, by address. A successful attempt
/// removes the entry.
pub(super) type ConnectFailures = Arc<Mutex<HashMap<String, (Instant, ConnectFailure)>>>;

/// The cause of a failed connection attempt, in a form that can be cloned.
#[derive(Clone, Debug)]
pub(super) struct ConnectFailure(Arc<dyn Error + Send + Sync>);

impl ConnectFailure {
    fn of(error: impl Into<BoxError>) -> Self {
        Self(error.into().into())
    }
}

impl fmt::Display for ConnectFailure {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(f)
    }
}

impl Error for ConnectFailure {
    fn source(&self) -> Option<&(dyn Error + 'static)> {
        Some(&*self.0)
    }
}

/// Connects with a backoff after each failure.
#[derive(Clone)]
pub(super) struct ConnectBackoff {
    /// The timeout for one attempt.
    connect_timeout: Duration,
    backoff: Duration,
    failures: ConnectFailures,
}

impl ConnectBackoff {
    pub(super) fn new(timing: &Timing, failures: ConnectFailures) -> Self {
        Self {
            connect_timeout: timing.election_min,
            backoff: BACKOFF_MAX.min(timing.election_min / 4),
            failures,
        }
    }

    /// Connects to `to` by calling `dial`. During the backoff, returns the previous failure at once
    /// instead.
    pub(super) async fn connect<F, T, E>(
        self,
        to: Uri,
        dial: impl FnOnce(Uri) -> F,
    ) -> Result<T, ConnectFailure>
    where
        F: Future<Output = Result<T, E>>,
        E: Into<BoxError>,
    {
        let address = to.authority().map(ToString::to_string).unwrap_or_default();
        let last = lock(&self.failures).get(&address).cloned();
        if let Some((at, failure)) = last
            && at.elapsed() < self.backoff
        {
            return Err(failure);
        }
        let failure = match timeout(self.connect_timeout, dial(to)).await {
            Ok(Ok(connection)) => {
                lock(&self.failures).remove(&address);
                return Ok(connection);
            }
            Ok(Err(error)) => ConnectFailure::of(error),
            Err(_) => {
                let why = format!("no connection within {:?}", self.connect_timeout);
                ConnectFailure::of(io::Error::new(io::ErrorKind::TimedOut, why))
            }
        };
        lock(&self.failures).insert(address, (Instant::now(), failure.clone()));
        Err(failure)
    }
}

#[cfg(test)]
mod tests {
    use std::{
        future::ready,
        sync::atomic::{AtomicUsize, Ordering},
    };

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_peer_that_cannot_be_reached_is_looked_up_a_few_times_a_second() {
        let (tries, failures) = (AtomicUsize::new(0), ConnectFailures::default());
        let dial = |_: Uri| {
            tries.fetch_add(1, Ordering::Relaxed);
            ready(Err::<(), _>(io::Error::other("no such name")))
        };
        let connect = |to| {
            let backoff = ConnectBackoff::new(&Timing::default(), Arc::clone(&failures));
            backoff.connect(Uri::from_static(to), dial)
        };
        let begun = Instant::now();
        while begun.elapsed() < Duration::from_secs(1) {
            for _ in 0..3 {
                let failed = connect("http://gone:1").await;
                assert_eq!(failed.unwrap_err().to_string(), "no such name");
            }
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
        assert_eq!(tries.load(Ordering::Relaxed), 4);
        // The backoff does not affect another address.
        assert!(connect("http://here:1").await.is_err());
        assert_eq!(tries.load(Ordering::Relaxed), 5);
    }

    #[tokio::test(start_paused = true)]
    async fn a_connection_that_does_not_come_is_given_up_and_told_as_one() {
        let dial = |_: Uri| std::future::pending::<io::Result<()>>();
        let backoff = ConnectBackoff::new(&Timing::default(), ConnectFailures::default());
        let failed = backoff.connect(Uri::from_static("http://silent:1"), dial);
        let failed = failed.await;
        assert!(failed.unwrap_err().to_string().contains("within 1.5s"));
    }
}
