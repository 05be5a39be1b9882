//! Tests of batching: which calls share a batch, each caller's answer, overload and fairness.

#[cfg(feature = "store")]
mod bad_input;
mod barrier;
mod both_forms;
mod cancellation;
mod cold_start;
mod compression;
mod evidence;
mod fairness;
mod incidents;
mod linger;
mod merging;
mod metadata;
mod observe;
mod overload;
mod own_forms;
pub(crate) mod own_service;
mod replies;
mod tiers;
mod unmerged;
