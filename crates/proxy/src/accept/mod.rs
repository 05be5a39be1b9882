//! The proxy's client side: accepts connections, guards them, and dispatches their calls.
//!
//! A [`Server`](connection::Server) accepts and guards connections, and a
//! [`Dispatcher`](request::Dispatcher) answers their calls. The dispatcher either forwards a call,
//! or reads it, inspects it and submits it to the [`pipeline`](crate::pipeline).

pub mod connection;
pub(crate) mod guard;
pub mod request;
