//! Tests the guards with hostile clients on loopback. Each guard must stop its attack, while other
//! clients are still served.

mod attacked;
mod bounds;
mod cost;
#[cfg(feature = "store")]
mod own;
mod unread;
