//! The rules of scan and merge, one promise for each test, on hand-encoded bytes.

mod forms;
mod hazards;
mod id_shapes;
mod maps;
mod merging;
mod other_forms;
mod sharding;
mod splitting;
mod support;

use bytes::{Bytes, BytesMut};

use self::support::*;
use super::*;
