//! The steps of `ferry verify`. `verification.rs` runs those that prepare the samples and test the
//! lifts, and `run.rs` puts the others in order.

pub(crate) mod filling;
pub(crate) mod lifts;
pub(crate) mod limited;
pub(crate) mod passes;
pub(crate) mod profiles;
pub(crate) mod records;
pub(crate) mod sequential;
pub(crate) mod session;
pub(crate) mod superseded;
pub(crate) mod tried;
pub(crate) mod unordered;
pub(crate) mod write;
