//! Reads a gateway's HTTP 413, 502 or 504, and decides which status the batch's callers get.

use http::Response;
use tonic::{Code, Status};

use crate::{
    call::{Asked, Cause, GatewayError, GatewayFailure, ReplyMetadata, codes::HTTP_TOO_LARGE},
    upstream::pool::not_grpc,
};

/// An answer with one of those HTTP statuses, or another ferry's report of one.
#[derive(Debug)]
pub(super) struct GatewayAnswer {
    pub(super) error: GatewayError,
    /// It has no `grpc-status`, not even another ferry's.
    is_plain: bool,
    /// The gateway's own gRPC status, and the trailers that hold it.
    pub(super) said: Option<(Status, ReplyMetadata)>,
}

/// The batch that got the answer.
#[derive(Clone, Copy, Debug)]
pub(super) struct Failed {
    pub(super) form: Asked,
    pub(super) entries: u32,
    /// It is a read, or its method is idempotent.
    pub(super) may_repeat: bool,
    /// It is one copy of equal calls, each of which would have got the same answer.
    pub(super) is_copy: bool,
}

impl GatewayAnswer {
    /// Takes the answer out of `response`, whose headers have this gRPC `status`, if it is one.
    pub(super) fn take<B>(response: &mut Response<B>, status: Option<&Status>) -> Option<Self> {
        let own = GatewayError::of(response.status());
        let relayed = status.and_then(|status| {
            let is_too_large = status.message() == HTTP_TOO_LARGE;
            GatewayError::unmark(response.headers_mut())
                .or(is_too_large.then_some(GatewayError::TooLarge))
        });
        let error = own.or(relayed)?;
        // Another ferry says UNKNOWN, or uses its text for 413, where the gateway gave no status.
        let is_gateways = |status: &&Status| match status.code() {
            Code::Ok => false,
            Code::Unknown => own.is_some(),
            _ => status.message() != HTTP_TOO_LARGE,
        };
        let said = status.filter(is_gateways).map(|status| {
            let metadata = ReplyMetadata {
                headers: None,
                trailers: std::mem::take(response.headers_mut()),
            };
            (status.clone(), metadata)
        });
        Some(Self {
            error,
            is_plain: status.is_none(),
            said,
        })
    }

    /// The status for the callers of `batch`. gRPC's rule is that a `grpc-status` counts, whatever the HTTP status:
    /// <https://github.com/grpc/grpc/blob/master/doc/http-grpc-status-mapping.md>. Clients retry UNAVAILABLE, so
    /// for a write that may have been applied, that status is subject to the rules of a lost connection.
    pub(super) fn into_status(self, batch: Failed) -> Status {
        let Self {
            error,
            is_plain,
            said,
        } = self;
        let (said, mut sent) = said.unzip();
        let own = not_grpc(error.http());
        let status = match (error, said) {
            (GatewayError::TooLarge, Some(said)) => said,
            (GatewayError::TooLarge, None) if batch.form == Asked::Shared && !batch.is_copy => {
                Status::resource_exhausted(own.message())
            }
            // A call that is too large by itself keeps the status that it would get directly.
            (GatewayError::TooLarge, None) => own,
            (_, Some(said)) if said.code() != Code::Unavailable || batch.may_repeat => said,
            (_, None) if batch.may_repeat => Status::unavailable(own.message()),
            // Its size may be the cause, so a retry would meet the same, and the service may apply each attempt.
            (GatewayError::Timeout, _) if batch.entries > 1 => {
                sent = None;
                own
            }
            _ => return Cause::Lost(sent).of(own),
        };
        let failure = GatewayFailure {
            error,
            is_plain,
            sent,
            form: batch.form,
        };
        Cause::Gateway(failure).of(status)
    }
}
