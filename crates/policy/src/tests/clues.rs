//! Tests rules without `reply.match`. ferry then checks the order of the parts by the fields that
//! entries and parts have in common. That check must not fail a correct reply whose keys the server
//! assigned or normalized.

use ferry_wire::{Fields, Trust};

use crate::{
    describe::warnings,
    tests::batches::{Answer, Batched, policy},
};

const PUT: &str = "selector: store.Store/Put, call: store.Store/PutAll, batched_field: records";

fn put(more: &str) -> Batched {
    Batched::of(&format!(
        "{PUT}, reply: {{subresponse_field: records{more}}}"
    ))
}

/// Returns the `Put` rule as if single calls had shown that all guessed fields are keys
/// (`are_keys`), or else that they all hold results.
fn tested(are_keys: bool) -> Batched {
    let mut batched = put("");
    let all = Fields::from_iter(0..batched.method.plan.guessed_fields().len());
    batched.trust = Trust::default();
    if are_keys {
        batched.trust.keys = all;
    } else {
        batched.trust.results = all;
    }
    batched
}

/// Answers the batch of `calls` with `parts`, and returns the index of the part that each call
/// gets, or `None` if it gets no part.
fn parts_of(batched: &Batched, calls: &[&str], parts: &[&str]) -> Vec<Option<usize>> {
    let calls: Vec<_> = calls.iter().map(|call| (*call).to_owned()).collect();
    let reply = parts.iter().map(|part| format!("records {{ {part} }}"));
    let answers = batched.answers(&calls, |_| reply.clone().collect());
    let part = |answer: Answer| parts.iter().position(|part| batched.reply(part) == answer);
    answers.into_iter().map(part).collect()
}

#[test]
fn keys_that_the_server_assigns_or_normalises_leave_positions_alone() {
    for (calls, parts) in [
        (["body: 'x'", "body: 'y'"], ["id: 2", "id: 1"]),
        (["name: 'a'", "name: 'b'"], ["name: 'n8'", "name: 'n7'"]),
        (["name: 'A '", "name: 'b'"], ["name: 'a'", "name: 'b'"]),
        (
            ["name: 'A'", "name: 'a'"],
            ["name: 'a' id: 1", "name: 'a' id: 2"],
        ),
        (["name: 'a'", "name: 'b'"], ["name: 's/a'", "name: 's/b'"]),
        (
            ["name: 'a' body: '1'", "name: 'a' body: '2'"],
            ["name: 'a' id: 1", "name: 'a' id: 2"],
        ),
        // The bodies prove the order, although the id assigned to the first entry equals the id
        // that the second entry sent.
        (
            ["id: 5 body: 'x'", "id: 1 body: 'y'"],
            ["id: 1 body: 'x'", "id: 2 body: 'y'"],
        ),
    ] {
        assert_eq!(
            parts_of(&put(""), &calls, &parts),
            [Some(0), Some(1)],
            "{calls:?}"
        );
    }
}

#[test]
fn a_part_with_the_key_of_another_entry_goes_to_that_entry() {
    for (calls, parts) in [
        (["name: 'b'", "name: 'a'"], ["name: 'a'", "name: 'b'"]),
        (["id: 2", "id: 1"], ["id: 1", "id: 2"]),
        (["id: 2", "body: 'x'"], ["", "id: 2"]),
        (["body: 'y'", "body: 'x'"], ["body: 'x'", "body: 'y'"]),
        (["name: 'B'", "name: 'A'"], ["name: 'a'", "name: 'b'"]),
        (["name: 'a'", "name: 'A'"], ["name: 'A'", "name: 'a'"]),
        (["name: 'b'", "name: 'a'"], ["name: 's/a'", "name: 's/b'"]),
        (
            ["name: 'a' id: 2", "name: 'a' id: 1"],
            ["name: 'a' id: 1", "name: 'a' id: 2"],
        ),
    ] {
        assert_eq!(
            parts_of(&tested(true), &calls, &parts),
            [Some(1), Some(0)],
            "{calls:?}"
        );
    }
}

