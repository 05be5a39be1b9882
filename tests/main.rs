//! The integration tests: ferry as its callers and operators see it, and, in `tidy`, the rules that
//! this repository keeps. All of them are one binary, because each binary links RocksDB again.

// Tests that watch a real process have only the real clock.
#![allow(clippy::disallowed_methods)]

mod backup;
mod bad_input;
mod barrier;
mod cancellation;
mod chaos;
mod cluster;
mod cluster_faults;
mod cluster_writes;
mod command_line;
mod connection;
mod crash;
mod deploy;
mod etcd;
mod explain;
mod fairness;
mod first_policy;
mod forwarding;
mod forwarding_faults;
mod forwarding_load;
mod getting_started;
mod groups;
mod guards;
mod health;
mod hot_writes;
mod interop;
mod lifecycle;
mod limited;
mod limiter;
mod linearizable;
mod log;
mod lone_node;
mod metadata;
mod observe;
mod overload;
mod own_forms;
mod own_service;
mod page;
mod process;
mod prometheus;
mod protocol;
mod proxy;
mod python_client;
mod readme;
mod reference;
mod released_paths;
mod reload;
mod replies;
mod restart;
mod robustmq;
mod schema;
mod setup;
mod store_upkeep;
mod support;
mod tidy;
mod tls;
mod traces;
mod unmerged;
mod upgrade;
