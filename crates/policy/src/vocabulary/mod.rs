//! Interprets the names of methods, messages and fields. The word lists are private, and callers
//! use one predicate for each question.
//!
//! The lists in `loader` determine how released policies behave, and are frozen. The other lists
//! mainly affect what `ferry init` drafts, what `ferry verify` tries and what `ferry check` warns
//! about. Beware that `method/reply/` also calls `Name::is_refusal`, `Name::likeness` and
//! `is_outcome` when it loads a policy.
//!
//! Similar lists are kept separate, because they answer different questions, and a wrong guess has
//! a different cost for each. Rather than add a word, prefer to add a trial or to ask the user.
//!
//! This module imports nothing from the rest of the crate.

#![allow(missing_docs)]

mod comments;
mod hazards;
mod keys;
pub mod loader;
mod methods;
mod name;
mod replies;
mod requests;
mod scopes;
mod secrets;
mod values;

pub use self::{
    comments::ends_counted_phrase,
    keys::{find_row_key, find_sufficient_key, may_name_call},
    methods::{Likeness, Verb, is_infrastructure},
    name::Name,
};
pub use self::{
    hazards::{names_holder, names_quantity, names_withdrawal},
    keys::{is_idempotency_key, is_request_id, key_rank, names_attempt, names_key_of},
    replies::{
        Counts, counts, is_clock, is_log_position, is_outcome, may_be_same_value,
        may_need_all_entries, suggests_refusal,
    },
    requests::is_range_word,
    scopes::names_scope,
    secrets::{may_be_secret, may_hold_secret, only_routes},
};
