//! Tests of running ferry: its command line, start and shutdown, telemetry and deployment files.

mod bypass;
mod calls;
mod causes;
mod command_line;
mod debug_log;
mod deploy;
mod explain;
mod log;
mod memory;
mod pace;
mod page;
mod prometheus;
mod rule_changes;
mod scrape;
mod socket_handover;
mod start_and_drain;
mod traces;
mod unsent;
