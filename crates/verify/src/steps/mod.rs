//! The steps of a verification that call the server. `run.rs` puts them in order.

pub(crate) mod filling;
pub(crate) mod lacks;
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
