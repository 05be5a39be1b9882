//! Hostile clients, on loopback: each guard stops the attack that it is for, and everybody
//! else is served meanwhile.

mod attacked;
mod bounds;
mod cost;
#[cfg(feature = "store")]
mod own;
mod unread;
