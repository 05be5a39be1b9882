//! Where calls arrive: sockets, connections, frames, routes.
//!
//! A [`Server`](connection::Server) accepts connections and guards them, and its
//! [`Dispatcher`](request::Dispatcher) answers their calls. The dispatcher forwards a call, or reads
//! it, inspects it and submits it to the [`pipeline`](crate::pipeline).

pub mod connection;
pub(crate) mod guard;
pub mod request;
