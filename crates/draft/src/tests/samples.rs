//! Tests which samples `ferry init` drafts, and which of them get a `todo` for the user to resolve.

use serde_json::{Value, json};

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

/// Returns the policy, the descriptors and the samples that `init` makes for a service.
fn drafted(methods: &[&str], types: &str) -> (Policy, Descriptors, String) {
    let home = tempfile::tempdir().unwrap();
    let file = home.path().join("s.proto");
    let methods = methods.concat();
    std::fs::write(&file, format!("{HEAD} service S {{ {methods} }} {types}")).unwrap();
    let descriptors = Descriptors::of(&[file], None).unwrap();
    let inferred = crate::Drafts::of_services(&descriptors, |_| true);
    let items = items(&inferred.rules) + &items(&inferred.equal_reads);
    let yaml = format!("version: 2\nupstream: db:1\ndescriptors: s.proto\nmethods:\n{items}");
    let policy = Policy::load(&yaml, &home.path().join("p.yaml")).unwrap();
    let text = inferred.samples(&policy, &descriptors);
    (policy, descriptors, text)
}

struct Drafts(Vec<Value>);

impl Drafts {
    fn new(methods: &[&str], types: &str) -> Self {
        let (_, _, text) = drafted(methods, types);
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
    let doubted = "rpc BatchDeleteItems(Sweep) returns (Done);";
    let types = format!("{ITEM} message Sweep {{ repeated string ids = 1; bool cascade = 2; }}");
    for user in [equal, doubted] {
        let drafts = Drafts::new(&[CREATE, user], &types);
        drafts.assert_todo("CreateItem", "needs this write");
        assert!(drafts.0.iter().all(|line| line["todo"].is_string()));
    }
}

/// Returns the drafts for a service whose `Item` has the given `fields` after its id and title.
fn with_fields(fields: &str) -> Drafts {
    let types = format!("message Item {{ string id = 1; string title = 2; {fields} }}");
    Drafts::new(&[WRITES, GETS], &types)
}

#[test]
fn the_second_sample_of_a_write_is_full() {
    let drafts = with_fields(
        "optional string note = 3; bytes data = 4; double price = 5; repeated string tags = 6;
         map<string, int32> counts = 7; google.protobuf.Int64Value stock = 8; string email = 9;
         message Size { optional int32 width = 1; } Size size = 10; repeated Size boxes = 11;",
    );
    let full = json!({
        "note": "note {{run}}-b", "data": "{{base64:data {{run}}-b}}", "price": 2,
        "tags": ["{{run}}-b-x4"], "counts": {"sample": 2}, "stock": 2,
        "email": "{{run}}-b@example.invalid", "size": {"width": 2}, "boxes": [{"width": 2}],
    });
    assert_eq!(drafts.of("CreateItem")[1]["optional"], full);
    let changed = &drafts.of("UpdateItem")[1]["optional"];
    for (field, value) in full.as_object().unwrap() {
        assert!(
            changed.get(field).is_some_and(|new| new != value),
            "{field}"
        );
    }
    assert_eq!(
        drafts.of("BatchUpdateItems")[1]["optional"],
        json!({"items": [changed]})
    );
    let full_lines = drafts.0.iter().filter(|line| line["optional"].is_object());
    assert_eq!(full_lines.count(), 4);
}

#[test]
fn a_full_sample_has_nothing_that_may_do_harm() {
    let drafts = with_fields(
"bool force = 3; enum Kind { A = 0; B = 1; } Kind kind = 4; string etag = 5; int32 ttl = 6;
         repeated string image_urls = 7; string state = 8 [(google.api.field_behavior) = OUTPUT_ONLY];
         int32 role = 9; int32 access_level = 10; int64 user_id = 11; int64 parent_id = 12;
         repeated int64 group_ids = 13; int64 owner = 14; int64 sku = 15; int64 expires_at = 16;
         optional string namespace = 17; string request_id = 18; int64 lease_id = 19;
         google.protobuf.BoolValue hidden = 20; repeated Item children = 21; int64 project_id = 22;
         int64 product_id = 23;");
    for line in &drafts.0 {
        assert!(line["optional"].is_null(), "{line}");
    }
}

#[test]
fn a_full_sample_keeps_its_partition_and_its_alternatives() {
    let puts = "rpc PutItem(One) returns (Done); rpc BatchPutItems(Many) returns (Done);";
    let types = "message One { string region = 1; Item item = 2; string comment = 3; }
        message Many { string region = 1; repeated Item items = 2; }
        message Item { string id = 1; oneof body { string text = 2; bytes data = 3; }
          oneof size { int32 grams = 4; int32 litres = 5; } }";
    let drafts = Drafts::new(&[puts], types);
    assert_eq!(
        drafts.of("PutItem")[1]["optional"],
        json!({"item": {"grams": 2}})
    );
}

#[test]
fn an_update_with_a_shared_mask_stays_minimal() {
    let updates = "rpc UpdateItem(One) returns (Item); rpc BatchUpdateItems(Many) returns (Items);";
    let types = "message One { Item item = 1; google.protobuf.FieldMask update_mask = 2; }
        message Many { repeated Item items = 1; google.protobuf.FieldMask update_mask = 2; }
        message Item { string id = 1; string title = 2; string note = 3; }";
    let drafts = Drafts::new(&[CREATE, updates], types);
    assert!(drafts.of("UpdateItem")[1]["optional"].is_null());
}

#[test]
fn a_numeric_reference_names_a_created_record_or_the_first() {
    let types = "message Category { int32 id = 1; }
        message Item { string id = 1; string title = 2; optional int32 category_id = 3; }";
    let drafts = Drafts::new(&[WRITES], types);
    assert_eq!(drafts.of("CreateItem")[1]["optional"]["category_id"], 1);
    assert_eq!(
        drafts.of("UpdateItem")[0]["request"]["category_id"],
        "{{b.category_id}}"
    );

    let create = "rpc CreateCategory(Category) returns (Category);";
    let drafts = Drafts::new(&[WRITES, create], types);
    drafts.assert_finished();
    assert_eq!(
        drafts.of("CreateItem")[1]["optional"]["category_id"],
        "{{a.id}}"
    );
}

#[test]
fn a_write_without_a_key_of_its_own_names_no_old_record() {
    let adds = "rpc AddStock(Item) returns (Done); rpc BatchAddStock(Items) returns (Done);";
    let types = "message Item { int32 pieces = 1; int32 product_id = 2; }";
    assert!(Drafts::new(&[adds], types).of("AddStock")[1]["optional"].is_null());
}

#[test]
fn records_do_not_differ_by_a_numeric_role() {
    let types = "message Item { string id = 1; int32 role = 2; int32 age = 3; }";
    let drafts = Drafts::new(&[WRITES], types);
    let request = &drafts.of("CreateItem")[0]["request"];
    assert_eq!(*request, json!({"id": "{{run}}-a", "age": 1}));
}

#[test]
fn a_batched_read_gets_a_delete_of_its_own_records() {
    let drafts = Drafts::new(&[CREATE, GETS, "rpc DeleteItem(Id) returns (Done);"], ITEM);
    drafts.assert_finished();
    assert_eq!(
        drafts.of("DeleteItem")[0]["request"],
        json!({"id": "{{a.id}}"})
    );
}

#[test]
fn a_put_whose_read_takes_another_key_waits() {
    let methods = "rpc UpsertItem(Item) returns (Done); rpc BatchUpsertItems(Items) returns (Done);
        rpc GetItem(Number) returns (Item);";
    let types =
        "message Item { int32 number = 1; string name = 2; } message Number { int32 number = 1; }";
    for method in ["UpsertItem", "BatchUpsertItems"] {
        Drafts::new(&[methods], types).assert_todo(method, "may overwrite");
    }
}

#[test]
fn a_key_that_is_a_uuid_gets_one() {
    let drafts = Drafts::new(
        &[CREATE, "rpc BatchCreateItems(Items) returns (Items);"],
        "message Item { string uuid = 1; string title = 2; }",
    );
    for line in drafts.of("CreateItem") {
        assert!(
            line["request"]["uuid"]
                .as_str()
                .unwrap()
                .starts_with("{{uuid:"),
            "{line}"
        );
    }
}

#[test]
fn a_read_has_the_whole_key_and_scope_of_its_write() {
    let methods = "rpc PutItem(One) returns (Done); rpc BatchPutItems(Many) returns (Done);
        rpc GetItem(Place) returns (Item);";
    for key in ["key", "device_id", "slug"] {
        let types = format!(
            "message Item {{ string {key} = 1; string text = 2; }}
             message One {{ string realm = 1; Item item = 2; }}
             message Many {{ string realm = 1; repeated Item items = 2; }}
             message Place {{ string realm = 1; string {key} = 2; }}"
        );
        let drafts = Drafts::new(&[methods], &types);
        let write = drafts.of("PutItem")[0];
        assert!(write["todo"].is_null(), "{write}");
        assert_eq!(
            write["request"],
            json!({"realm": "{{run}}", "item": {key: "{{run}}-a", "text": "sample {{run}}-a"}})
        );
        assert_eq!(
            drafts.of("GetItem")[0]["request"],
            json!({"realm": "{{run}}", key: "{{run}}-a"})
        );
    }
}

#[test]
fn drafts_for_a_lift_have_only_the_legacy_form() {
    let file = std::path::Path::new(env!("CARGO_MANIFEST_DIR")).join("../../policies/cluster.yaml");
    let policy = Policy::load(&std::fs::read_to_string(&file).unwrap(), &file).unwrap();
    let text = crate::Drafts::default().samples(&policy, &Descriptors::of(&[], None).unwrap());
    let drafts = Drafts(
        text.lines()
            .map(|line| serde_json::from_str(line).unwrap())
            .collect(),
    );
    drafts.assert_finished();
    for rule in &policy.methods {
        let list = rule.plan.batched_name();
        for line in drafts.of(&rule.path[1..]) {
            let has_list = !line["request"][list].is_null() || !line["optional"][list].is_null();
            assert_eq!(has_list, rule.plan.lift().is_none(), "{line}");
            for lifted in rule.plan.lift().iter().flat_map(|lift| &lift.fields) {
                assert!(line["request"][&lifted.name].is_string(), "{line}");
            }
        }
    }
}

#[test]
fn a_guessed_lift_alone_holds_back_no_draft() {
    let methods = ["rpc SaveItem(Save) returns (Done); rpc GetItem(Id) returns (Item);"];
    let types = |more| {
        format!(
            "{ITEM} message Save {{ string id = 1; string title = 2; repeated Item items = 3; {more} }}"
        )
    };
    let drafts = Drafts::new(&methods, &types(""));
    drafts.assert_finished();
    assert_eq!(
        drafts.of("SaveItem")[0]["request"],
        json!({"id": "{{run}}-a", "title": "sample {{run}}-a"})
    );
    Drafts::new(&methods, &types("uint64 term = 4;")).assert_todo("SaveItem", "term");
}

#[test]
fn each_drafted_write_has_its_own_id() {
    let charges = "rpc Charge(Debit) returns (Done); rpc BatchCharge(Debits) returns (Done);";
    let types =
        "message Debit { string charge_id = 1; string transaction_id = 2; string item_id = 3; }
        message Debits { repeated Debit debits = 1; }";
    let drafts = Drafts::new(&[charges], &[types, ITEM].concat());
    let lines = drafts.of("Charge");
    for field in ["charge_id", "transaction_id"] {
        assert_ne!(lines[0]["request"][field], lines[1]["request"][field]);
    }
}

#[test]
fn an_update_repeats_the_transaction_of_its_record() {
    let item = "message Item { string id = 1; string transaction_id = 2; string title = 3; }";
    let drafts = Drafts::new(&[WRITES, GETS], item);
    let transaction = |line: &&Value| line["request"]["transaction_id"].clone();
    let created = Vec::from_iter(drafts.of("CreateItem").iter().map(transaction));
    for updated in drafts.of("UpdateItem").iter().map(transaction) {
        assert!(
            updated.is_string() && created.contains(&updated),
            "{updated}"
        );
    }
}

#[test]
fn a_second_scope_has_no_hyphen_and_is_found_by_another_spelling() {
    let methods = "rpc CreateItem(Item) returns (Done); rpc BatchCreateItems(Items) returns (Done);
        rpc GetItem(Key) returns (Item);";
    let types = "message Item { string tenant_id = 1; string project_id = 2; string id = 3; }
        message Key { string tenant = 1; string project = 2; string id = 3; }";
    let drafts = Drafts::new(&[methods], types);
    let (create, read) = (drafts.of("CreateItem")[0], drafts.of("GetItem")[0]);
    assert_eq!(create["request"]["project_id"], "{{run}}x2");
    assert_eq!(read["request"]["project"], "{{run}}x2");
    assert_eq!(read["request"]["tenant"], create["request"]["tenant_id"]);
}

#[test]
fn a_recorded_create_keeps_its_transaction_and_its_bytes() {
    let item = "message Item {
        string id = 1; string transaction_id = 2; bytes nonce = 3; string idempotency_key = 4;
    }";
    let (policy, descriptors, _) = drafted(&[WRITES, GETS], item);
    let rule = policy
        .methods
        .iter()
        .find(|it| it.path.ends_with("/CreateItem"));
    let create = descriptors.method("s.S/CreateItem").unwrap();
    let request =
        json!({"id": "a", "transaction_id": "t", "nonce": "AA==", "idempotency_key": "k"});
    let keys = idempotency_keys(&descriptors, &create, rule, &request);
    assert_eq!(keys, ["idempotency_key"]);
}

#[test]
fn a_read_finds_scopes_that_it_calls_by_other_words() {
    let methods = "rpc CreateItem(Item) returns (Done); rpc BatchCreateItems(Items) returns (Done);
        rpc GetItem(Key) returns (Item);";
    let types = "message Item {
          string tenant_id = 1; string organization_id = 2; string collection = 3; string id = 4;
        }
        message Key { string parent = 1; string tenant_id = 2; string org_id = 3; string id = 4; }";
    let drafts = Drafts::new(&[methods], types);
    let (create, read) = (drafts.of("CreateItem")[0], drafts.of("GetItem")[0]);
    for (written, taken) in [
        ("tenant_id", "tenant_id"),
        ("organization_id", "org_id"),
        ("collection", "parent"),
    ] {
        assert!(create["request"][written].is_string(), "{create}");
        assert_eq!(read["request"][taken], create["request"][written], "{read}");
    }
}
