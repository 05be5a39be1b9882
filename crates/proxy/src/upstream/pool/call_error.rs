//! Turns a failed call into the status that its caller is told, by gRPC's rules for each way in
//! which an HTTP/2 stream can end.
//!
//! Clients retry UNAVAILABLE, so it is used only where the upstream certainly did no work:
//! there was no connection, or the upstream itself says that it did not take the call. A
//! connection that is lost under a call proves nothing, so that call ends as UNKNOWN, unless
//! the policy says that it may be made twice.

use ferry_layers::wire::frame::status_of_http;
use h2::Reason;
use http::{HeaderMap, StatusCode};
use percent_encoding::percent_decode;
use tonic::{Code, Status, metadata::MetadataMap};

use super::connection::ConnectionState;
use crate::{
    call::{Cause, OUTCOME_UNKNOWN, cause, codes::HTTP_TOO_LARGE},
    http2::{MALFORMED, field},
};

/// Why a call has no answer, or only part of one.
#[derive(Clone, Debug)]
pub struct CallError {
    pub status: Status,
    /// The upstream did not start to work on the call, so sending it again is safe.
    pub(crate) unprocessed: bool,
}

/// Whether `status` belongs to a call whose connection was lost under it.
pub(crate) fn is_connection_lost(status: &Status) -> bool {
    matches!(cause(status), Some(Cause::Lost(_)))
}

impl CallError {
    /// There was no connection to be had.
    pub(crate) fn unreachable(upstream: &str, cause: &str) -> Self {
        let status = Status::unavailable(format!("upstream {upstream} cannot be reached: {cause}"));
        Self {
            status: Cause::Unreachable.of(status),
            unprocessed: true,
        }
    }

    /// The call's time was up before it was sent.
    pub(crate) fn late(when: &str) -> Self {
        Self {
            status: Status::deadline_exceeded(format!(
                "the call's deadline passed {when}: it was not sent"
            )),
            unprocessed: false,
        }
    }

    /// By the time there was a connection, nobody waited for the answer any more.
    pub(crate) fn left() -> Self {
        Self {
            status: Status::unavailable(
                "all callers had left before the batch could be sent: it was not sent",
            ),
            unprocessed: false,
        }
    }

    /// The `headers` or trailers of its reply had an illegal field, if they say so.
    pub(crate) fn malformed(upstream: &str, headers: &HeaderMap) -> Option<Self> {
        let why = String::from_utf8_lossy(field(headers, &MALFORMED)?.as_bytes());
        let what = format!("upstream {upstream} sent illegal metadata: {why}");
        Some(Self {
            status: Status::internal(what),
            unprocessed: false,
        })
    }

    /// The call was sent on `connection`, and failed with `error`.
    pub(crate) fn of(upstream: &str, error: &h2::Error, connection: &ConnectionState) -> Self {
        let cause = connection.end_cause().filter(|_| !error.is_reset());
        let cause = cause.unwrap_or_else(|| error.to_string());
        if error.is_remote() && error.is_go_away() {
            // Only calls that the upstream did not touch see this error.
            return Self {
                status: Status::unavailable(format!(
                    "upstream {upstream} is going away and did not take the call: {cause}"
                )),
                unprocessed: true,
            };
        }
        let (code, what) = match error.reason() {
            Some(reason) if error.is_reset() && error.is_remote() => {
                (of_reset(reason), "reset the call")
            }
            Some(_) => (Code::Internal, "violated the HTTP/2 protocol"),
            None => (
                Code::Unknown,
                "was lost after the call was sent, which may have taken effect",
            ),
        };
        let mut status = Status::new(code, format!("upstream {upstream} {what}: {cause}"));
        if error.reason().is_none() {
            status = Cause::Lost(None).of(status);
        }
        Self {
            status,
            unprocessed: error.is_remote() && error.reason() == Some(Reason::REFUSED_STREAM),
        }
    }
}

/// gRPC's table for a stream that the other side reset.
fn of_reset(reason: Reason) -> Code {
    match reason {
        Reason::REFUSED_STREAM => Code::Unavailable,
        Reason::CANCEL => Code::Cancelled,
        Reason::ENHANCE_YOUR_CALM => Code::ResourceExhausted,
        Reason::INADEQUATE_SECURITY => Code::PermissionDenied,
        Reason::STREAM_CLOSED | Reason::HTTP_1_1_REQUIRED => Code::Unknown,
        _ => Code::Internal,
    }
}

/// The status in an upstream's `headers` or trailers, if they have one.
///
/// tonic's own reader makes UNKNOWN of any code if the text is not UTF-8, and panics if the details
/// are not base64. Here such a status keeps its code.
pub(crate) fn status_in(headers: &HeaderMap) -> Option<Status> {
    let code = Code::from_bytes(headers.get(Status::GRPC_STATUS)?.as_bytes());
    let text = headers.get(Status::GRPC_MESSAGE);
    // gRPC allows no text to be thrown away: what is not UTF-8 is replaced.
    let text = text.map_or_else(Default::default, |text| {
        percent_decode(text.as_bytes()).decode_utf8_lossy()
    });
    let metadata = MetadataMap::from_headers(headers.clone());
    let details = metadata.get_bin("grpc-status-details-bin");
    let details = details.and_then(|details| details.to_bytes().ok());
    let details = details.unwrap_or_default();
    Some(Status::with_details_and_metadata(
        code, text, details, metadata,
    ))
}

/// The code that gRPC clients assign to an HTTP status.
pub(super) fn of_http(status: StatusCode) -> Code {
    Code::from(status_of_http(status.as_u16()) as i32)
}

