//! The manual, the released Rust API, the scripts, and the rules that this repository keeps.

mod getting_started;
mod policy_blocks;
mod readme;
mod reference;
#[cfg(feature = "store")]
mod released_paths;
mod setup;
mod tidy;
