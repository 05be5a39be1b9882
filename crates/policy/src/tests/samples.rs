//! Which samples `init` drafts, and which of them wait for the user.

use serde_json::Value;

use super::*;

const HEAD: &str = "syntax = 'proto3'; package s;
    import 'google/api/field_behavior.proto';
    import 'google/protobuf/field_mask.proto';
    import 'google/protobuf/wrappers.proto';
    message Done {}
    message Id { string id = 1; }
    message Ids { repeated string ids = 1; }
    message Items { repeated Item items = 1; }";
const ITEM: &str = "message Item { string id = 1; string title = 2; }";
const CREATE: &str = "rpc CreateItem(Item) returns (Item);";
const GETS: &str = "rpc GetItem(Id) returns (Item); rpc BatchGetItems(Ids) returns (Items);";
const WRITES: &str = "
    rpc CreateItem(Item) returns (Item); rpc BatchCreateItems(Items) returns (Items);
    rpc UpdateItem(Item) returns (Item); rpc BatchUpdateItems(Items) returns (Items);
    rpc DeleteItem(Id) returns (Done); rpc BatchDeleteItems(Ids) returns (Done);";

struct Drafts(Vec<Value>);

impl Drafts {
    fn new(methods: &[&str], types: &str) -> Self {
        let home = tempfile::tempdir().unwrap();
        let file = home.path().join("s.proto");
        let methods = methods.concat();
        std::fs::write(&file, format!("{HEAD} service S {{ {methods} }} {types}")).unwrap();
        let descriptors = Descriptors::of(&[file], None).unwrap();
        let inferred = infer(&descriptors, false);
        let items = inferred.methods.concat() + &inferred.equal_reads.concat();
        let yaml = format!("version: 2\nupstream: db:1\ndescriptors: s.proto\nmethods:\n{items}");
        let policy = Policy::load(&yaml, &home.path().join("p.yaml")).unwrap();
        let text = draft_samples(&policy, &descriptors, &inferred);
        let lines = text.lines().map(|line| serde_json::from_str(line).unwrap());
        Self(lines.collect())
    }

    fn of(&self, method: &str) -> Vec<&Value> {
        let lines = Vec::from_iter(self.0.iter().filter(|line| line["method"] == method));
        assert!(!lines.is_empty(), "{method} has no draft");
        lines
    }

    fn assert_todo(&self, method: &str, words: &str) {
        for line in self.of(method) {
            let todo = line["todo"].as_str().unwrap_or_default();
            assert!(todo.contains(words), "{line}");
        }
    }

    fn assert_finished(&self) {
        assert!(!self.0.is_empty());
        for line in &self.0 {
            assert!(line["todo"].is_null(), "{line}");
        }
    }
}

#[test]
fn ordinary_services_have_no_todo() {
    for writes in [
        WRITES,
        CREATE,
        "rpc PutItem(Item) returns (Done);",
        "rpc Place(Item) returns (Item); rpc PlaceAll(Items) returns (Items);",
    ] {
        Drafts::new(&[writes, GETS], ITEM).assert_finished();
    }
    let counts = "rpc Increment(Item) returns (Item); rpc BatchIncrement(Items) returns (Items);";
    Drafts::new(&[counts], ITEM).assert_finished();
}

#[test]
fn an_unpaired_write_is_sent_only_for_a_batched_read() {
    let sets = "rpc SetItem(Item) returns (Item); rpc SetItems(Items) returns (Items);";
    Drafts::new(&[sets], ITEM).assert_todo("SetItem", "paste");
    let drafts = Drafts::new(&[sets, GETS], ITEM);
    drafts.assert_finished();
    assert_eq!(drafts.of("GetItem")[1]["request"]["id"], "{{b.id}}");
    assert!(drafts.0.iter().all(|line| line["method"] != "SetItems"));
}

#[test]
fn a_doubted_write_has_a_todo() {
    let types = "message Item { uint64 index = 1; bytes command = 2; }
        message Append { uint64 term = 1; repeated Item entries = 2; }";
    let drafts = Drafts::new(&["rpc AppendEntries(Append) returns (Done);"], types);
    drafts.assert_todo("AppendEntries", "doubts this write: term");
}

#[test]
fn no_write_guesses_an_enum() {
    let types = "enum Role { UNSET = 0; ADMIN = 1; MEMBER = 2; }
        message Item { string id = 1; Role role = 2 [(google.api.field_behavior) = REQUIRED]; }";
    let drafts = Drafts::new(&[WRITES, GETS], types);
    for method in ["CreateItem", "BatchCreateItems", "UpdateItem"] {
        drafts.assert_todo(method, "ADMIN, MEMBER");
    }
    drafts.assert_todo("GetItem", "uses a sample");
    assert_eq!(drafts.of("CreateItem")[0]["request"]["role"], "UNSET");
}

#[test]
fn a_create_that_no_batched_method_needs_has_a_todo() {
    let equal = "rpc GetItem(Id) returns (Item) { option idempotency_level = NO_SIDE_EFFECTS; }";
    let doubted = "rpc DeleteItems(Ids) returns (Count);";
    let types = format!("{ITEM} message Count {{ int32 deleted = 1; }}");
    for user in [equal, doubted] {
        let drafts = Drafts::new(&[CREATE, user], &types);
        drafts.assert_todo("CreateItem", "needs this write");
        assert!(drafts.0.iter().all(|line| line["todo"].is_string()));
    }
}
