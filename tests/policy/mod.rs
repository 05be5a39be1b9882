//! Tests of writing, checking and reloading a policy.

mod defaults;
mod first_policy;
mod messages;
mod own_store;
mod plain;
mod record;
mod release;
mod reload;
mod schema;
