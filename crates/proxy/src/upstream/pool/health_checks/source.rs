//! Gets an address's verdict on one service for `poll_health`: from Check, or else from the first
//! message of Watch.
//!
//! gRPC clients with health checking call only Watch (gRFC A17), so a server may require
//! credentials for Check, or let Check run long. But a handwritten Watch may ignore cancellation,
//! and each poll then leaks one of the server's threads. So ferry calls Watch only if Check fails
//! or is slow, and one of ferry's clients has called Watch itself.

use std::{pin::pin, sync::Arc, time::Duration};

use futures_util::FutureExt as _;
use tokio::{
    task::JoinHandle,
    time::{Instant, timeout},
};
use tonic::Code;
use tonic_health::pb::health_check_response::ServingStatus;

use super::ask::{Method, POLL_TIMEOUT, ask};
use crate::upstream::pool::{Connection, Target};

/// If Check has never worked and has not answered within this time, Watch is called too. A
/// kubelet's probe has the same timeout.
const SLOW_CHECK: Duration = Duration::from_secs(1);
/// How long a method that gave no verdict is skipped while the other one is polled.
const SKIP_FOR: Duration = Duration::from_secs(60);

/// The outcome of one call of the health service.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Answer {
    Verdict(ServingStatus),
    /// The server does not implement the method.
    Absent,
    /// The method needs credentials.
    Refused,
    /// Any other error, which may be transient.
    Failed,
    /// The call hung or broke off.
    Silent,
}

impl Answer {
    const fn of(reply: Option<Result<ServingStatus, Code>>) -> Self {
        match reply {
            Some(Ok(status)) => Self::Verdict(status),
            Some(Err(Code::NotFound)) => Self::Verdict(ServingStatus::ServiceUnknown),
            Some(Err(Code::Unimplemented)) => Self::Absent,
            Some(Err(Code::Unauthenticated | Code::PermissionDenied)) => Self::Refused,
            None | Some(Err(Code::DeadlineExceeded | Code::Cancelled)) => Self::Silent,
            Some(Err(_)) => Self::Failed,
        }
    }

    pub(super) const fn is_verdict(self) -> bool {
        matches!(self, Self::Verdict(_))
    }

    /// Returns whether Watch is worth trying after a Check with this outcome.
    const fn needs_watch(self) -> bool {
        matches!(self, Self::Refused | Self::Failed | Self::Silent)
    }
}

/// The result of a poll.
#[derive(Clone, Copy, Debug)]
pub(super) struct Polled {
    pub(super) answer: Answer,
    /// The duration of those calls that the next poll will repeat. It determines the pause.
    pub(super) took: Duration,
}

/// The state that decides whether Check or Watch is polled, for one service at one address.
#[derive(Debug, Default)]
pub(super) struct Source {
    /// Whether Check has ever returned a quick verdict, or a late NOT_SERVING. If such a Check is
    /// slow later, the server is in trouble, and the poll waits for Check. A Watch might cost that
    /// server a thread, or be a stub that always reports SERVING.
    has_working_check: bool,
    /// A slow Check that was still running when Watch answered. It ends within [`POLL_TIMEOUT`]. If
    /// it returns NOT_SERVING, polling switches back to Check.
    overtaken: Option<JoinHandle<Polled>>,
    /// When to try Check again. Set while Watch is polled instead of Check.
    retry_check_at: Option<Instant>,
    /// The verdict that Watch gave when a working Check began to fail, and when it was given. While
    /// Check keeps failing, polls reuse this verdict instead of calling Watch again.
    stand_in: Option<(Answer, Instant)>,
    /// Until this time, a Check that ends as `Failed` is not followed by a Watch.
    skip_watch_until: Option<Instant>,
}

impl Source {
    /// Polls `service` with Check only.
    pub(super) async fn check(
        &mut self,
        connection: &Arc<Connection>,
        target: &Target,
        service: &Arc<str>,
    ) -> Polled {
        let checked = timed(
            Arc::clone(connection),
            target.clone(),
            Method::Check,
            Arc::clone(service),
        )
        .await;
        self.has_working_check |= checked.answer.is_verdict() && checked.took < SLOW_CHECK;
        checked
    }

