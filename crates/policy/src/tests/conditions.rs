//! Tests `unbatchable_if` with `is: empty` on fields outside the entries, in each form of a
//! request.

use std::fs;

use ferry_wire::{Reason, Scan};

use super::*;

const PROTO: &str = r#"syntax = "proto3"; package store;
service Store {
  rpc Set(Sets) returns (Done);
  rpc Send(Envelope) returns (Done);
  rpc Put(One) returns (Done);
}
message Sets { repeated Set sets = 1; optional bool wait = 2; Options options = 3; oneof how { bool fast = 4; } }
message Options { bool sync = 1; }
message Set { string key = 1; }
message Envelope { Sets body = 1; bool wait = 2; }
message One { string key = 1; optional bool wait = 2; }
message Done {}
"#;
const LIFTED: &str = "selector: store.Store/Put, call: store.Store/Set, batched_field: sets, \
                      lift: {fields: {key: key}}, share: {wait: wait}";
const WAIT: &[u8] = &[2 << 3, 1];
const NO_WAIT: &[u8] = &[2 << 3, 0];

/// Builds a policy whose only rule has the settings `keys`, and leaves calls unbatched if `field`
/// is empty. Returns the folder that holds the .proto file, and the policy's source and text.
fn unbatched_without(field: &str, keys: &str) -> (tempfile::TempDir, Source, String) {
    let folder = tempfile::tempdir().unwrap();
    fs::write(folder.path().join("store.proto"), PROTO).unwrap();
    let source = Source::new(folder.path().join("p.yaml"), AddressOverrides::default());
    let yaml = format!(
        "version: 2\nupstream: 127.0.0.1:1\ndescriptors: [store.proto]\n\
         methods:\n- {{{keys}, apart_by: [], unbatchable_if: [{{field: {field}, is: empty}}]}}\n"
    );
    (folder, source, yaml)
}

fn policy(field: &str, keys: &str) -> Result<Policy, String> {
    let (_folder, source, yaml) = unbatched_without(field, keys);
    source.load(&yaml).map_err(|faults| faults.to_string())
}

fn len(number: u8, value: &[u8]) -> Vec<u8> {
    [&[number << 3 | 2, value.len() as u8], value].concat()
}

fn entry() -> Vec<u8> {
    len(1, &len(1, b"k"))
}

fn merges(method: &Method, records: &[&[u8]]) -> bool {
    match method.plan.scan(&records.concat().into()) {
        Ok(Scan::Merge(_)) => true,
        Ok(Scan::Alone(Reason::Condition, _)) => false,
        other => panic!("{other:?}"),
    }
}

/// Asserts that `method` merges a request with `entries` only if the last occurrence of `wait` is
/// true.
fn assert_needs_wait(method: &Method, entries: &[u8]) {
    assert!(merges(method, &[entries, WAIT]));
    assert!(merges(method, &[NO_WAIT, entries, WAIT]));
    assert!(!merges(method, &[entries]));
    assert!(!merges(method, &[entries, NO_WAIT]));
    assert!(!merges(method, &[WAIT, entries, NO_WAIT]));
    let padded_false = [2 << 3, 0x80, 0];
    assert!(!merges(method, &[entries, &padded_false]));
}

#[test]
fn the_last_value_of_a_flag_beside_the_entries_decides() {
    for (keys, entries) in [
        ("selector: store.Store/Set, batched_field: sets", entry()),
        (
            "selector: store.Store/Send, batched_field: body.sets",
            len(1, &entry()),
        ),
        (LIFTED, len(1, b"k")),
    ] {
        let policy = policy("wait", keys).unwrap();
        assert_needs_wait(&policy.methods[0], &entries);
        assert!(describe(&policy).contains("wait is empty"), "{keys}");
    }
}

#[test]
fn a_flag_in_an_absent_message_is_empty() {
    let keys = "selector: store.Store/Set, batched_field: sets";
    let policy = policy("options.sync", keys).unwrap();
    let method = &policy.methods[0];
    let sync = |value| len(3, &[1 << 3, value]);
    assert!(merges(method, &[&entry(), &sync(1)]));
    assert!(!merges(method, &[&entry()]));
    assert!(!merges(method, &[&entry(), &len(3, b"")]));
    assert!(!merges(method, &[&entry(), &sync(1), &sync(0)]));
}

#[test]
fn a_flag_in_the_message_around_the_entries_decides() {
    let keys = "selector: store.Store/Send, batched_field: body.sets";
    let policy = policy("body.wait", keys).unwrap();
    let method = &policy.methods[0];
    let waiting = len(1, &[&entry(), WAIT].concat());
    assert!(merges(method, &[&waiting]));
    assert!(!merges(method, &[&len(1, &entry()), WAIT]));
    assert!(!merges(method, &[&waiting, &len(1, NO_WAIT)]));
}

#[test]
fn a_gateway_keeps_the_condition_on_a_shared_field() {
    let (_folder, source, yaml) = unbatched_without("wait", LIFTED);
    let policy = source.load(&yaml).unwrap();
    let descriptors = Descriptors::of(&policy.descriptor_files, None).unwrap();
    let tiers = Tiers::of(&policy, &source, &descriptors).unwrap();
    let gateway = source.load(&tiers.gateway(None).unwrap()).unwrap();
    let mut methods = gateway.methods.iter();
    let batch = methods.find(|method| method.path.ends_with("/Set"));
    assert_needs_wait(batch.unwrap(), &entry());
}

#[test]
fn conditions_that_cannot_be_judged_are_refused() {
    let keys = "selector: store.Store/Send, batched_field: body.sets";
    for (field, error) in [
        ("body", "body: holds the entries"),
        ("body.sets", "body.sets: holds the entries"),
        ("body.fast", "body.fast: is part of the oneof how"),
        ("wiat", "did you mean wait?"),
    ] {
        let faults = policy(field, keys).unwrap_err();
        assert!(faults.contains(error), "{faults}");
    }
}
