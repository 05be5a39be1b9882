//! Tests that a call through ferry behaves like a direct one, except as
//! docs/guarantees.md lists.
//!
//! `differential` compares the two for generated calls. The other tests cover behaviour that has no
//! direct counterpart, such as bounds, timeouts, outages and HTTP/1.1.

mod cases;
mod certificates;
mod clients;
mod deadlines;
mod differential;
mod egress;
mod hop;
mod http1;
mod keep_alive;
mod odd_headers;
mod odd_servers;
mod replay;
mod replies;
mod routes;
mod trace_context;
mod unreadable;
mod wait_for_ready;
