//! ferry's proxy, which accepts gRPC calls, and batches or forwards them. Its modules follow the
//! path of a call, and each imports only from those to its right:
//!
//! ```text
//! accept ─► route ─► {pipeline, forward} ─► {upstream, clients} ─► {call, http2} ─► learned ─► {breaker, telemetry} ─► memory
//! ```
//!
//! This crate is a part of `ferry`, and has no stable interface of its own.

#![cfg_attr(test, allow(clippy::disallowed_methods))]

pub mod accept;
mod breaker;
pub mod call;
pub mod clients;
mod codec;
mod connected;
pub mod forward;
mod gated;
pub mod health;
mod http2;
pub mod learned;
pub mod memory;
pub mod pipeline;
pub mod route;
pub mod telemetry;
pub mod upstream;
