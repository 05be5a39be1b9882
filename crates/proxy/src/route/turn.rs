//! [`Turn`] holds the permit of a call outside a batch, and reports the call's result to the limit.
//! `admission.rs` creates it, and `single.rs` holds it while the call is in flight.
//!
//! If the caller leaves, the upstream may still be working on the call. The permit is then kept
//! until the method's typical latency has passed.

use std::{
    pin::Pin,
    sync::Arc,
    time::{Duration, Instant},
};

use ferry_layers::{
    batch::Answer,
    internal::{Permit, Skip, Waiter, now},
    limit::Classify as _,
};
use http::Response;
use tokio::{
    runtime::Handle,
    sync::oneshot,
    time::{sleep, timeout},
};
use tonic::{Code, Status};

use crate::{
    call::{ByStatus, codes::Topic, usual_time::UsualTime},
    http2::field,
    telemetry::{MethodRequests, OpenRequest},
};

/// Why a permit is returned.
#[derive(Clone, Copy, Debug)]
pub(super) enum End {
    Status(Code),
    /// The call failed too quickly for the upstream to have done the work.
    Rejected(Code),
    /// The call has held the permit for too long, and continues without it.
    Hung,
}

impl End {
    /// Returns the result to report to the limit. A non-transient error after the work counts as a
    /// success, since its latency is a valid sample. A method that always fails thus gets a limit
    /// too.
    pub(super) fn result(self) -> Result<(), Status> {
        match self {
            Self::Status(code) if !Topic::of(code).is_transient() => Ok(()),
            Self::Status(code) | Self::Rejected(code) => Err(Status::new(code, "")),
            Self::Hung => Err(Status::deadline_exceeded("")),
        }
    }
}

/// The message that a queued call receives when its ticket gets a permit.
#[derive(Debug)]
pub(super) struct Grant {
    /// Reports the end of the call, which returns the permit.
    pub(super) end: oneshot::Sender<End>,
    /// A reply that is faster than this has skipped the upstream's work.
    pub(super) shortcut_below: Duration,
}

/// Where a call's permit is held.
pub(super) enum Holder {
    Own(Permit),
    /// The ticket's batch holds the permit, until the [`Grant`] reports the end of the call.
    Ticket(Grant, Box<Answer<(), Status>>),
}

impl Holder {
    fn shortcut_below(&self) -> Duration {
        match self {
            Self::Own(permit) => permit.shortcut_below(),
            Self::Ticket(grant, _) => grant.shortcut_below,
        }
    }

    fn release(self, end: End) {
        match (self, end) {
            (Self::Own(permit), End::Hung) => permit.hung(now()),
            (Self::Own(permit), end) => permit.answered(now(), ByStatus.classify(&end.result())),
            (Self::Ticket(grant, _waits), end) => _ = grant.end.send(end),
        }
    }
}

/// A call's permit. Dropping it before the response means that the caller has left.
pub(crate) struct Turn {
    holder: Option<Holder>,
    /// Reports to the queue whether the caller waited for the answer or gave up. `None` if the call
    /// has a deadline.
    waiter: Option<Waiter>,
    deadline: Option<Instant>,
    /// How long the call may hold the permit.
    timeout: Duration,
    sent: Option<Sent>,
    /// Set if the call has skipped its window.
    skip: Option<Skip>,
}

/// When a call was sent, and the usual latency of its method.
struct Sent {
    at: Instant,
    usual: Arc<UsualTime>,
    /// `None` once the response has begun.
    request: Option<OpenRequest>,
}

impl Turn {
    pub(super) const fn new(
        holder: Holder,
        waiter: Option<Waiter>,
        deadline: Option<Instant>,
        timeout: Duration,
    ) -> Self {
        Self {
            holder: Some(holder),
            waiter,
            deadline,
            timeout,
            sent: None,
            skip: None,
        }
    }

    pub(super) fn holding(mut self, skip: Skip) -> Self {
        self.skip = Some(skip);
        self
    }

    /// Records that the call is sent now. `usual` is the usual latency of its method.
    pub(super) fn sent(mut self, usual: &Arc<UsualTime>, requests: &Arc<MethodRequests>) -> Self {
        self.sent = Some(Sent {
            at: now(),
            usual: Arc::clone(usual),
            request: Some(requests.on_sent(None)),
        });
        self
    }

