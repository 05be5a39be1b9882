//! ferry's load generator, with its own HTTP/2 client. `ferry bench`, `ferry demo` and the
//! benchmarks use it.
//!
//! [`Load::run`] executes a [`LoadPlan`], and returns a [`Report`]. The unit of work is a
//! *session*: a numbered client id with a value, which RobustMQ's `CreateSession` method stores.
//! One call carries one or more sessions. A load can also call any other unary method, with
//! [`Calls`].
//!
//! This crate is a part of `ferry`, and has no stable interface of its own.

#![cfg_attr(test, allow(clippy::disallowed_methods))]

mod acknowledged;
mod answer;
mod arrivals;
mod caller;
mod calls;
mod connection;
mod cpu;
mod frame;
mod http2;
mod lateness;
mod load;
mod message;
mod plan;
mod report;
mod request_head;
mod tally;
#[cfg(test)]
mod tests;
mod timer;
mod upload;

pub use acknowledged::Acknowledged;
pub use arrivals::{Arrivals, Rate};
pub use calls::{Calls, Content};
pub use connection::CONNECT_TIMEOUT;
pub use load::{Load, LoadError};
pub use message::{Messages, Sessions, Values};
pub use plan::{AfterTimeout, Deadline, Form, LoadPlan, PlanError};
pub use report::{LatencyMs, Report, milliseconds};
pub use tally::Progress;
