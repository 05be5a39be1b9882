//! Turns the callers' messages into one upstream request.
//!
//! `scan.rs` validates each message and makes a [`Piece`] of it. `partition.rs` computes the bytes
//! that decide which pieces may share a batch, and `merge.rs` writes those pieces as one message.

mod apart;
mod call_id;
mod entries;
mod merge;
mod partition;
mod piece;
pub(super) mod rows;
mod scan;
mod shard;
mod sort;

pub(super) use self::entries::{Entries, ID_BYTES};
pub use self::{piece::*, shard::*};
