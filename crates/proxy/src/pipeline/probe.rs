//! Finds out whether a batch's UNIMPLEMENTED is about its method, or about one of its entries.
//!
//! A server may apply some entries before it refuses another, and the wording does not show that.

use std::time::Duration;

use bytes::Bytes;
use ferry_layers::wire::frame::framed;
use http::Request;
use tokio::time::{Instant, timeout_at};
use tonic::Status;

use super::{
    deliver::Delivery,
    received::{self, Unread},
};
use crate::{
    breaker::{Evidence, Trigger},
    call::Cause,
    upstream::Origin,
};

/// The longest wait for a probe's answer. A stub may share its server's queue with real work.
const PROBE_TIMEOUT: Duration = Duration::from_secs(10);

/// The `status` that `request` got from `origin`. Its cause is [`Cause::NoBatchMethod`] if an empty
/// message gets the same there. Another connection might reach a replica of another version.
/// Where a write method has succeeded, it exists, and a step after its commit may be what fails.
///
/// The message lacks the batch's shared fields too: a server may refuse one of those after its work.
pub(super) async fn examined(
    delivery: Delivery<'_>,
    status: Status,
    origin: Origin,
    request: Request<()>,
    deadline: Option<Instant>,
) -> Status {
    let Some(refusal) = refusal_of(&origin, request.map(|()| framed(&[])), deadline).await else {
        return status;
    };
    let is_same = refusal.code() == status.code() && refusal.message() == status.message();
    let is_read = delivery.method.plan.rules().read;
    if is_same && (is_read || !origin.may_have_served(&delivery.method.path)) {
        return Cause::NoBatchMethod.of(status);
    }
    if !is_read && let Some(breaker) = delivery.batch.requests[0].breaker() {
        if is_same {
            let evidence = Evidence::new(Trigger::Unimplemented, "a batch failed");
            breaker.suspend_all(evidence.with_status(&status).see("call"));
        } else {
            breaker.on_probe_differs(&status);
        }
    }
    status
}

/// The error with which `origin` answers `request`, if it does so in time.
pub(super) async fn refusal_of(
    origin: &Origin,
    request: Request<Bytes>,
    deadline: Option<Instant>,
) -> Option<Status> {
    let refusal = async {
        let mut response = origin.clone().send(request).await?;
        match received::read(&mut response, 0, None, false).await {
            Ok(received) => received.failure,
            Err(Unread::Refused(status)) => Some(status),
            Err(Unread::Broken(_) | Unread::Cut(..) | Unread::TooLarge(_) | Unread::Streams) => {
                None
            }
        }
    };
    let latest = Instant::now() + PROBE_TIMEOUT;
    let end = deadline.map_or(latest, |deadline| deadline.min(latest));
    timeout_at(end, refusal).await.ok()?
}
