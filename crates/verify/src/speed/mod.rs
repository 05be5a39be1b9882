//! Measures what an entry costs, and how many requests the server works on at once.

pub(crate) mod capacity;
pub(crate) mod cost;
pub(crate) mod timing;
