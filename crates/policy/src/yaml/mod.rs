//! The YAML layer for policy files and node files. `tree` parses the text and keeps each value's
//! position, `spelling` normalizes the tree, and `Section` reads typed values from it. `fault`
//! collects the errors of all three steps.

mod edit;
pub(crate) mod fault;
mod key;
mod numbers;
mod odd_space;
mod redact;
pub(crate) mod regular_file;
mod section;
pub(crate) mod spelling;
pub(crate) mod tree;
pub(crate) mod units;
mod unknown_key;
mod variables;
mod watch;

pub use fault::{Fault, Faults, Position};
pub(crate) use fault::{Found, nearest};
pub(crate) use key::{Key, Keys, Takes, key, literal, names};
pub(crate) use redact::Redactions;
pub(crate) use section::Section;
#[cfg(test)]
pub(crate) use section::was_asked;
pub(crate) use tree::{At, Node, Value};
pub(crate) use units::{show_duration, show_size};
pub use watch::FileStamp;
pub(crate) use watch::is_settled;
