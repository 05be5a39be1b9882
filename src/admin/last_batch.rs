//! Describes a method's last batch for `/plan`: why it was sent when it was, and what limited its
//! size.

use ferry_layers::internal::{BoundBy, ClosedBy, Reasons};

pub(super) fn describe(reasons: Reasons) -> String {
    let due = match reasons.closed_by {
        ClosedBy::Full => "it was full",
        ClosedBy::Linger => "the linger had passed",
        ClosedBy::Deadline => "a call's deadline was near",
        ClosedBy::Drain => "ferry was draining",
        _ => "the pace allowed it",
    };
    let bound = match reasons.bound_by {
        BoundBy::MaxEntries => "window.max_entries",
        BoundBy::MaxBytes => "window.max_bytes",
        BoundBy::Refusal => "the upstream's refusal of a larger batch",
        BoundBy::User => "the breaker or the size of replies",
        BoundBy::Key => "repeated keys",
        BoundBy::FirstCall => "the wait for a first latency sample",
        BoundBy::EntryCost => "the cost of further entries",
        BoundBy::Share => "its share of the batches in flight",
        BoundBy::Growth => "the size that is known to be answered in time",
        BoundBy::Scout => "a scout, which measures the cost of entries",
        _ => "the calls that waited",
    };
    let Reasons {
        calls,
        until_due,
        until_permit,
        ..
    } = reasons;
    format!(
        "a batch of {calls}, limited by {bound}; due after {until_due:.1?}, since {due}; then it waited \
         {until_permit:.1?} for a permit"
    )
}
