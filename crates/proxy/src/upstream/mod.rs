//! The client side of the proxy: connections to a remote upstream, load balancing, transparent
//! retries, leader tracking and reflection. Both batches and forwarded calls are sent through it.

mod body;
mod client;
mod exchange;
mod late_end;
mod leader;
mod origin;
pub(crate) mod pool;
mod reflection;
mod releases;
mod repeat;
mod replay;
#[cfg(test)]
pub(crate) mod stub;

pub use body::ReplyBody;
pub(crate) use body::RequestBody;
pub use client::RemoteClient;
pub(crate) use client::{EarliestDeadline, GRPC_TIMEOUT, WaitsForReady};
pub use exchange::Replies;
pub(crate) use late_end::read_late_end;
pub use leader::{LeaderCall, LeaderTracker};
pub(crate) use leader::{LeaderHint, MAX_REDIRECTS, lost_leader, no_leader};
pub(crate) use origin::Origin;
pub use reflection::ReflectionError;
pub(crate) use repeat::Repeatable;
