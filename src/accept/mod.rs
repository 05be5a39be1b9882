//! Where calls arrive: sockets, connections, frames, routes.
//!
//! A [`Server`] accepts connections and guards them, and its [`Dispatcher`] answers their
//! calls. The dispatcher forwards a call, or reads it, inspects it and submits it to a window.
//! On the way there, a call waits for conflicting ones ([`BarrierWait`]) and finds its Raft
//! group ([`Sharded`]).

// A connection: who may connect, the task that serves it, and what its frames may cost.
mod abuse;
mod clients;
mod connection;
mod cooldown;
mod drain;
mod guards;
mod http1;
mod http2_frames;
mod inline;
mod lifecycle;
mod monitor;
mod read_budget;
mod server;
mod stream_table;
mod unix_authority;

// One of its calls: where it goes, who makes it, and what its message holds.
mod call_future;
mod caller;
mod decoders;
mod dispatch;
mod incoming_body;
mod incomplete;
pub mod inflate;
mod inspect;
mod read_body;
mod robustmq;
pub mod route;
mod validate;

// On to the windows: with which other calls, after which ones, and in front of which group.
mod barrier;
mod partition;
mod shard;
mod wait_for_ready;

// Instead of the windows: only observed, or a batch of its own.
mod direct;
mod observe;

// Back to the caller.
mod relayed;
pub mod response;
pub mod status;

pub use barrier::BarrierWait;
pub use call_future::CallFuture;
pub use caller::timeout;
pub(crate) use clients::ClientConnection;
pub(crate) use decoders::DECODERS;
pub use direct::Direct;
pub use dispatch::{DispatchMethod, Dispatcher, Submit};
pub use guards::Guards;
pub use incoming_body::IncomingBody;
pub(crate) use incomplete::{IncompleteMessage, header_bytes};
pub use observe::Observer;
pub use partition::{CallRules, MethodRules, Partition};
pub use response::ResponseBody;
pub use server::Server;
pub use shard::{GroupKey, Sharded};
pub(crate) use validate::Validator;
pub(crate) use wait_for_ready::{WaitForReady, Waiting};
