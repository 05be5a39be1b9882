//! The only way out for a gRPC call outside a batch: it waits for a connection, is admitted, and is
//! sent. Its answer is then classified for the limit, and counted.

use std::{error::Error, sync::Arc, time::Instant};

use bytes::Bytes;
use ferry_layers::{batch::BatchError, clock::now};
use futures_util::future::BoxFuture;
use http::{Request, Response};
use http_body::Body;
use tonic::Status;

use super::{admission::Ticket, table::MethodRoute, turn::Turn};
use crate::{
    clients::ClientConnection,
    forward::{ForwardedBody, OnLost, Sending},
    upstream::RemoteClient,
};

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

    /// How a call of this method is admitted, unless it skips its window. `size` gives the flow and
    /// the bytes of a whole unary call; any other call takes no permit.
    ///
    /// # Errors
    /// Its ticket, if it has to [`queue`](Self::queue).
    pub(crate) fn admit(
        &self,
        deadline: Option<Instant>,
        size: Option<impl FnOnce() -> (u8, usize)>,
    ) -> Result<Admit, Ticket> {
        let Some((admission, method)) = self.admission.as_ref().zip(self.limited) else {
            return Ok(Admit::Free);
        };
        let Some(size) = size else {
            admission.on_passed(method);
            return Ok(Admit::Free);
        };
        let is_due = deadline.is_none_or(|at| now() < at) && !self.is_in_outage();
        let ticket = Ticket::new(method, size(), deadline);
        let turn = is_due.then(|| admission.take_for(&ticket)).flatten();
        turn.map(Admit::Limited).ok_or(ticket)
    }

    /// Waits for a permit. No call holds one through an outage, and none is shed for an outage.
    pub(crate) fn queue(self: Arc<Self>, ticket: Ticket) -> Queued {
        Box::pin(async move {
            let admission = self.admission.as_ref().expect("it gave the ticket");
            admission
                .wait(&ticket, self.awaited())
                .await
                .map(Admit::Limited)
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
        let turn = turn.map(|turn| turn.sent(&self.usual_time));
        drop(self);
        let response = std::pin::pin!(to.forward(request, sending, from));
        match turn {
            Some(turn) => turn.during(response).await,
            None => response.await,
        }
    }
}
