//! Protobuf's and gRPC's bytes. Nothing here knows a plan.

pub mod frame;
pub(super) mod key;
pub(super) mod record;
mod value;

pub use self::{key::*, record::*, value::*};
