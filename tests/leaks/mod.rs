//! Tests that, by default, nothing reaches the wrong caller, port, log or terminal.

mod callers;
mod default_policy;
mod doors;
mod output;
