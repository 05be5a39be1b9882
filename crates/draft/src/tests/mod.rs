//! Tests of what `ferry init` drafts for whole services.

mod composite_keys;
mod inferred;
mod legacy;
mod roles;
mod samples;

use ferry_policy::*;

use super::*;
