//! Tests of the repository itself: the manual, the released Rust API, the scripts and the project's
//! conventions.

mod getting_started;
mod policy_blocks;
mod readme;
mod reference;
#[cfg(feature = "store")]
mod released_paths;
mod setup;
mod tidy;
