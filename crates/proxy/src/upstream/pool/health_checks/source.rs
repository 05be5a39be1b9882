//! Gets an address's verdict on one service: from Check, or else from the first message of Watch.
//!
//! Clients with health checking call only Watch (gRFC A17), so a server may guard Check with credentials
//! or let it run long. But a handwritten Watch may not notice that it is cancelled, and then each poll costs the
//! server a thread for good. So Watch is called only if Check is of no use, and clients show that Watch is in use.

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

/// After this time without an answer to a Check that has never worked, Watch is called too. A kubelet waits as long.
const SLOW_CHECK: Duration = Duration::from_secs(1);
/// How long a method that is of no use is left alone, while the other is polled.
const SKIP_FOR: Duration = Duration::from_secs(60);

/// What a call of the health service yielded.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Answer {
    Verdict(ServingStatus),
    /// The server lacks the method.
    Absent,
    /// The method needs credentials.
    Refused,
    /// Any other error, which may soon pass.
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

    /// Whether Watch may do better than a Check with this answer.
    const fn needs_watch(self) -> bool {
        matches!(self, Self::Refused | Self::Failed | Self::Silent)
    }
}

/// The result of a poll.
#[derive(Clone, Copy, Debug)]
pub(super) struct Polled {
    pub(super) answer: Answer,
    /// The time of those of its calls that the next poll will make again.
    pub(super) took: Duration,
}

/// Which methods are polled for one service at one address.
#[derive(Debug, Default)]
pub(super) struct Source {
    /// Check has given a quick verdict, or NOT_SERVING. If it is slow later, the server is in trouble:
    /// a Watch may then cost it a thread, or be a stub that always says SERVING.
    has_working_check: bool,
    /// The slow Check that Watch has overtaken. It ends within [`POLL_TIMEOUT`].
    overtaken: Option<JoinHandle<Polled>>,
    /// Set while Watch stands in for Check: when Check is due for another try.
    retry_check_at: Option<Instant>,
    /// What Watch said when a Check that has worked began to fail, and when. It is not asked again while that lasts.
    stand_in: Option<(Answer, Instant)>,
    /// Until then, a failed Check is not followed by Watch.
    skip_watch_until: Option<Instant>,
}

impl Source {
    /// Polls `service` with Check alone.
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

    /// Polls `service`. While Watch stands in, Check is tried again only in a poll that `may_be_slow`.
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

    /// The result of a poll in which Check gave no verdict, and Watch was called.
    fn after_both(&mut self, checked: Polled, watched: Polled, target: &Target) -> Polled {
        match (checked.answer, watched.answer) {
            // The failure may pass, so the next poll begins with Check again.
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
            // Watch is the only hope, so it is retried with back-off.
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
