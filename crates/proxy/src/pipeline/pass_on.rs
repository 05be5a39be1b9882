//! Streams the reply to a batch of equal reads to its callers, if the reply is too slow or too
//! large to buffer. Callers that cannot share the stream have their calls forwarded instead.
//! `grpc.rs` uses this.

use std::sync::Arc;

use bytes::Bytes;
use futures_util::{StreamExt as _, TryStreamExt as _, stream};
use http::{HeaderMap, HeaderName, Response};
use http_body::Frame;
use http_body_util::{BodyStream, StreamBody};
use tokio::time::Instant;
use tonic::{Status, body::Body};

use super::{compress, deliver::Delivery, received::Unfinished};
use crate::{
    call::{Cause, inflate::Encoding, own_metadata::is_echo, tee::Tee},
    upstream::{ReplyBody, pool::is_connection_lost},
};

/// Returns a status whose cause carries the `unfinished` `response` to the callers, or asks for
/// their calls to be forwarded. `deadline` is the deadline that was sent to the upstream.
pub(super) fn pass_on(
    all: Delivery<'_>,
    response: Response<ReplyBody>,
    unfinished: Unfinished,
    deadline: Option<Instant>,
) -> Status {
    let calls = &all.batch.requests;
    let status = Status::internal("the upstream's reply is slow or large, and was not passed on");
    // The reply may be a stream, which `batch_timeout` must not cut short. Check whether the
    // upstream got an earlier deadline than some caller's.
    let is_cut_short = unfinished.trailers.is_none()
        && deadline.is_some_and(|upstream_deadline| {
            calls.iter().any(|call| {
                call.deadline
                    .is_none_or(|own| own > upstream_deadline.into_std())
            })
        });
    if is_cut_short && !unfinished.is_large {
        return Cause::Streams.of(status);
    }
    let codec = Encoding::of(response.headers()).codec();
    let is_readable = codec.is_none() || codec == compress::accepted_by(calls);
    if !is_readable || is_cut_short || all.method.plan.shape().has_call_id() {
        return Cause::PassedOn(Tee::default()).of(status);
    }
    // A large reply goes to only one caller, because several readers would need a buffer.
    let readers = if unfinished.is_large { 1 } else { calls.len() };
    let keep_own = metadata_filter(all);
    let (mut head, rest) = response.into_parts();
    keep_own(&mut head.headers);
    let trailers = unfinished.trailers.map(|all| Ok(Frame::trailers(*all)));
    let rest = stream::iter(trailers)
        .chain(BodyStream::new(rest))
        .map_err(lost_to_unavailable)
        .map_ok(move |mut frame: Frame<Bytes>| {
            frame.trailers_mut().into_iter().for_each(&keep_own);
            frame
        });
    let begun = (!unfinished.begun.is_empty()).then(|| Ok(Frame::data(unfinished.begun)));
    let body = Body::new(StreamBody::new(stream::iter(begun).chain(rest)));
    Cause::PassedOn(Tee::new(&head.headers, body, readers)).of(status)
}

/// Returns a function that removes the metadata keys that the callers of a shared batch must not
/// get.
fn metadata_filter(all: Delivery<'_>) -> impl Fn(&mut HeaderMap) + use<> {
    let records = all.batch.requests.iter().flat_map(|call| &call.record);
    let callers = Vec::from_iter(records.map(|record| Arc::clone(&record.common)));
    let dropped = all.dropped.clone();
    move |metadata| {
        let is_dropped = |name: &&HeaderName| {
            let is_protocol =
                name.as_str().starts_with("grpc-") || *name == http::header::CONTENT_TYPE;
            let own = callers.iter().map(|caller| &caller.own);
            callers.len() > 1 && (!is_protocol && dropped.has(name) || is_echo(name, own))
        };
        for name in Vec::from_iter(metadata.keys().filter(is_dropped).cloned()) {
            metadata.remove(name);
        }
    }
}

/// Turns a lost connection into UNAVAILABLE, since clients may safely retry a read.
fn lost_to_unavailable(status: Status) -> Status {
    if is_connection_lost(&status) {
        return Status::unavailable(status.message());
    }
    status
}
