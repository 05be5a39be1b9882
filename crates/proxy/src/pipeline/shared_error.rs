//! What becomes of an error that ends a whole batch, and that is not traced to one of its calls.

use std::sync::Arc;

use tonic::Status;

use crate::{
    breaker::Breaker,
    call::{Origin, origin},
};

/// Reports `status` to the batch's `breaker`, and returns what the callers get.
pub(super) fn for_callers(status: Status, breaker: Option<&Arc<Breaker>>) -> Status {
    let (Some(Origin::Upstream { is_shared, .. }), Some(breaker)) = (origin(&status), breaker)
    else {
        return status;
    };
    let plan = &breaker.subject.plan;
    if *is_shared || plan.wrap().is_some() && plan.rules().lone_path.is_none() {
        breaker.on_failure(&status, *is_shared);
    }
    status
}
