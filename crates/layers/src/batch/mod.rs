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
mod entry;
mod error;
mod in_flight;
mod model;
#[doc(hidden)]
pub mod reply;
mod schedule;
mod service;
mod settings;
mod split;
mod trace;
mod wakeup;
mod weight;
mod window;
mod worker;

pub use admit::queue::Queue;
pub use admit::reservation::Reservation;
#[doc(hidden)]
pub use admit::shed::Refusals;
#[doc(hidden)]
pub use admit::{
    skip::Skip,
    unsent::{Unsent, UnsentOfKind},
    waiter::Waiter,
};
pub use builder::{Batched, Builder};
pub use callers::Callers;
#[doc(hidden)]
pub use entry::Entry;
pub use entry::{Answering, Batch, Coalesce, HandedOver, PartOf, Sealing, Stages};
pub use error::{BatchError, ShedReason, WithCause};
#[doc(hidden)]
pub use model::shadow::{PartitionLimitOf, Shadow, ShadowBatch, ShadowCall, ShadowRules};
#[doc(hidden)]
pub use model::standalone::{Cut, Flight, Standalone, Step};
#[doc(hidden)]
pub use schedule::latest::Obstacles;
#[doc(hidden)]
pub use schedule::merging::{NotMerging, Reasons};
#[doc(hidden)]
pub use schedule::scheduler::Windowing;
#[doc(hidden)]
pub use schedule::throughput::{Pace, UpstreamState};
pub use service::{Answer, BatchLayer, Batcher};
pub use settings::{Close, QueueSettings, WindowSettings};
#[doc(hidden)]
pub use settings::{KindSettings, Timeout, Wait};
pub use split::{Replicate, Split};
#[doc(hidden)]
pub use trace::TraceContext;
#[doc(hidden)]
pub use weight::Amount;
pub use weight::Weight;
pub use window::ClosedBy;
#[doc(hidden)]
pub use window::latency::{InFlightBatches, LatencyEstimate};
pub use window::partitions::PartitionLimit;
#[doc(hidden)]
pub use window::{Caller, Due, Held, Sealed, Window};

#[cfg(test)]
mod tests;