    /// Polls `service` with Check, and falls back on Watch. While Watch replaces Check, a due retry
    /// of Check is postponed unless `may_be_slow` is set.
    pub(super) async fn poll(
        &mut self,
        connection: &Arc<Connection>,
        target: &Target,
        service: &Arc<str>,
        may_be_slow: bool,
    ) -> Polled {
        let call = |method| {
            timed(
                Arc::clone(connection),
                target.clone(),
                method,
                Arc::clone(service),
            )
        };
        let overtaken = self.overtaken.take_if(|check| check.is_finished());
        if let Some(Ok(checked)) = overtaken.and_then(JoinHandle::now_or_never)
            && checked.answer == Answer::Verdict(ServingStatus::NotServing)
        {
            self.has_working_check = true;
            self.retry_check_at = None;
        }
        if let Some(at) = self.retry_check_at
            && (Instant::now() < at || !may_be_slow)
        {
            let watched = call(Method::Watch).await;
            if watched.answer.is_verdict() {
                return watched;
            }
        }
        self.retry_check_at = None;
        let mut check = Box::pin(call(Method::Check));
        let mut watch = pin!(call(Method::Watch));
        let checked = match timeout(SLOW_CHECK, &mut check).await {
            Ok(checked) => {
                self.has_working_check |= checked.answer.is_verdict();
                checked
            }
            Err(_) if self.has_working_check => check.await,
            Err(_) => tokio::select! {
                biased; // after a stall of the server, both may be ready
                checked = &mut check => checked,
                watched = &mut watch => {
                    if !watched.answer.is_verdict() {
                        return check.await;
                    }
                    if watched.answer != Answer::Verdict(ServingStatus::NotServing) {
                        self.overtaken = Some(tokio::spawn(check));
                    }
                    return self.switch_to_watch(watched, target);
                }
            },
        };
        let is_over = |(_, at): &mut (Answer, Instant)| {
            checked.answer.is_verdict() && at.elapsed() > SKIP_FOR
        };
        self.stand_in.take_if(is_over);
        if let Some((answer, _)) = self.stand_in
            && matches!(checked.answer, Answer::Failed | Answer::Silent)
        {
            return Polled { answer, ..checked };
        }
        let skips_watch = self.skip_watch_until.is_some_and(|at| Instant::now() < at);
        if !checked.answer.needs_watch() || checked.answer == Answer::Failed && skips_watch {
            return checked;
        }
        self.after_both(checked, watch.await, target)
    }

    /// Returns the result of a poll in which Check gave no verdict and Watch was called. Also
    /// decides which method the next poll uses.
    fn after_both(&mut self, checked: Polled, watched: Polled, target: &Target) -> Polled {
        match (checked.answer, watched.answer) {
            // Check's failure may be transient, so the next poll starts with Check again.
            (failure, Answer::Verdict(_))
                if failure == Answer::Failed
                    || failure == Answer::Silent && self.has_working_check =>
            {
                if self.has_working_check {
                    self.stand_in = Some((watched.answer, Instant::now()));
                }
                Polled {
                    took: checked.took + watched.took,
                    ..watched
                }
            }
            (_, Answer::Verdict(_)) => self.switch_to_watch(watched, target),
            // Only Watch can give a verdict here. `Silent` makes the poller retry it with backoff.
            (Answer::Refused, Answer::Failed | Answer::Silent) => Polled {
                answer: Answer::Silent,
                ..watched
            },
            (Answer::Failed, Answer::Absent | Answer::Refused | Answer::Silent) => {
                self.skip_watch_until = Some(Instant::now() + SKIP_FOR);
                checked
            }
            _ => checked,
        }
    }

    fn switch_to_watch(&mut self, watched: Polled, target: &Target) -> Polled {
        tracing::debug!(upstream = %target, "the health Check is refused or slow: polling Watch");
        self.retry_check_at = Some(Instant::now() + SKIP_FOR);
        watched
    }
}

/// Calls `method` with a timeout, and measures how long the call takes.
async fn timed(
    connection: Arc<Connection>,
    target: Target,
    method: Method,
    service: Arc<str>,
) -> Polled {
    let began = Instant::now();
    let reply = timeout(POLL_TIMEOUT, ask(&connection, &target, method, &service)).await;
    Polled {
        answer: Answer::of(reply.ok().flatten()),
        took: began.elapsed(),
    }
}
