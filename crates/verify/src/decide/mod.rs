//! Decides from the recorded trials which keys a rule needs, and whether to enforce it.

pub(crate) mod advice;
pub(crate) mod asks;
mod atomicity;
pub(crate) mod conclusion;
mod coverage;
pub(crate) mod keys;
pub(crate) mod matching;
pub(crate) mod reason;
pub(crate) mod refusals;
#[cfg(test)]
mod tests;
