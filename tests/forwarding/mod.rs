//! Tests of forwarded calls, and of gRPC's protocol on every path: connections, TLS and
//! guards.

mod call_ids;
mod client_pings;
mod connection;
mod faults;
mod guards;
mod interop;
mod limited;
mod load;
mod protocol;
mod replicas;
mod tls;
mod transparency;
