//! The adaptive concurrency limit, which decides how many batches may be in flight.
//!
//! [`LimitLayer`] puts a limiter in front of a tower service. The service is ready only when the
//! limiter grants a permit. A *rule* is the algorithm that adjusts the limit, based on the latency
//! and the outcome of each reply.
//!
//! [`Little`] is the default rule, and [`Algorithm`] lists all built-in rules. Implement [`Rule`]
//! to supply your own.

mod adapter;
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

#[doc(hidden)]
pub use bound_by::BoundBy;
pub(crate) use class::BatchSize;
#[doc(hidden)]
pub use classes::PartitionId;
#[doc(hidden)]
pub use diagnosis::{Bottleneck, Diagnosis, Latencies};
#[doc(hidden)]
pub use forwarded::Forwarded;
pub(crate) use limiter::ClassIndex;
pub use limiter::{Algorithm, LimitSettings};
#[doc(hidden)]
pub use limiter::{Limiter, Sent};
pub use little::Little;
#[doc(hidden)]
pub use little::Mechanism;
#[doc(hidden)]
pub use pace::Pace;
#[doc(hidden)]
pub use permit::Permit;
pub(crate) use permit::SharedLimiter;
#[doc(hidden)]
pub use profile::Profile;
pub use rule::{HeldBack, Outcome, Patience, Rule, Sample};
#[doc(hidden)]
pub use service::Hung;
pub use service::{Classify, Limit, LimitLayer, LimitView, Limited, Load, OkOrFailed, Single};
pub(crate) use state::{ClassState, LimitState, Want};
#[doc(hidden)]
pub use state::{Pacing, PacingRule};
pub(crate) use stragglers::LOST_AFTER;
#[doc(hidden)]
pub use survey::{BatchTime, Measured, Step, Survey};
