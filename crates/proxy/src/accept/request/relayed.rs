//! Builds the dispatcher's responses to batched calls, including the headers and trailers that the
//! upstream sent with the batch's reply.
//!
//! An upstream's error keeps its form: either Trailers-Only, or headers followed by trailers. That
//! matters because clients retry only the first form (gRFC A6).

use std::{convert::Infallible, sync::Arc};

use bytes::Bytes;
use ferry_layers::batch::BatchError;
use ferry_wire::frame;
use futures_util::stream;
use http::{HeaderMap, HeaderName, Response, header};
use http_body::Frame;
use http_body_util::StreamBody;
use tonic::{Status, body::Body};

use super::response::{self, GRPC, OK, ResponseBody, hold_large};
use crate::{
    call::{
        Asked, Cause, GatewayFailure, ReplyMetadata, cause,
        status::{self, PUSHBACK},
    },
    clients::ClientConnection,
    memory,
    pipeline::write_status,
};
use ferry_policy::Shed;

/// Returns a successful response with `message`, and with the `metadata` of the batch's reply.
pub(super) fn success(
    message: &[u8],
    metadata: Option<&ReplyMetadata>,
    to: &Arc<ClientConnection>,
) -> Response<ResponseBody> {
    let Some(metadata) = metadata else {
        return response::message(message);
    };
    if metadata.trailers.is_empty() {
        let mut response = response::message(message);
        let headers = metadata.headers.iter().flatten();
        for (name, value) in headers {
            response.headers_mut().append(name, value.clone());
        }
        return response;
    }
    let mut metadata = metadata.clone();
    metadata.trailers.insert(Status::GRPC_STATUS, OK);
    let message = to.hold_unread(frame::framed(message));
    answer(metadata, [Some(message), None], to)
}

/// Returns a successful response like `success`, but does not copy `message`, which other callers
/// get too.
pub(super) fn shared(
    message: Bytes,
    metadata: Option<&ReplyMetadata>,
    to: &Arc<ClientConnection>,
) -> Response<ResponseBody> {
    let mut metadata = metadata.cloned().unwrap_or_default();
    metadata.trailers.insert(Status::GRPC_STATUS, OK);
    let len = u32::try_from(message.len()).expect("a reply is bounded far below 4 GiB");
    let header = [&[0][..], &len.to_be_bytes()].concat();
    answer(
        metadata,
        [Some(header.into()), Some(to.hold_shared(message))],
        to,
    )
}

/// Returns the response to a call that failed with `error`. `of_reply` is the metadata of the
/// batch's reply, which is used for an error of one entry.
///
/// A shed call's pushback is randomized, so that the callers do not all retry at once.
pub(super) fn failure(
    error: BatchError<Status>,
    rules: &Shed,
    of_reply: Option<&ReplyMetadata>,
    to: &Arc<ClientConnection>,
) -> Response<ResponseBody> {
    let message = rules
        .message
        .as_deref()
        .filter(|_| matches!(error, BatchError::Shed { .. }));
    let mut status = status::of_batch(error, rules.answer, fastrand::f64());
    if let Some(message) = message {
        status = Status::with_metadata(status.code(), message, status.metadata().clone());
    }
    let metadata = match cause(&status) {
        Some(
            Cause::Upstream {
                sent: Some(sent),
                form,
                ..
            }
            | Cause::Gateway(GatewayFailure {
                sent: Some(sent),
                form,
                ..
            }),
        ) => {
            let mut metadata = sent.clone();
            let pushback = status.metadata().as_ref().get(PUSHBACK);
            if let Some(jittered) =
                pushback.filter(|_| *form == Asked::Shared && sent.trailers.contains_key(PUSHBACK))
            {
                metadata.trailers.insert(PUSHBACK, jittered.clone());
            }
            metadata
        }
        Some(Cause::Entry(code)) => {
            let mut metadata = of_reply.cloned().unwrap_or_default();
            // A server sends headers before an error only if it has metadata for them. So use
            // Trailers-Only unless the batch's headers include such metadata.
            let is_own = |headers: &HeaderMap| !headers.keys().all(is_automatic);
            metadata.headers = metadata.headers.filter(is_own);
            write_status(&mut metadata.trailers, *code, &status);
            metadata
        }
        Some(Cause::FailedInReply(_) | Cause::RejectedInReply) => {
            let mut trailers = status.metadata().clone().into_headers();
            write_status(&mut trailers, status.code() as i32, &status);
            ReplyMetadata {
                headers: None,
                trailers,
            }
        }
        _ => return response::status(as_shed(status, rules)),
    };
    answer(metadata, [None, None], to)
}

/// Converts a refusal for lack of memory into the policy's status for shed calls. Returns any other
/// `status` unchanged.
pub(super) fn as_shed(
    status: Status,
    Shed {
        answer: shed,
        message,
    }: &Shed,
) -> Status {
    if !memory::is_refusal(&status) {
        return status;
    }
    let message = message.as_deref().unwrap_or(status.message());
    status::of_shed(message.into(), *shed, memory::HOLD, fastrand::f64())
}

/// Returns whether servers or proxies add this header on their own, so that it is not the
/// application's metadata.
fn is_automatic(name: &HeaderName) -> bool {
    let name = name.as_str();
    matches!(name, "date" | "server") || name.starts_with("grpc-") || name.starts_with("x-envoy-")
}

fn answer(
    ReplyMetadata {
        headers,
        mut trailers,
    }: ReplyMetadata,
    message: [Option<Bytes>; 2],
    to: &Arc<ClientConnection>,
) -> Response<ResponseBody> {
    let (headers, body) = match (headers, message) {
        (None, [None, _]) => (trailers, ResponseBody::Nothing),
        (headers, message) => {
            hold_large(&mut trailers, to);
            let frames = message.into_iter().flatten().map(Frame::data);
            let frames = frames.chain([Frame::trailers(trailers)]);
            let body = StreamBody::new(stream::iter(frames.map(Ok::<_, Infallible>)));
            let body = ResponseBody::Local(Body::new(body).into());
            (headers.unwrap_or_default(), body)
        }
    };
    let mut response = Response::new(body);
    *response.headers_mut() = headers;
    response.headers_mut().insert(header::CONTENT_TYPE, GRPC);
    response
}

#[cfg(test)]
mod tests {
    use std::{collections::HashSet, time::Duration};

    use ferry_layers::{batch::ShedReason, internal::shed_error};
    use ferry_policy::{Guards, ShedAnswer};
    use http::HeaderValue;
    use tonic::Code;

    use super::*;

    #[test]
    fn callers_that_are_shed_together_are_told_to_come_again_at_different_times() {
        let to = ClientConnection::of_a_test(Guards::default());
        let pushback_for = |_| {
            let shed = shed_error(ShedReason::QueueWait, Duration::from_secs(1));
            let answer = ShedAnswer {
                code: Code::ResourceExhausted,
                pushback: true,
            };
            failure(
                shed,
                &Shed {
                    answer,
                    message: None,
                },
                None,
                &to,
            )
            .headers()[status::PUSHBACK]
                .clone()
        };
        let times: HashSet<HeaderValue> = (0..100).map(pushback_for).collect();
        assert!(times.len() > 1, "{times:?}");
    }
}
