//! ferry's proxy. Its modules follow a call, and imports run one way:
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
