//! The manual, the released Rust API, the scripts, and the rules that this repository keeps.

mod getting_started;
mod readme;
mod reference;
mod released_paths;
mod setup;
mod tidy;
