//! Turns the reply to a batch into an answer for each caller.
//!
//! `split.rs` has the entry points. It has `opened.rs` parse the reply into its lists, and
//! `pairing.rs` match the parts with the entries. It then writes each caller's reply.

mod copied;
mod doubt;
mod legacy;
mod opened;
mod pairing;
mod part;
mod rows;
mod split;
mod status;
mod tally;

pub use doubt::Doubt;
pub use split::{Divided, EntryStatus, Failure, Findings};
