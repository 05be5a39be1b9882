//! The word lists by which the loader and the proxy interpret names. A name may only make ferry
//! more careful: it keeps calls apart, or raises a question and suggests an answer. The lists by
//! which `ferry init` and `ferry verify` guess are in `ferry-draft`.
//!
//! This module imports nothing from the rest of the crate.

#![allow(missing_docs)]

mod calls;
pub mod loader;

pub use self::calls::is_idempotency_key;
