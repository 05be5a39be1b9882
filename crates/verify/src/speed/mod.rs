//! Measures what an entry costs the server, and how many requests the server works on at once.
//! `steps/profiles.rs` and `steps/limited.rs` write the results into the policy.

pub(crate) mod capacity;
pub(crate) mod cost;
pub(crate) mod timing;
