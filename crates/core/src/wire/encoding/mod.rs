//! Protobuf's and gRPC's bytes. Nothing here knows a plan.

pub mod frame;
mod id_shape;
pub(super) mod key;
pub(super) mod record;
mod value;

pub use self::{id_shape::IdShape, key::*, record::*, value::*};