#[test]
fn what_the_keys_leave_open_is_an_error() {
    let calls = ["name: 'me'", "name: 'you'", "name: 'a'"];
    let parts = ["name: 'a'", "name: 'y'", "name: 'z'"];
    assert_eq!(
        parts_of(&put(""), &calls, &parts),
        [None; 3],
        "a may be the answer to me"
    );
    let (calls, parts) = (["id: 5", "id: 1"], ["id: 1", "id: 2"]);
    assert_eq!(
        parts_of(&put(""), &calls, &parts),
        [None, None],
        "assigned, or moved?"
    );
    let trusted = put(", match: position");
    assert_eq!(parts_of(&trusted, &calls, &parts), [Some(0), Some(1)]);
}

#[test]
fn a_result_is_in_doubt_only_where_it_permutes_the_entries() {
    let in_place = [Some(0), Some(1), Some(2)];
    for (field, asked, answered, expected) in [
        ("body", "xyz", "yzx", [None; 3]),
        ("body", "xyz", "yxw", in_place),
        ("body", "xyy", "yxy", in_place),
        ("name", "abc", "bca", [None; 3]),
        ("name", "abc", "bad", [None; 3]),
        ("name", "abc", "bcd", in_place),
    ] {
        let [calls, parts] = [asked, answered].map(|values| {
            let texts = values.chars().zip(1..);
            Vec::from_iter(texts.map(|(value, n)| match values == asked {
                true => format!("{field}: '{value}'"),
                false => format!("{field}: '{value}' id: {n}"),
            }))
        });
        let [calls, parts] = [&calls, &parts].map(|all| Vec::from_iter(all.iter().map(|it| &**it)));
        assert_eq!(
            parts_of(&tested(false), &calls, &parts),
            expected,
            "{field} {answered}"
        );
    }
}

#[test]
fn an_untested_field_that_is_no_id_moves_no_part() {
    let (calls, parts) = (["body: 'y'", "body: 'x'"], ["body: 'x'", "body: 'y'"]);
    assert_eq!(parts_of(&put(""), &calls, &parts), [None, None]);
}

#[test]
fn once_an_upstream_has_reordered_entries_with_one_key_share_no_batch() {
    let sorts = put("");
    let keys = |call| sorts.piece(call).unwrap().match_keys().map(<[u64]>::to_vec);
    assert_eq!(keys("name: 'a'"), None);
    parts_of(
        &sorts,
        &["name: 'b'", "name: 'a'"],
        &["name: 'a'", "name: 'b'"],
    );
    assert_eq!(keys("name: 'a' body: '1'"), keys("name: 'a' body: '2'"));
    assert_ne!(keys("name: 'a'"), keys("name: 'b'"));
}

#[test]
fn a_caller_of_the_batch_form_whose_status_is_left_out_gets_an_error() {
    let batched = Batched::of(
        "selector: build.bazel.remote.execution.v2.ContentAddressableStorage/BatchUpdateBlobs, \
         batched_field: requests, reply: {subresponse_field: responses}",
    );
    let calls =
        [1, 2].map(|size| format!("requests {{ digest {{ hash: 'h' size_bytes: {size} }} }}"));
    let first = "responses { digest { hash: 'h' size_bytes: 1 } }";
    let answers = batched.answers(&calls, |_| vec![first.into()]);
    assert_eq!(answers, [batched.reply(first), Answer::Unmatched]);
}

#[test]
fn check_warns_of_what_it_cannot_verify_and_of_nothing_that_the_policy_confirms() {
    let warned = |keys: &str| warnings(&policy(keys).unwrap()).join("\n");
    let get = "selector: store.Store/Get, batched_field: names, lift: {fields: {name: names}}";
    let unnamed = format!("{get}, call: store.Store/Parallel, reply: {{subresponse_field: records");
    assert!(warned(&format!("{unnamed}}}")).contains("statuses looks like a status"));
    assert_eq!(warned(&format!("{unnamed}, status_field: statuses}}")), "");
    let listed = format!("{get}, call: store.Store/Listed, reply: {{subresponse_field: records}}");
    assert!(warned(&listed).contains("all calls of that batch fail"));
    assert_eq!(warned(&format!("{listed}, read: true")), "");
    let keyless =
        "selector: store.Store/Failed, batched_field: items, reply: {subresponse_field: failures";
    assert!(warned(&format!("{keyless}}}")).contains("cannot verify"));
    assert_eq!(warned(&format!("{keyless}, match: position}}")), "");
}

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
            "records, errors: [{field: error, ok: [FINE]}]",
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
