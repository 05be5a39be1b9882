//! Compares the scanning, merging and splitting of messages with real protobuf decoders. Most plans
//! come from policies.

mod reference;
mod reference_forms;
mod reference_maps;
mod reference_other;
#[allow(dead_code, reason = "the core's own tests use more of it")]
#[path = "../../../wire/src/tests/support.rs"]
mod support;

use bytes::{Bytes, BytesMut};
use ferry_wire::*;

use self::support::*;
