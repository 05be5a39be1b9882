//! The errors that a caller of the batch layer can get instead of its part of the batch's answer.

use std::{any::Any, error::Error, fmt, sync::Arc, time::Duration};

use tower::BoxError;

/// The longest retry delay that a shed caller is given. After a stall, the estimated drain time
/// reflects the stall, and not the upstream's present speed.
const MAX_RETRY_AFTER: Duration = Duration::from_secs(2);

/// Why an entry was shed, that is, rejected because of overload without being sent.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
#[non_exhaustive]
pub enum ShedReason {
    /// The queue in front of the upstream has reached its `max_bytes`.
    QueueBytes,
    /// The entry has waited, or would have waited, longer than the queue's `max_wait`.
    QueueWait,
    /// The entry would not have been answered before its deadline.
    Deadline,
}

impl ShedReason {
    /// All reasons.
    pub const ALL: [Self; 3] = [Self::QueueBytes, Self::QueueWait, Self::Deadline];

    /// Returns the reason's label in metrics.
    #[must_use]
    pub const fn name(self) -> &'static str {
        match self {
            Self::QueueBytes => "queue_bytes",
            Self::QueueWait => "queue_wait",
            Self::Deadline => "deadline",
        }
    }
}

/// Why a request did not get a successful answer.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum BatchError<E> {
    /// The request was shed because of overload. It was never sent, so it is safe to retry.
    #[error("refused because of load ({}), never sent: try again in {} ms", .reason.name(), .retry_after.as_millis())]
    #[non_exhaustive]
    Shed {
        /// Why the request was shed.
        reason: ShedReason,
        /// How long to wait before a retry: the estimated time for the backlog to drain, but at
        /// most two seconds.
        retry_after: Duration,
    },
    /// The caller's deadline passed. If the batch had been sent by then, its effect is unknown.
    #[error("the deadline passed before the reply arrived")]
    DeadlineExceeded,
    /// The batch was sent and was not answered in time: its effect is unknown.
    #[error("the batch was sent but not answered in time: whether it took effect is unknown")]
    TimedOut,
    /// The service has shut down. The request was never sent.
    #[error("ferry is shutting down: the request was never sent")]
    Closed,
    /// The whole batch failed. It may never have been sent, since this is also the error when
    /// `poll_ready` of the service below fails.
    #[error("the batch failed")]
    Upstream(#[source] E),
    /// The upstream answered the batch, but answered this entry with an error of its own.
    #[error("the upstream answered this request with an error")]
    Own(#[source] E),
    /// The upstream's answer could not be split into one part for each request.
    #[error("the upstream answered a batch of {entries} entries with {parts} parts")]
    Unsplittable {
        /// Requests in the batch.
        entries: usize,
        /// Parts that came back.
        parts: usize,
    },
    /// The batch was lost, for example because the service below panicked. Its effect is unknown.
    #[error("the batch was lost: whether it took effect is unknown")]
    Unanswered,
}

/// Returns the error for an entry that is shed while the backlog needs `drain_time` to drain.
#[must_use]
pub fn shed_error<E>(reason: ShedReason, drain_time: Duration) -> BatchError<E> {
    BatchError::Shed {
        reason,
        retry_after: drain_time.min(MAX_RETRY_AFTER),
    }
}

/// Adapts a [`BatchError`] to `?` and to tower's layers, and prints its cause.
///
/// `BatchError<E>` implements [`Error`] only if `E` does, and [`tower::BoxError`] and
/// `anyhow::Error` do not. `WithCause<E>` implements it for any printable `E`. For those two types,
/// it also prints the chain of sources. Use it as `.map_err(WithCause)`, on a result or on a
/// service:
///
/// ```
/// use ferry_layers::batch::{Builder, WithCause};
/// use tower::{BoxError, ServiceBuilder, ServiceExt as _};
///
/// # #[tokio::main] async fn main() {
/// let writes = Builder::new()
///     .build(async |_: Vec<u64>| Err::<Vec<()>, BoxError>("No space left on device".into()));
/// let service = ServiceBuilder::new().buffer(16).map_err(WithCause).service(writes);
/// let error = service.oneshot(7).await.unwrap_err();
/// assert_eq!(error.to_string(), "the batch failed: No space left on device");
/// # }
/// ```
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct WithCause<E>(
    /// The wrapped error.
    pub BatchError<E>,
);

impl<E: fmt::Display + 'static> fmt::Display for WithCause<E> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}", self.0)?;
        let (BatchError::Upstream(cause) | BatchError::Own(cause)) = &self.0 else {
            return Ok(());
        };
        // No common trait gives the sources of both `BoxError` and `anyhow::Error`. So downcast to
        // the former, and otherwise use `{:#}`, with which `anyhow::Error` prints its sources.
        let Some(boxed) = (cause as &dyn Any).downcast_ref::<Arc<BoxError>>() else {
            return write!(f, ": {cause:#}");
        };
        let first: &dyn Error = &***boxed;
        std::iter::successors(Some(first), |&error| error.source())
            .try_for_each(|error| write!(f, ": {error}"))
    }
}

impl<E: fmt::Debug + fmt::Display + 'static> Error for WithCause<E> {}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_shed_caller_is_asked_to_wait_for_seconds_at_most() {
        let shed = shed_error::<()>(ShedReason::Deadline, Duration::from_secs(34));
        assert!(shed.to_string().ends_with("try again in 2000 ms"), "{shed}");
    }

    #[test]
    fn what_the_upstream_said_is_the_source_of_what_a_caller_hears() {
        let said = "1".parse::<bool>().expect_err("it is no bool");
        for error in [
            BatchError::Upstream(said.clone()),
            BatchError::Own(said.clone()),
        ] {
            let source = error.source().and_then(|source| source.downcast_ref());
            assert_eq!(source, Some(&said), "{error}");
        }
    }
}
