//! From text to a tree that knows the place of each value, and the errors of a file.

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
pub(crate) use section::Section;
#[cfg(test)]
pub(crate) use section::was_asked;
pub(crate) use tree::{At, Node, Value};
pub(crate) use units::{show_duration, show_size};
pub use watch::FileStamp;
pub(crate) use watch::is_settled;
