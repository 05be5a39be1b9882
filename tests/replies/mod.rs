//! Tests of how ferry divides a batch's reply among its callers, and when it doubts a part.

mod converted;
mod drawn;
mod empty_parts;
mod new_fields;
mod old_replies;
mod order;
mod stated;
mod statuses;
mod two_tiers;
