//! From one reply to each caller's answer: open, pair, split.

mod copied;
mod doubt;
mod fit;
mod guess;
mod legacy;
mod opened;
mod pairing;
mod part;
mod rows;
mod split;
mod status;
mod summary;
mod tally;

pub use split::{Divided, EntryStatus, Failure, Findings, Parts};
pub use {
    doubt::Doubt,
    fit::{Fields, Trust},
    guess::{Echo, Echoes, Guess},
};
