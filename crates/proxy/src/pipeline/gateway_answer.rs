//! Recognises HTTP 413, 502 and 504 from a gateway in front of the upstream, and decides which gRPC
//! status the batch's callers get. `received.rs` detects such an answer, and `deliver.rs` converts
//! it.
//!
//! To the concurrency limit, HTTP 504 is a failed batch whose latency counts, so that a stall does
//! not pile up batches. It is not a timeout, since the gateway's timeout may be far shorter than
//! the callers'.

use http::{Response, StatusCode};
use tonic::{Code, Status};

use crate::{
    call::{Asked, Cause, GatewayError, GatewayFailure, ReplyMetadata, codes::HTTP_TOO_LARGE},
    upstream::pool::not_grpc,
};

/// The messages with which Envoy reports its timeouts. It sends them with HTTP 200 and UNAVAILABLE.
const ENVOY_TIMEOUTS: [&str; 2] = ["upstream request timeout", "stream timeout"];

fn is_envoys_timeout(status: &Status) -> bool {
    status.code() == Code::Unavailable && ENVOY_TIMEOUTS.contains(&status.message())
}

/// An answer with HTTP status 413, 502 or 504, or another ferry's report of such an answer. Envoy's
/// timeouts count as 504.
#[derive(Debug)]
pub(super) struct GatewayAnswer {
    pub(super) error: GatewayError,
    /// Whether the answer has no `grpc-status`, not even one that another ferry has added.
    is_plain: bool,
    /// The gateway's own gRPC status, and the trailers that hold it.
    pub(super) said: Option<(Status, ReplyMetadata)>,
}

/// The properties of the failed batch that decide its status.
#[derive(Clone, Copy, Debug)]
pub(super) struct Failed {
    pub(super) form: Asked,
    pub(super) entries: u32,
    /// Whether the batch is a read, or its method is idempotent.
    pub(super) may_repeat: bool,
    /// Whether the batch is one request on behalf of several equal calls, each of which would have
    /// got the same answer.
    pub(super) is_copy: bool,
}

impl GatewayAnswer {
    /// Extracts the gateway's answer from `response`, or returns `None` if it is not one. `status`
    /// is the gRPC status in the response's headers.
    pub(super) fn take<B>(response: &mut Response<B>, status: Option<&Status>) -> Option<Self> {
        let is_envoys =
            response.status() == StatusCode::OK && status.is_some_and(is_envoys_timeout);
        let own =
            GatewayError::of(response.status()).or(is_envoys.then_some(GatewayError::Timeout));
        let relayed = status.and_then(|_| GatewayError::unmark(response.headers_mut()));
        let error = own.or(relayed)?;
        // Ignore a status that another ferry has made up because the gateway gave none. That is
        // UNKNOWN, or has ferry's message for 413.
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

    /// Returns the status for the callers of `batch`.
    ///
    /// A `grpc-status` takes precedence over the HTTP status, as
    /// <https://github.com/grpc/grpc/blob/master/doc/http-grpc-status-mapping.md> specifies. The
    /// exception is UNAVAILABLE for a write that may have been applied. Clients retry that status,
    /// so the rules for a lost connection apply to it.
    pub(super) fn into_status(self, batch: Failed) -> Status {
        let Self {
            error,
            is_plain,
            said,
        } = self;
        let (said, mut sent) = said.unzip();
        let own = match said.as_ref().filter(|said| is_envoys_timeout(said)) {
            Some(said) => Status::unknown(format!(
                "{}: the batch may have taken effect",
                said.message()
            )),
            None => not_grpc(error.http()),
        };
        let status = match (error, said) {
            (GatewayError::TooLarge, Some(said)) => said,
            (GatewayError::TooLarge, None) if batch.form == Asked::Shared && !batch.is_copy => {
                Status::resource_exhausted(own.message())
            }
            // A call that is too large on its own gets the same status as it would directly.
            (GatewayError::TooLarge, None) => own,
            (_, Some(said)) if said.code() != Code::Unavailable || batch.may_repeat => said,
            (_, None) if batch.may_repeat => Status::unavailable(own.message()),
            // Do not report a lost connection, which invites a retry. The batch's size may have
            // caused the timeout, so a retry would time out too, and the service may apply each
            // attempt.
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
