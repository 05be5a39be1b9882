//! ferry's additions to the `h2` crate, for connections to both clients and upstreams.
//!
//! - `filter` sits between a socket and `h2`. It counts frames, and uses `fields` to repair the
//!   header blocks for which `h2` would reset the stream or close the connection.
//! - `announcement` lets a peer use a larger window before it has acknowledged it.
//! - `inbox` buffers the unread part of a body compactly.
//! - `windows` sizes the receive windows to the bandwidth-delay product of the network path.

mod announcement;
mod fields;
mod filter;
pub(crate) mod frames;
#[cfg(test)]
pub(crate) mod hop;
mod inbox;
#[cfg(test)]
pub(crate) mod long_path;
mod windows;

pub(crate) use fields::{MALFORMED, escaped_authority, field};
pub(crate) use filter::{FrameFilter, GoAway, Received};
pub(crate) use inbox::{Inbox, Unread};
pub(crate) use windows::Windows;
