//! Merges requests, and splits replies, as bytes: nothing is decoded.
//!
//! A [`Plan`] is what remains of a policy's names once they are resolved: field numbers and
//! kinds. [`Plan::scan`] walks a call's message once and says whether it may share a batch.
//! [`Plan::merge`] writes many messages as one, and [`Plan::split`] gives each caller its part
//! of the reply. A message travels in a gRPC frame ([`frame`]).
//!
//! A message holds its entries in one of these forms ([`Form`]): any number of them in a repeated
//! field (the batch form), which may lie in another message; a single one whose fields are at the
//! top level (the older single form, or the request of another method); or a single one that is
//! the whole request, wrapped for another method.
//!
//! All of this works on the encoded bytes, because decoding, cloning and encoding a request
//! would cost more than everything else that ferry does with it, and because concatenating
//! protobuf messages already means "append the repeated field".
//!
//! The module is pure: no clock, no IO, no lock, no descriptor library. Whoever has the
//! descriptors (the policy loader, or a library's user by hand) fills a [`Shape`], and nothing
//! here depends on where it came from.

mod entries;
mod error;
pub mod frame;
mod key;
mod learned_size;
mod maps;
mod marks;
mod merge;
mod message_type;
mod opened;
mod pairing;
mod part;
mod partition;
mod piece;
mod plan;
mod record;
mod rows;
#[doc(hidden)]
pub mod rules;
mod scan;
mod shape;
mod shard;
mod split;
mod status;
mod value;

pub use error::{PlanError, ScanError, SplitError};
pub use key::key_hash;
pub use piece::{Form, Piece, Reason, Scan};
pub use plan::Plan;
pub use record::{Malformed, Record, Records, WireType, records};
pub use shape::{
    Condition, Expected, Field, FieldState, Fill, KeyUse, Kind, Lift, LiftedField, Made, Message,
    NonPortable, ReplyCheck, ReplyShape, Require, Shape, SharedField, SplitShape, StatusShape,
    Wrap,
};
pub use shard::{Placement, group_of};
pub use split::{EntryStatus, Parts};

#[cfg(test)]
mod tests;
