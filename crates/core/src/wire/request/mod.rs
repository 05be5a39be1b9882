//! From callers' messages to one request: scan, partition, merge.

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