/// What the callers of a batch are told if the answer is plain HTTP. A proxy says 503 if it had
/// no server to pass the batch to, but 502 or 504 if it lost the batch on the way or waited in
/// vain.
pub(crate) fn not_grpc(status: StatusCode) -> Status {
    let text = |what: &str| format!("the upstream answered with HTTP {status}: {what}");
    match status.as_u16() {
        502 | 504 => Status::unknown(text("the batch may have taken effect")),
        429 | 503 => Status::unavailable(text("it is not accepting calls")),
        413 => Status::unknown(HTTP_TOO_LARGE),
        _ => Status::new(of_http(status), text("is it a gRPC service?")),
    }
}

/// Envoy's words for a call that it had passed on and then lost, or gave up waiting for. A call
/// that it could not pass on has others ("connection failure", "overflow").
const LOST_BY_ENVOY: [&str; 7] = [
    "reset reason: connection termination",
    "reset reason: local reset",
    "reset reason: protocol error",
    "reset reason: remote reset",
    "stream timeout",
    "upstream max stream duration reached",
    "upstream request timeout",
];

/// The `status` of an answer that has nothing else, unless a proxy may have lost the call. Envoy
/// says UNAVAILABLE whatever became of a call, and only its words tell whether the service had it.
/// So does nginx as it is mostly set up, in an answer with HTTP's 204, where nothing tells. Kong
/// keeps HTTP's own status beside gRPC's, and it tells as much as in [`not_grpc`].
pub(crate) fn unless_lost(http: StatusCode, status: Status) -> Result<Status, Status> {
    let said = status.message();
    let is_lost = match http.as_u16() {
        _ if status.metadata().contains_key(OUTCOME_UNKNOWN) => true,
        200 => LOST_BY_ENVOY.iter().any(|words| said.contains(words)),
        429 | 503 => false,
        _ => true,
    };
    if is_lost && status.code() == Code::Unavailable {
        return Err(lost_beyond(&status));
    }
    Ok(status)
}

/// The `status` in the trailers of an answer with these `headers`, unless another ferry lost the call.
pub(crate) fn unless_marked(headers: &HeaderMap, status: Status) -> Result<Status, Status> {
    if status.code() == Code::Unavailable
        && (status.metadata().contains_key(OUTCOME_UNKNOWN)
            || headers.contains_key(OUTCOME_UNKNOWN))
    {
        return Err(lost_beyond(&status));
    }
    Ok(status)
}

fn lost_beyond(status: &Status) -> Status {
    let text = format!("{}: the batch may have taken effect", status.message());
    Cause::LostBeyond(None).of(Status::unknown(text))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_status_keeps_its_code_if_its_text_or_its_details_cannot_be_read() {
        let mut headers = HeaderMap::new();
        for (name, value) in [
            ("grpc-status", "3"),
            ("grpc-message", "no key %FF"),
            ("grpc-status-details-bin", "no base64!"),
        ] {
            headers.insert(name, value.parse().expect("a header's value"));
        }
        let status = status_in(&headers).expect("it has one");
        let told = (status.code(), status.message());
        assert_eq!(told, (Code::InvalidArgument, "no key \u{fffd}"));
    }

    #[test]
    fn a_proxys_503_is_unavailable_and_what_it_may_have_passed_on_is_unknown() {
        let told = |status| not_grpc(StatusCode::from_u16(status).expect("a status")).code();
        assert_eq!([429, 503].map(told), [Code::Unavailable; 2]);
        assert_eq!([500, 502, 504].map(told), [Code::Unknown; 3]);
        assert_eq!(
            [404, 401].map(told),
            [Code::Unimplemented, Code::Unauthenticated]
        );
    }

    #[test]
    fn what_envoy_gave_up_waiting_for_may_have_taken_effect_whichever_timeout_it_was() {
        for said in [
            "upstream request timeout",
            "stream timeout",
            "upstream max stream duration reached",
        ] {
            let told = unless_lost(StatusCode::OK, Status::unavailable(said));
            let told = told.expect_err("the service had it");
            assert_eq!(told.code(), Code::Unknown, "{said}");
        }
    }

    #[test]
    fn every_reset_has_the_code_that_grpc_gives_it() {
        for (reason, code) in [
            (Reason::NO_ERROR, Code::Internal),
            (Reason::PROTOCOL_ERROR, Code::Internal),
            (Reason::INTERNAL_ERROR, Code::Internal),
            (Reason::FLOW_CONTROL_ERROR, Code::Internal),
            (Reason::SETTINGS_TIMEOUT, Code::Internal),
            (Reason::FRAME_SIZE_ERROR, Code::Internal),
            (Reason::REFUSED_STREAM, Code::Unavailable),
            (Reason::CANCEL, Code::Cancelled),
            (Reason::COMPRESSION_ERROR, Code::Internal),
            (Reason::CONNECT_ERROR, Code::Internal),
            (Reason::ENHANCE_YOUR_CALM, Code::ResourceExhausted),
            (Reason::INADEQUATE_SECURITY, Code::PermissionDenied),
        ] {
            assert_eq!(of_reset(reason), code, "{reason:?}");
        }
    }

    #[test]
    fn what_the_upstream_may_have_done_is_never_unavailable() {
        for reason in (0..=13).map(Reason::from) {
            let unavailable = of_reset(reason) == Code::Unavailable;
            assert_eq!(unavailable, reason == Reason::REFUSED_STREAM, "{reason:?}");
        }
    }
}