    /// Awaits `response`, and holds the permit until the response begins. After `self.timeout`, the
    /// permit is returned and the call continues without it.
    pub(super) async fn during<B>(
        mut self,
        mut response: Pin<&mut impl Future<Output = Response<B>>>,
    ) -> Response<B> {
        let response = match timeout(self.timeout, &mut response).await {
            Ok(response) => response,
            Err(_) => {
                if let Some(holder) = self.holder.take() {
                    holder.release(End::Hung);
                }
                response.await
            }
        };
        let code = field(response.headers(), &Status::GRPC_STATUS);
        self.on_status(code.map_or(Code::Ok, |code| Code::from_bytes(code.as_bytes())));
        response
    }

    fn on_status(&mut self, code: Code) {
        if let Some(waiter) = self.waiter.take() {
            waiter.answered();
        }
        let mut end = End::Status(code);
        if let Some(sent) = &mut self.sent {
            if let Some(request) = sent.request.take() {
                request.end(code);
            }
            let took = now() - sent.at;
            let shortcut_below = self
                .holder
                .as_ref()
                .map_or(Duration::ZERO, Holder::shortcut_below);
            match Topic::of(code) {
                Topic::Success => sent.usual.on_answer(took, shortcut_below),
                // Looking up one record may be the call's whole work, so even a fast NOT_FOUND or
                // ALREADY_EXISTS is reported like OK.
                Topic::Record => {}
                _ if took < shortcut_below => end = End::Rejected(code),
                _ => {}
            }
        }
        // An expired call may still be running at the upstream, so leave the permit for `drop` to
        // return.
        let has_expired = Topic::of(code) == Topic::Time && self.is_past_deadline();
        if !has_expired && let Some(holder) = self.holder.take() {
            holder.release(end);
        }
    }

    fn is_past_deadline(&self) -> bool {
        self.deadline.is_some_and(|at| at <= now())
    }
}

impl Drop for Turn {
    fn drop(&mut self) {
        let Some(holder) = self.holder.take() else {
            return;
        };
        let Some(Sent { at, usual, .. }) = &self.sent else {
            return holder.release(End::Status(Code::Cancelled));
        };
        let took = now() - *at;
        let code = if self.is_past_deadline() || usual.counts_as_timeout(took) {
            Code::DeadlineExceeded
        } else {
            Code::Cancelled
        };
        let rest = usual.typical().min(self.timeout).saturating_sub(took);
        match Handle::try_current() {
            Ok(runtime) if !rest.is_zero() => {
                runtime.spawn(async move {
                    sleep(rest).await;
                    holder.release(End::Status(code));
                });
            }
            _ => holder.release(End::Status(code)),
        }
    }
}

#[cfg(test)]
mod tests {
    use ferry_layers::{
        internal::LimitLayerExt as _,
        limit::{LimitLayer, LimitSettings, Single},
    };

    use super::*;

    /// Makes a call that gets `code` after `millis` ms. Returns the `shortcut_below` of its permit.
    async fn call(limit: &LimitLayer, millis: u64, code: Code) -> Duration {
        let holder = Holder::Own(limit.try_unmerged(&Single(())).unwrap());
        let bound = holder.shortcut_below();
        let mut turn =
            Turn::new(holder, None, None, Duration::MAX).sent(&Arc::default(), &Arc::default());
        sleep(Duration::from_millis(millis)).await;
        turn.on_status(code);
        bound
    }

    #[tokio::test(start_paused = true)]
    async fn only_errors_after_the_work_measure_it() {
        let limit = LimitLayer::new(LimitSettings::default());
        call(&limit, 400, Code::FailedPrecondition).await;
        for _ in 0..500 {
            assert_eq!(call(&limit, 1, Code::Internal).await.as_millis(), 100);
        }
    }

    #[tokio::test(start_paused = true)]
    async fn a_caller_who_leaves_frees_the_permit_after_the_usual_time() {
        let (limit, second) = (
            LimitLayer::new(LimitSettings::default()),
            Duration::from_secs(1),
        );
        let usual = Arc::new(UsualTime::default());
        usual.on_answer(3 * second, Duration::ZERO);
        let holder = Holder::Own(limit.try_unmerged(&Single(())).unwrap());
        drop(Turn::new(holder, None, None, 10 * second).sent(&usual, &Arc::default()));
        for in_flight in [1, 0] {
            sleep(2 * second).await;
            assert_eq!(limit.view().in_flight(), in_flight);
        }
    }
}
