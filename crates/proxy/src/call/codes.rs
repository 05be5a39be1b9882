//! The one table of what a status code is about. The limit, the breakers, recovery and the endpoints'
//! health all read it.

use http::HeaderMap;
use tonic::{Code, Status};

use super::{Failure, GatewayError};

/// How servers in C++, Go, Java and Rust say that they will not handle a message because of its size.
const TOO_LARGE: [&str; 3] = ["larger than max", "too large", "exceeds maximum size"];

/// What ferry says for HTTP 413. gRPC maps that to UNKNOWN, and a second tier of release 0.1.8 sends only this text.
pub(crate) const HTTP_TOO_LARGE: &str =
    "the upstream answered with HTTP 413: the request is too large";

/// What a status code is about.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Topic {
    Success,
    /// Whether one record exists. Clients often take that for success.
    Record,
    /// Something else in the request.
    Request,
    Credentials,
    /// The server lacks the method or a feature.
    Feature,
    /// The server failed, perhaps because of the request.
    Server,
    Overload,
    Outage,
    /// The call ran out of time, or was given up.
    Time,
}

impl Topic {
    pub(crate) const fn of(code: Code) -> Self {
        match code {
            Code::Ok => Self::Success,
            Code::NotFound | Code::AlreadyExists => Self::Record,
            Code::InvalidArgument
            | Code::PermissionDenied
            | Code::FailedPrecondition
            | Code::Aborted
            | Code::OutOfRange => Self::Request,
            Code::Unauthenticated => Self::Credentials,
            Code::Unimplemented => Self::Feature,
            Code::Unknown | Code::Internal | Code::DataLoss => Self::Server,
            Code::ResourceExhausted => Self::Overload,
            Code::Unavailable => Self::Outage,
            Code::Cancelled | Code::DeadlineExceeded => Self::Time,
        }
    }

    /// Whether some entries of a batch may be the cause.
    pub(crate) const fn may_blame_entries(self) -> bool {
        matches!(self, Self::Record | Self::Request | Self::Server)
    }

    /// Whether it says only that the upstream cannot serve now. Batching is the remedy for that.
    pub(crate) const fn is_transient(self) -> bool {
        matches!(self, Self::Overload | Self::Outage | Self::Time)
    }
}

/// Whether `status` refuses a message for its size.
pub(crate) fn is_too_large(status: &Status) -> bool {
    matches!(status.code(), Code::ResourceExhausted | Code::OutOfRange)
        && TOO_LARGE.iter().any(|text| status.message().contains(text))
        || status.message() == HTTP_TOO_LARGE
        || Failure::of(status).gateway_error() == Some(GatewayError::TooLarge)
}

/// Whether `status` refuses the caller's credentials, or what they allow.
pub(crate) fn is_denied(status: &Status) -> bool {
    matches!(
        status.code(),
        Code::PermissionDenied | Code::Unauthenticated
    )
}

/// The number of the status in `trailers`.
pub(crate) fn code_in(trailers: &HeaderMap) -> Option<i32> {
    trailers
        .get(Status::GRPC_STATUS)?
        .to_str()
        .ok()?
        .parse()
        .ok()
}
