//! A batched call behaves like a direct one in everything but speed.
//!
//! `differential` compares the two for generated calls. The other tests assert what has no direct
//! counterpart: bounds, timeouts, outages and HTTP/1.1.

mod cases;
mod clients;
mod deadlines;
mod differential;
mod echo;
mod http1;
mod keep_alive;
mod replay;
mod replies;
mod sidecar;
mod unreadable;
mod wait_for_ready;
