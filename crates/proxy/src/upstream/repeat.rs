//! Decides whether and when `RemoteClient` retries a forwarded call that is safe to repeat, under
//! `upstream.retry_idempotent`. A call is retried after UNAVAILABLE or a lost connection.

use std::time::Duration;

use http::{Response, request::Parts};
use tokio::time::Instant;
use tonic::{Code, Status};

use super::{
    body::ReplyBody,
    pool::{CallError, is_connection_lost, status_in},
};
use crate::call::rpc_status::Throttle;

/// How long a call is retried after its first failure. It covers several elections, or the
/// keep-alive timeout of a silent node.
const PATIENCE: Duration = Duration::from_secs(30);
/// The minimum pause, before jitter. It is short because the first retry usually goes to another
/// endpoint, which may well serve the call.
const SHORTEST_PAUSE: Duration = Duration::from_millis(10);
/// The pause as a fraction of the time since the call first failed: after 2 s, it is about 0.5 s.
/// The number of attempts thus grows with the logarithm of the outage, and a caller waits little
/// longer than the outage lasts.
const PAUSE_PART: f64 = 0.25;

/// A request extension that marks the call as safe to retry.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Repeatable;

/// The retry state of one call: when it first failed.
#[derive(Debug, Default)]
pub(super) struct Repeats(Option<Instant>);

impl Repeats {
    /// Decides whether to retry the call after `answer`. If so, returns the pause before the retry,
    /// and the status to return if the request body can no longer be replayed.
    #[inline]
    pub(super) fn after(
        &mut self,
        head: &Parts,
        answer: &Result<Response<ReplyBody>, CallError>,
        deadline: Option<Instant>,
    ) -> Option<(Duration, Status)> {
        head.extensions.get::<Repeatable>()?;
        let status = match answer {
            Ok(response) => status_in(response.headers())?,
            Err(error) => error.status.clone(),
        };
        Some((self.pause(&status, Instant::now(), deadline)?, status))
    }

    /// Returns the pause before the next attempt, with jitter and at least the server's pushback.
    /// Returns `None` if `status` allows no retry, or if the pause would outlast `deadline` or
    /// `PATIENCE`.
    fn pause(
        &mut self,
        status: &Status,
        now: Instant,
        deadline: Option<Instant>,
    ) -> Option<Duration> {
        if status.code() != Code::Unavailable && !is_connection_lost(status) {
            return None;
        }
        let Throttle::After(pushback) = Throttle::of(status) else {
            return None;
        };
        let since = *self.0.get_or_insert(now);
        let usual = (now - since).mul_f64(PAUSE_PART).max(SHORTEST_PAUSE);
        let pause = usual.mul_f64(0.5 + fastrand::f64()).max(pushback);
        let end = deadline.map_or(since + PATIENCE, |end| end.min(since + PATIENCE));
        (pause < end.saturating_duration_since(now)).then_some(pause)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::call::status::PUSHBACK;

    /// Returns the number of retries of a call that always fails with `status`.
    fn repetitions(status: &Status, timeout: Option<Duration>) -> usize {
        let (mut repeats, mut now) = (Repeats::default(), Instant::now());
        let deadline = timeout.map(|timeout| now + timeout);
        let again = || {
            now += repeats.pause(status, now, deadline)?;
            Some(())
        };
        std::iter::from_fn(again).count()
    }

    #[test]
    fn an_outage_costs_few_attempts_within_the_deadline_and_the_pushback() {
        let mut down = Status::unavailable("no leader");
        assert!((20..70).contains(&repetitions(&down, None)));
        assert_eq!(repetitions(&down, Some(SHORTEST_PAUSE / 4)), 0);
        assert_eq!(repetitions(&Status::unknown("a bug"), None), 0);
        for (pushback, expected) in [("20000", 1), ("-1", 0)] {
            let value = pushback.parse().unwrap();
            down.metadata_mut().insert(PUSHBACK, value);
            assert_eq!(repetitions(&down, None), expected);
        }
    }
}
