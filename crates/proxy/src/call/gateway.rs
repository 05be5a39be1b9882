//! The HTTP errors with which a gateway can answer a batch. Here, a *gateway* is any proxy between
//! ferry and the service. `pipeline/gateway_answer.rs` detects these errors, and recovery acts on
//! them.

use http::{HeaderMap, HeaderValue, StatusCode};

use super::{Asked, ReplyMetadata};

/// The trailer in which ferry passes a gateway's HTTP status to another ferry in front of it.
const HTTP_STATUS: &str = "ferry-http-status";

/// An HTTP status that says more about a batch's failure than the accompanying `grpc-status` does.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum GatewayError {
    /// 413: the request exceeds a size limit.
    TooLarge,
    /// 502: the gateway could not reach the service, or lost its connection to it.
    BadGateway,
    /// 504: the gateway stopped waiting, and the service may still be processing the request.
    Timeout,
}

impl GatewayError {
    pub(crate) const fn of(http: StatusCode) -> Option<Self> {
        match http {
            StatusCode::PAYLOAD_TOO_LARGE => Some(Self::TooLarge),
            StatusCode::BAD_GATEWAY => Some(Self::BadGateway),
            StatusCode::GATEWAY_TIMEOUT => Some(Self::Timeout),
            _ => None,
        }
    }

    pub(crate) const fn http(self) -> StatusCode {
        match self {
            Self::TooLarge => StatusCode::PAYLOAD_TOO_LARGE,
            Self::BadGateway => StatusCode::BAD_GATEWAY,
            Self::Timeout => StatusCode::GATEWAY_TIMEOUT,
        }
    }

    /// Adds the error to the `trailers` of a call that may be another ferry's batch.
    pub(crate) fn mark(self, trailers: &mut HeaderMap) {
        trailers.insert(HTTP_STATUS, HeaderValue::from(self.http().as_u16()));
    }

    /// Removes the error that another ferry has added to these `trailers`, and returns it.
    pub(crate) fn unmark(trailers: &mut HeaderMap) -> Option<Self> {
        let value = trailers.remove(HTTP_STATUS)?;
        Self::of(StatusCode::from_bytes(value.as_bytes()).ok()?)
    }
}

/// The details of a batch's failure at a gateway.
#[derive(Clone, Debug)]
pub(crate) struct GatewayFailure {
    pub(crate) error: GatewayError,
    /// Whether the response had only the HTTP status, and no `grpc-status`.
    pub(crate) is_plain: bool,
    /// The gateway's trailers, if the callers get its `grpc-status`.
    pub(crate) sent: Option<ReplyMetadata>,
    pub(crate) form: Asked,
}
