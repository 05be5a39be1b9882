//! Low-level protobuf and gRPC encoding, on which the rest of `wire` is built. Nothing here depends
//! on a plan.

pub mod frame;
mod id_shape;
pub(super) mod key;
pub(super) mod record;
mod value;
mod value_path;

pub use self::{id_shape::IdShape, key::*, record::*, value::*, value_path::*};
