//! Merges single requests into batches.
//!
//! Start with [`Builder`], which needs only an async function from many items to many results.
//!
//! [`BatchLayer`] turns a `Service<Batch<Req>>` into a `Service<Req>`. That service is always
//! ready; under overload, `call` sheds a request at once. Requests wait in a queue, the *window*,
//! until their batch is due. The layer then polls the service below for readiness, and cuts the
//! batch from the window only once that service is ready. A request that is cancelled or expires
//! while it waits is therefore never sent.
//!
//! ```
//! use std::{convert::Infallible, sync::Arc};
//! use ferry_layers::batch::{Batch, BatchLayer, Coalesce};
//! use ferry_layers::limit::{LimitLayer, LimitSettings};
//! use tower::{ServiceBuilder, ServiceExt, service_fn};
//!
//! /// Every request may share a batch with every other one.
//! struct Together;
//! impl Coalesce<u64> for Together {
//!     type Partition = ();
//!     fn partition(&self, _: &u64) {}
//! }
//!
//! # tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap().block_on(async {
//! let squares = ServiceBuilder::new()
//!     .layer(BatchLayer::new(Arc::new(Together)))
//!     .layer(LimitLayer::new(LimitSettings::default()))
//!     .service(service_fn(|batch: Batch<u64>| async move {
//!         // One call for all of them; the answers in the same order.
//!         Ok::<_, Infallible>(batch.requests.iter().map(|n| n * n).collect::<Vec<_>>())
//!     }));
//!
//! let answers = futures_util::future::join_all((0..10).map(|n| squares.clone().oneshot(n))).await;
//! let answers: Vec<u64> = answers.into_iter().map(Result::unwrap).collect();
//! assert_eq!(answers, [0, 1, 4, 9, 16, 25, 36, 49, 64, 81]);
//! # });
//! ```

mod admit;
mod builder;
mod callers;
mod coalesce;
mod entry;
mod error;
mod in_flight;
mod model;
mod reply;
mod schedule;
mod scheduling;
mod service;
mod settings;
mod split;
mod trace;
mod wakeup;
mod weight;
mod window;
mod worker;

pub use builder::{Batched, Builder};
pub use coalesce::Coalesce;
pub use entry::{Batch, PartOf};
pub use error::{BatchError, ShedReason, WithCause};
pub use service::{Answer, BatchLayer, Batcher};
pub use settings::{Close, QueueSettings, WindowSettings};
pub use split::Split;
pub use weight::Weight;

pub(crate) use internal::*;

/// The items of this module that [`crate::internal`] exports.
pub(crate) mod internal {
    pub use super::{
        admit::{
            queue::Queue,
            reservation::Reservation,
            shed::Refusals,
            skip::Skip,
            unsent::{Unsent, UnsentOfKind},
            waiter::Waiter,
        },
        callers::Callers,
        entry::{BatchExt, Entry, HandedOver},
        error::shed_error,
        model::{
            shadow::{PartitionLimitOf, Shadow, ShadowBatch, ShadowCall, ShadowRules},
            standalone::{Cut, Flight, Standalone, Step},
        },
        schedule::{
            latest::Obstacles,
            merging::{NotMerging, Reasons},
            scheduler::Windowing,
            throughput::{Spacing, UpstreamState},
        },
        scheduling::{Answering, Scheduling, Sealing, Stages},
        service::{AnswerExt, BatchLayerExt, BatcherExt},
        settings::{KindSettings, Timeout, Wait},
        split::Replicate,
        trace::TraceContext,
        weight::Amount,
        window::{
            Caller, ClosedBy, Due, Held, Sealed, Window,
            latency::{InFlightBatches, LatencyEstimate},
            partitions::PartitionLimit,
        },
    };
}

#[cfg(test)]
mod tests;
