//! Finds out whether UNIMPLEMENTED is about the method that was called, or about an entry.
//!
//! A server may apply some entries before it refuses another, and the wording does not show that.
//! Nor may ferry ask with a message of its own: an empty list can mean "all".

use std::{sync::Mutex, time::Duration};

use bytes::Bytes;
use ferry_layers::{lock::lock, wire::rules::Rules};
use http::Request;
use tokio::time::{Instant, timeout};
use tonic::Status;

use super::{
    deliver::Delivery,
    received::{self, Unread},
};
use crate::{
    breaker::Event,
    call::{Call, Cause},
    learned::Refusal,
    upstream::Origin,
};

/// How much longer than its batch a probe may take. Some servers never answer a call without a message,
/// and the batch's callers wait meanwhile.
const GRACE: Duration = Duration::from_millis(500);
const MAX_WAIT: Duration = Duration::from_secs(10);
/// A frame that announces two bytes, and breaks off after one that is no protobuf. An empty body would not
/// do: grpc-js 1.3 takes it for an empty message, and runs the handler. Up to 1.8 it ignores the length, so
/// there it is the decoder that refuses this frame.
const NO_MESSAGE: [u8; 6] = [0, 0, 0, 0, 2, 0xff];

/// The connection on which a method last got UNIMPLEMENTED, without having succeeded there. The next trial
/// takes it: one that succeeds on another replica would say nothing of this one.
pub(super) type Suspect = Mutex<Option<Origin>>;

/// A call without a message, so that no handler runs. It takes the connection of the batch that it is
/// about, since another might reach a replica of another version.
pub(super) struct Probe<'a> {
    pub(super) origin: &'a Origin,
    /// When that batch was sent.
    pub(super) sent: Instant,
    pub(super) deadline: Option<Instant>,
}

impl Probe<'_> {
    /// Whether a call with this `head` gets the code and the text of `status`. Silence proves nothing.
    pub(super) async fn confirms(&self, head: Request<()>, status: &Status) -> bool {
        // gRPC C++'s callback API answers a request that it cannot decode with UNIMPLEMENTED and no
        // text, which is also how it and tonic refuse an unknown method. But only the latter comes
        // before the request has ended.
        let is_whole = !status.message().is_empty();
        let request = head.map(|()| Bytes::from_static(&NO_MESSAGE));
        let refusal = async {
            let mut response = self.origin.clone().send(request, is_whole).await?;
            match received::read(&mut response, 0, None, &Rules::default()).await {
                Ok(received) => received.failure,
                Err(Unread::Refused(status)) => Some(status),
                Err(
                    Unread::Broken(_)
                    | Unread::Cut(..)
                    | Unread::Gateway(_)
                    | Unread::TooLarge(_)
                    | Unread::Streams
                    | Unread::Unfinished(_),
                ) => None,
            }
        };
        let Ok(Some(refusal)) = timeout(self.patience(), refusal).await else {
            return false;
        };
        refusal.code() == status.code() && refusal.message() == status.message()
    }

    /// It leaves the callers half of their time, so that they get their batch's status.
    fn patience(&self) -> Duration {
        let usual = (self.sent.elapsed() + GRACE).min(MAX_WAIT);
        let Some(deadline) = self.deadline else {
            return usual;
        };
        usual.min(deadline.saturating_duration_since(Instant::now()) / 2)
    }
}

/// The `status` of a batch with this `head`. Its cause is [`Cause::NoBatchMethod`] if the callers' own
/// calls are to take its place.
pub(super) async fn examined(
    delivery: Delivery<'_>,
    status: Status,
    probe: Probe<'_>,
    head: Request<()>,
) -> Status {
    let first = &delivery.batch.requests[0];
    let has_served = probe.origin.has_served(&delivery.method.path);
    let Some(knowledge) = first.knowledge() else {
        let is_absent = has_served == Some(false) && probe.confirms(head, &status).await;
        return if is_absent {
            Cause::NoBatchMethod.of(status)
        } else {
            status
        };
    };
    // If the caller's own method has refused it too, there is nothing to fall back on.
    let has_own = !knowledge.methods.lacks_own();
    let is_read = delivery.method.plan.rules().read;
    let report = |refusal| {
        knowledge
            .methods
            .on_refusal(first.scope(), refusal, &status)
    };
    let is_trial = delivery.sending.is_trial();
    if has_served.unwrap_or_else(|| knowledge.methods.has_worked()) {
        // The method has run here, so a step after its commit may be what fails.
        if has_own && !is_read {
            report(Refusal::WhereServed { is_trial });
        }
        return status;
    }
    if let Some(suspect) = delivery.suspect {
        *lock(suspect) = Some(probe.origin.clone());
    }
    // Bisection ends in batches of one, which the policy says are not applied.
    let is_rejected =
        delivery.batch.requests.len() == 1 && knowledge.subject.bisects_unimplemented();
    if has_own && (is_read || is_rejected) || probe.confirms(head, &status).await {
        report(Refusal::Absent);
        return Cause::NoBatchMethod.of(status);
    }
    if has_own {
        report(Refusal::Unconfirmed { is_trial });
    } else {
        // The server may have been rolled back to one with the callers' own method.
        knowledge.methods.set_lacks_own(false);
    }
    status
}

/// The `status` of a call with this `head` to its own method. Its cause is [`Cause::NoOwnMethod`] if a
/// batch of one is to take its place.
pub(super) async fn examined_own(
    delivery: Delivery<'_>,
    status: Status,
    probe: Probe<'_>,
    head: Request<()>,
) -> Status {
    let Some(knowledge) = delivery.batch.requests[0].knowledge() else {
        return status;
    };
    if delivery.method.plan.rules().read || probe.confirms(head, &status).await {
        return Cause::NoOwnMethod(status.clone()).of(status);
    }
    knowledge.methods.on_own_refusal(&status);
    status
}

/// Tells the breaker if the connection that refused the batch method of `call` has closed.
pub(super) fn watch(suspect: &Suspect, call: &Call) {
    let is_gone = lock(suspect).as_ref().is_some_and(Origin::is_closed);
    if is_gone && let Some(knowledge) = call.knowledge() {
        knowledge.breaker.on(|| call.scope(), &Event::Reconnected);
    }
}
