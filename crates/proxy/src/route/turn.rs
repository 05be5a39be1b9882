//! The permit of a call outside a batch, from its grant until the upstream is done with the call.

use std::{
    pin::Pin,
    sync::Arc,
    time::{Duration, Instant},
};

use ferry_layers::{
    batch::{Answer, Skip, Waiter},
    clock::now,
    limit::{Classify as _, Permit},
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
};

/// Why a permit goes back.
#[derive(Clone, Copy, Debug)]
pub(super) enum End {
    Status(Code),
    /// The call goes on without it.
    Hung,
}

pub(super) enum Holder {
    Own(Permit),
    /// The ticket's batch holds it until it is told of the call's end.
    Ticket(oneshot::Sender<End>, Box<Answer<(), Status>>),
}

impl Holder {
    fn release(self, end: End) {
        match (self, end) {
            (Self::Own(permit), End::Status(code)) => {
                permit.answered(now(), ByStatus.classify(&result_of(code)))
            }
            (Self::Own(permit), End::Hung) => permit.hung(now()),
            (Self::Ticket(batch, _waits), end) => _ = batch.send(end),
        }
    }
}

/// What the limit learns from a call's status. NOT_FOUND and its like measure the work as OK does.
pub(super) fn result_of(code: Code) -> Result<(), Status> {
    if Topic::of(code).is_transient() {
        return Err(Status::new(code, ""));
    }
    Ok(())
}

/// A call's permit. Dropping it means that the caller has left.
pub(crate) struct Turn {
    holder: Option<Holder>,
    /// `None` if the call has a deadline.
    waiter: Option<Waiter>,
    deadline: Option<Instant>,
    /// How long the call may hold the permit.
    timeout: Duration,
    sent: Option<Sent>,
    /// Set if the call has skipped its window.
    skip: Option<Skip>,
}

/// When a call was sent, and what its method takes.
struct Sent {
    at: Instant,
    usual: Arc<UsualTime>,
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

    /// The call leaves now, to a method whose calls take this `usual` time.
    pub(super) fn sent(mut self, usual: &Arc<UsualTime>) -> Self {
        self.sent = Some(Sent {
            at: now(),
            usual: Arc::clone(usual),
        });
        self
    }

    /// Holds the permit until the `response` begins, or for the timeout. The call then goes on
    /// without one.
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
        if let (Code::Ok, Some(sent)) = (code, &self.sent) {
            sent.usual.on_answer(now() - sent.at);
        }
        // At its deadline a call ends here, perhaps not upstream.
        let has_expired = Topic::of(code) == Topic::Time && self.is_past_deadline();
        if !has_expired && let Some(holder) = self.holder.take() {
            holder.release(End::Status(code));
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
        let Some(Sent { at, usual }) = &self.sent else {
            return holder.release(End::Status(Code::Cancelled));
        };
        let took = now() - *at;
        let code = if self.is_past_deadline() || usual.is_outlasted(took) {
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
    use ferry_layers::limit::{LimitLayer, LimitSettings, Single};

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_caller_who_leaves_frees_the_permit_after_the_usual_time() {
        let (limit, second) = (
            LimitLayer::new(LimitSettings::default()),
            Duration::from_secs(1),
        );
        let usual = Arc::new(UsualTime::default());
        usual.on_answer(3 * second);
        let holder = Holder::Own(limit.try_unmerged(&Single(())).unwrap());
        drop(Turn::new(holder, None, None, 10 * second).sent(&usual));
        for in_flight in [1, 0] {
            sleep(2 * second).await;
            assert_eq!(limit.view().in_flight(), in_flight);
        }
    }
}
