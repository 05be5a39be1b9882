//! The adaptive concurrency limit, which decides how many batches may be in flight.
//!
//! [`LimitLayer`] puts a limiter in front of a tower service. The service is ready only when the
//! limiter grants a permit. A *rule* is the algorithm that adjusts the limit, based on the latency
//! and the outcome of each reply.
//!
//! [`Algorithm`] lists the rules.

mod aimd;
pub(crate) mod ask;
mod bound_by;
mod class;
pub(crate) mod classes;
mod diagnosis;
mod fixed;
mod forwarded;
mod gradient2;
mod limiter;
mod linger;
mod little;
mod overlap;
mod pace;
mod permit;
mod profile;
mod rule;
mod service;
mod state;
mod stragglers;
mod survey;
mod vegas;

pub use limiter::{Algorithm, LimitSettings};
pub use rule::Outcome;
pub use service::{Classify, Limit, LimitLayer, LimitView, Limited, Load, OkOrFailed, Single};

pub(crate) use class::BatchSize;
pub(crate) use internal::*;
pub(crate) use limiter::ClassIndex;
pub(crate) use permit::SharedLimiter;
pub(crate) use state::{ClassState, LimitState, Want};
pub(crate) use stragglers::LOST_AFTER;

/// The items of this module that [`crate::internal`] exports.
pub(crate) mod internal {
    pub use super::{
        bound_by::BoundBy,
        classes::PartitionId,
        diagnosis::{Bottleneck, Diagnosis, Latencies},
        forwarded::Forwarded,
        limiter::{Limiter, Sent},
        little::{Little, Mechanism},
        pace::Pace,
        permit::Permit,
        profile::Profile,
        rule::{HeldBack, Patience, Rule, Sample},
        service::{Hung, LimitLayerExt, LimitViewExt},
        state::{Pacing, PacingRule},
        survey::{BatchTime, Measured, Survey, SurveyStep},
    };
}
