//! Makes one `grpc.health.v1` call on one connection, for the pollers and for `check_health`.

use std::time::Duration;

use bytes::BytesMut;
use ferry_wire::frame::{HEADER, framed};
use http::{Request, Uri, header};
use prost::Message as _;
use tonic::Code;
use tonic_health::pb::{
    HealthCheckRequest, HealthCheckResponse, health_check_response::ServingStatus,
};

use crate::upstream::pool::{Connection, ConnectionPool, status_in};

/// How long an address has to answer a poll. It is generous, since a server may keep working on a
/// poll that ferry has cancelled.
pub(super) const POLL_TIMEOUT: Duration = Duration::from_secs(5);
/// The maximum size of a reply.
const MAX_REPLY_BYTES: usize = 1 << 10;

/// A method of the health service.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Method {
    Check,
    /// ferry cancels a Watch after its first message, since a synchronous server spends a thread on
    /// each stream.
    Watch,
}

impl Method {
    const fn path(self) -> &'static str {
        match self {
            Self::Check => "/grpc.health.v1.Health/Check",
            Self::Watch => "/grpc.health.v1.Health/Watch",
        }
    }
}

/// Asks for the status of `service`, and returns that status or the call's error code. Returns
/// `None` if the call breaks off, or if the reply cannot be decoded.
pub(super) async fn ask(
    pool: &ConnectionPool,
    connection: &Connection,
    method: Method,
    service: &str,
) -> Option<Result<ServingStatus, Code>> {
    let (mut calls, _taken) = connection.take_own(&pool.call_count);
    let uri = Uri::builder()
        .scheme(pool.target.scheme.clone())
        .authority(pool.target.authority.clone())
        .path_and_query(method.path());
    let request = Request::post(uri.build().ok()?)
        .header(header::CONTENT_TYPE, "application/grpc")
        .header(header::TE, "trailers")
        .header("grpc-timeout", format!("{}S", POLL_TIMEOUT.as_secs()))
        .header(header::USER_AGENT, "ferry");
    let (answer, mut to) = calls.send_request(request.body(()).ok()?, false).ok()?;
    let service = service.to_owned();
    let message = HealthCheckRequest { service }.encode_to_vec();
    to.send_data(framed(&message), true).ok()?;
    let (head, mut replies) = answer.await.ok()?.into_parts();
    // A proxy sends a plain HTTP 5xx while the replica behind it restarts. Treat that as a
    // transient error, so that polling stays frequent: the connection stays open, and only a poll
    // can show that the replica is back.
    if head.status.is_server_error() && status_in(&head.headers).is_none() {
        return Some(Err(Code::Unknown));
    }
    let mut come = BytesMut::new();
    while let Some(bytes) = replies.data().await {
        let bytes = bytes.ok()?;
        replies.flow_control().release_capacity(bytes.len()).ok()?;
        come.extend_from_slice(&bytes);
        if come.len() > MAX_REPLY_BYTES {
            return None;
        }
        if method == Method::Watch
            && let Some(status) = first_status(&come)
        {
            // Dropping the stream's handles resets it with CANCEL.
            return Some(Ok(status));
        }
    }
    let trailers = replies.trailers().await.ok()?.unwrap_or(head.headers);
    Some(match status_in(&trailers)?.code() {
        Code::Ok => Ok(first_status(&come)?),
        code => Err(code),
    })
}

/// Returns the status in the first message of `reply`, or `None` if that message is incomplete or
/// invalid.
fn first_status(reply: &[u8]) -> Option<ServingStatus> {
    let ([_, length @ ..], rest) = reply.split_first_chunk::<HEADER>()?;
    let message = rest.get(..u32::from_be_bytes(*length) as usize)?;
    Some(HealthCheckResponse::decode(message).ok()?.status())
}
