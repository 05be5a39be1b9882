//! Tests the errors in `reply.match` and its neighbours, and keys that are messages.

use crate::tests::batches::{Batched, policy};

#[test]
fn rules_that_cannot_work_are_refused_with_the_reason() {
    let get = "selector: store.Store/Get, batched_field: names, lift: {fields: {name: names}}";
    for (call, reply, why) in [
        ("Listed", "records, missing: alone", "needs read: true"),
        (
            "Listed",
            "records, match: {key: {.: id}}",
            "both must be the same",
        ),
        (
            "Listed",
            "records, match: {index: name}",
            "must be an integer",
        ),
        (
            "Listed",
            "records, match: {index: id, key: {.: name}}",
            "must be one of",
        ),
        ("Listed", "records, status: {ok: [1]}", "needs status_field"),
        ("Mapped", "records, match: position", "a map has no order"),
        (
            "Whole",
            "records, errors: [{field: error, bisect: true}]",
            "on_error.atomic",
        ),
        (
            "Whole",
            "records, errors: [{field: error, codes: {1: OK}}]",
            "other than OK",
        ),
        (
            "Whole",
            "records, errors: [{field: error, code: [cause], ok: [FINE]}]",
            "must be a number",
        ),
        (
            "StreamParts",
            "., unwrap: record, fill: {index: id}",
            "only parts",
        ),
    ] {
        let keys =
            format!("{get}, call: store.Store/{call}, reply: {{subresponse_field: {reply}}}");
        let faults = policy(&keys).expect_err(reply).to_string();
        assert!(faults.contains(why), "{reply}: {faults}");
    }
}

#[test]
fn an_entry_key_may_be_a_message_with_a_oneof() {
    let batched = Batched::of(
        "selector: store.Store/Failed, batched_field: items, entry_key: [point], \
         on_duplicate_key: next_batch, reply: replicate",
    );
    let key = |item: &str| {
        let piece = batched.piece(&format!("items {{ {item} }}")).unwrap();
        piece.key_hashes()[0]
    };
    assert_eq!(
        key("point { number: 1 }"),
        key("point { number: 1 } tag: 'x'")
    );
    assert_ne!(key("point { number: 1 }"), key("point { number: 2 }"));
    assert_ne!(key("point { number: 1 }"), key("point { uuid: '1' }"));
}
