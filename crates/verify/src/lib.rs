//! `ferry verify`: sends sample requests singly and in batches, compares the answers and the stored
//! records, and can write what it has found into the policy.
//!
//! `steps` sends the samples as they are through the real proxy. `trials` derives further batches
//! from them, and `decide` finds the keys under which their callers get what direct calls do.
//!
//! This crate is a part of `ferry`, and has no stable interface of its own.

mod decide;
mod edit;
mod host;
mod options;
mod owner;
mod record;
mod report;
mod run;
mod samples;
mod speed;
mod steps;
mod trials;
mod verification;

pub use host::{Host, Started};
pub use options::{Commands, Options, address_line, client_address};
pub use record::Recorder;
pub use samples::{
    file::read_input,
    message::encoded,
    run::Placeholders,
    template::{COUNTER, placeholder_warning},
};
pub use trials::server::Unreachable;
pub use verification::{Report, Verification};
