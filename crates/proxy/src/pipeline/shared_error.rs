//! What becomes of an error that ends a whole batch, and that is not traced to one of its calls.

use std::sync::Arc;

use tonic::{Code, Status};

use crate::{
    breaker::{Breaker, Trigger},
    call::{Origin, origin},
};

/// Reports `status` to the batch's `breaker`, and returns what the callers get.
pub(super) fn for_callers(status: Status, breaker: Option<&Arc<Breaker>>) -> Status {
    let (Some(Origin::Upstream { is_shared, .. }), Some(breaker)) = (origin(&status), breaker)
    else {
        return status;
    };
    if *is_shared && matches!(status.code(), Code::AlreadyExists | Code::NotFound) {
        breaker.suspend_for(
            Trigger::Conflict,
            "a shared batch failed",
            &status,
            "on_error.bisect",
        );
        tracing::debug!(%status, "{}: a shared batch failed", breaker.subject.path);
        // Clients take both for an answer about their own record, and often for success.
        return Status::unknown(
            "the upstream refused this call's batch because of one of its records, which may be \
             another call's; whether this call took effect is unknown. Call again for an answer of its own",
        );
    }
    let plan = &breaker.subject.plan;
    if *is_shared || plan.wrap().is_some() && plan.rules().lone_path.is_none() {
        breaker.on_failure(&status, *is_shared);
    }
    status
}
