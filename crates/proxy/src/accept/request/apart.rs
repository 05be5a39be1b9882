//! Sends the unbatched calls that need the pipeline: legacy calls whose reply ferry must read, and,
//! during a bypass, writes with a call id that it may have to convert.
//!
//! Such a call is admitted like any other single call, so its method's entry under `limited`
//! applies, and it does not queue among the method's batches.

use std::{pin::pin, sync::Arc};

use futures_util::FutureExt as _;

use super::{
    call_future::{Arrived, Step},
    dispatch::Dispatcher,
};
use crate::{
    call::{Call, CallRecord, Identity, Submit},
    clients::header_bytes,
    memory::Charge,
    route::{caller, decide::Reason},
};

impl<S: Submit> Dispatcher<S> {
    /// Submits `call`, the scanned form of `arrived`, once it is admitted. It is unbatched for this
    /// `reason`.
    pub(super) fn submit_apart(
        self: &Arc<Self>,
        arrived: &Arrived,
        call: Call,
        reason: Reason,
        entries: u32,
        charge: Charge,
    ) -> Step<S::Answer> {
        let Arrived {
            route, head, body, ..
        } = arrived;
        let size = || {
            let identity = caller::identity(&self.metadata, head);
            (
                identity.as_deref().map_or(0, Identity::flow),
                call.piece.held_bytes() + header_bytes(&head.headers),
            )
        };
        let admit = route.admit(call.deadline, false, route.is_limited().then_some(size));
        let (dispatcher, route) = (Arc::clone(self), Arc::clone(route));
        let (from, uri) = (Arc::clone(body.from()), head.uri.clone());
        let response = async move {
            let _charge = charge;
            let (method, deadline, record) = (call.method, call.deadline, call.record.clone());
            let record = record.as_deref();
            let admit = match admit {
                Ok(admit) => Ok(admit),
                Err(ticket) => Arc::clone(&route).queue(ticket, None).await,
            };
            let mut in_flight = match admit {
                Ok(admit) => route.on_sent(admit, uri.path()),
                Err(error) => {
                    let metrics = &dispatcher.methods[method].metrics;
                    metrics.on_alone(reason.label(), entries);
                    let wants_explain = record.is_some_and(CallRecord::wants_explain);
                    return dispatcher.not_admitted(error, wants_explain, &from);
                }
            };
            let reply = |outcome| dispatcher.reply(method, entries, record, outcome, &from);
            let response = pin!(dispatcher.batched.submit(call).map(reply));
            in_flight.during(deadline, response).await
        };
        Step::Forwarding {
            response: response.boxed(),
        }
    }
}
