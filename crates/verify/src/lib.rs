//! `ferry verify`: sends sample requests singly and in batches, compares the answers and the stored
//! records, and can write what it has found into the policy.
//!
//! `passes` sends the samples as they are through the real proxy. `trials` derives further batches
//! from them, and `decide` finds the keys under which their callers get what direct calls do.
//!
//! This crate is a part of `ferry`, and has no stable interface of its own.

mod checklist;
mod decide;
mod diagnosis;
mod edit;
mod filling;
mod host;
mod lacks;
mod lifts;
mod limited;
mod next_steps;
mod options;
mod passes;
mod presumed_writes;
mod profiles;
mod promises;
mod record;
mod refusal_answers;
mod report;
mod samples;
mod sequential;
mod session;
mod speed;
mod summary;
mod superseded;
mod trials;
mod unordered;
mod verification;
mod write;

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
