//! The only way out for a gRPC call outside a batch: it waits for a connection, is admitted, and is
//! sent. Its answer is then classified for the limit, and counted.

use std::{
    error::Error,
    pin::Pin,
    sync::Arc,
    time::{Duration, Instant},
};

use bytes::Bytes;
use ferry_layers::{
    batch::{BatchError, Skip},
    clock::now,
    limit::Forwarded,
    wire::Piece,
};
use futures_util::future::BoxFuture;
use http::{Request, Response};
use http_body::Body;
use tonic::Status;

pub(crate) use super::admission::Skipping;
use super::{admission::Ticket, caller::Caller, table::MethodRoute, turn::Turn};
use crate::{
    clients::ClientConnection,
    forward::{ForwardedBody, OnLost, Sending},
    upstream::RemoteClient,
};

/// A call without a reply after this time is taken for an idle stream or a long poll, which delays no other.
const IDLE_AFTER: Duration = Duration::from_secs(10);

/// How a call gets past the limit.
pub(crate) enum Admit {
    Free,
    /// Its method is limited.
    Limited(Turn),
    /// It has skipped its window, and stands for a batch of one.
    Unmerged(Turn),
}

/// The wait of a call for its permit.
pub(crate) type Queued = BoxFuture<'static, Result<Admit, BatchError<Status>>>;

impl MethodRoute {
    /// Whether a call that comes now would wait for a connection.
    pub(crate) fn is_in_outage(&self) -> bool {
        self.awaited().is_some_and(|client| !client.is_connected())
    }

    /// The upstream, if calls wait for it through an outage.
    fn awaited(&self) -> Option<&RemoteClient> {
        self.spec.waits_for_ready.then(|| self.to.remote())?
    }

    /// Lets a `call` of this batched `method` skip its window, if it gets a permit or can queue for one.
    pub(crate) fn skip(
        &self,
        method: usize,
        call: &(Piece, Caller),
        deadline: Option<Instant>,
    ) -> Option<Skipping> {
        let skipping = self.admission.as_ref()?.skip(method, call, deadline)?;
        (self.distinct.is_some() || matches!(skipping, Skipping::Now(_))).then_some(skipping)
    }

    /// How a call of this method is admitted. It `is_distinct` if it skips its window. `size` gives the flow and
    /// the bytes of a whole unary call; any other call takes no permit.
    ///
    /// # Errors
    /// Its ticket, if it has to [`queue`](Self::queue).
    pub(crate) fn admit(
        &self,
        deadline: Option<Instant>,
        is_distinct: bool,
        size: Option<impl FnOnce() -> (u8, usize)>,
    ) -> Result<Admit, Ticket> {
        let place = if is_distinct {
            self.distinct
        } else {
            self.limited
        };
        let Some((admission, method)) = self.admission.as_ref().zip(place) else {
            return Ok(Admit::Free);
        };
        let Some(size) = size else {
            admission.on_passed(method);
            return Ok(Admit::Free);
        };
        // A distinct call has just been denied a permit.
        let is_due = !is_distinct && deadline.is_none_or(|at| now() < at) && !self.is_in_outage();
        let ticket = Ticket::new(method, size(), deadline);
        let turn = is_due.then(|| admission.take_for(&ticket)).flatten();
        turn.map(Admit::Limited).ok_or(ticket)
    }

    /// Waits for a permit. No call holds one through an outage, and none is shed for an outage.
    pub(crate) fn queue(self: Arc<Self>, ticket: Ticket, skip: Option<Skip>) -> Queued {
        Box::pin(async move {
            let admission = self.admission.as_ref().expect("it gave the ticket");
            let turn = admission.wait(&ticket, self.awaited()).await?;
            Ok(match skip {
                Some(skip) => Admit::Unmerged(turn.holding(skip)),
                None => Admit::Limited(turn),
            })
        })
    }

    /// Sends one call that comes `from` this client.
    pub(crate) async fn send<B>(
        self: Arc<Self>,
        request: Box<Request<B>>,
        deadline: Option<Instant>,
        admit: Admit,
        from: Arc<ClientConnection>,
    ) -> Response<ForwardedBody>
    where
        B: Body<Data = Bytes> + Send + Unpin + 'static,
        B::Error: Into<Box<dyn Error + Send + Sync>>,
    {
        let (turn, timeout) = match admit {
            Admit::Free => (None, None),
            Admit::Limited(turn) => (Some(turn), None),
            Admit::Unmerged(turn) => (Some(turn), self.spec.timeout),
        };
        let sending = Sending {
            deadline,
            timeout,
            is_stepwise: self.spec.is_stepwise,
            on_lost: OnLost::of(self.spec.idempotent, self.spec.reports_lost),
            waits_for_ready: self.spec.waits_for_ready,
            is_repeated: self.spec.is_repeated,
        };
        // A stream may be silent for long, and must not keep the queue of an old policy alive.
        let to = Arc::clone(&self.to);
        let turn = turn.map(|turn| turn.sent(&self.usual_time, &self.requests));
        let forwarded = match (&turn, &self.admission) {
            (None, Some(admission)) => admission.on_forwarded(),
            _ => None,
        };
        drop(self);
        let response = std::pin::pin!(to.forward(request, sending, from));
        match (turn, forwarded) {
            (Some(turn), _) => turn.during(response).await,
            (None, Some(forwarded)) => counted(forwarded, deadline, response).await,
            (None, None) => response.await,
        }
    }
}

/// Counts a `forwarded` call as open until its `response` begins.
async fn counted<R>(
    forwarded: Forwarded,
    deadline: Option<Instant>,
    mut response: Pin<&mut impl Future<Output = R>>,
) -> R {
    let Ok(response) = tokio::time::timeout(IDLE_AFTER, &mut response).await else {
        drop(forwarded);
        return response.await;
    };
    // At its deadline a call ends here, perhaps not upstream.
    if deadline.is_none_or(|at| now() < at) {
        forwarded.answered();
    }
    response
}
