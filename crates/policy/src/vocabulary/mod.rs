//! What the names of methods, messages and fields mean: private word lists, and one predicate for each question.
//!
//! The lists of `loader` decide what released policies do, and are frozen. The others only shape what `init`
//! drafts, `verify` tries and `check` warns of. Lists that look alike answer different questions, for which a
//! wrong guess has different costs. Prefer a trial or a question to another word.
//!
//! This module imports nothing else of the crate.

mod comments;
mod hazards;
mod keys;
pub(crate) mod loader;
mod methods;
mod name;
mod replies;
mod requests;
mod scopes;
mod secrets;
mod values;

pub(crate) use self::{
    comments::ends_counted_phrase,
    keys::{find_row_key, find_sufficient_key, may_name_call},
    methods::{Likeness, Verb, is_infrastructure},
    name::Name,
};
pub use self::{
    keys::{is_idempotency_key, is_request_id, key_rank},
    replies::{
        Counts, counts, is_clock, is_log_position, is_outcome, may_be_same_value,
        may_need_all_entries, suggests_refusal,
    },
    requests::is_range_word,
    secrets::{may_be_secret, may_hold_secret, only_routes},
};
