//! Single requests in, batches out.
//!
//! Start with [`Builder`], which needs only an async function from many items to many results.
//!
//! [`BatchLayer`] turns a `Service<Batch<Req>>` into a `Service<Req>`. That service is
//! always ready; under overload it refuses a request in `call`, at once. It asks the
//! service below for readiness only when a window is due, and seals the window only when
//! readiness is granted. So a request that was cancelled or has expired while it waited is
//! never sent.
//!
//! ```
//! # extern crate ferry_layers as ferry;
//! use std::{convert::Infallible, sync::Arc};
//! use ferry::batch::{Batch, BatchLayer, Coalesce};
//! use ferry::limit::{LimitLayer, LimitSettings};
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

mod builder;
mod cadence;
mod callers;
mod ceiling;
mod entry;
mod error;
mod flows;
mod in_flight;
mod latency;
mod lateness;
mod leavers;
mod line;
mod merging;
mod overload;
mod pace;
mod partitions;
mod queue;
pub mod reply;
mod reservation;
mod schedule;
mod scheduler;
mod service;
mod settings;
mod shadow;
mod shed;
mod split;
mod standalone;
mod trace;
mod unique_keys;
mod waiter;
mod wakeup;
mod weight;
mod window;
mod worker;

pub use builder::{Batched, Builder};
pub use callers::Callers;
pub use entry::{Answering, Batch, Coalesce, Entry, HandedOver, PartOf, Sealing, Stages};
pub use error::{BatchError, ShedReason};
pub use latency::{InFlightBatches, LatencyEstimate};
#[doc(hidden)]
pub use merging::NotMerging;
pub use pace::{Pace, UpstreamState};
pub use partitions::PartitionLimit;
pub use queue::Queue;
pub use reservation::Reservation;
#[doc(hidden)]
pub use scheduler::Windowing;
pub use service::{Answer, BatchLayer, Batcher};
pub use settings::{Close, QueueSettings, WindowSettings};
pub use shadow::{PartitionLimitOf, Shadow, ShadowBatch, ShadowCall, ShadowRules};
pub use shed::Refusals;
pub use split::{Replicate, Split};
#[doc(hidden)]
pub use standalone::{Cut, Flight, Standalone, Step};
pub use trace::TraceContext;
#[doc(hidden)]
pub use waiter::Waiter;
pub use weight::{Amount, Weight};
pub use window::{Caller, ClosedBy, Due, Held, Sealed, Window};

#[cfg(test)]
mod tests;
