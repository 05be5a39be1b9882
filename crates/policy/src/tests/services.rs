//! Tests policies for services that are not built into ferry, whose descriptors come from .proto
//! files or compiled descriptor sets.

use std::fs;

use bytes::Bytes;
use ferry_wire::Scan;
use prost_reflect::prost_types;

use super::*;

const PROTO: &str = r#"syntax = "proto3"; package shop; import "shop/common.proto";
service Orders { rpc Place(PlaceRequest) returns (PlaceReply); rpc Watch(PlaceRequest) returns (stream PlaceReply); }
message PlaceRequest { repeated Order orders = 4; string shop = 1; repeated string notes = 2; }
message PlaceReply {}
message Old { message Line {} string id = 5; Address to = 6; map<string, Order> gifts = 8; }
message Odd { string id = 5; Address to = 6; int32 count = 7; map<int32, Order> odd = 9; }"#;
const COMMON: &str = r#"syntax = "proto3"; package shop;
message Order { string id = 1; Address to = 2; sint32 count = 3; repeated fixed32 parts = 4; map<string, Order> gifts = 5; }
message Address { string town = 1; }"#;
const SHOP: &str = "version: 2\nupstream: {endpoints: [http://127.0.0.1:1]}\ndescriptors: [DESCRIPTORS]\nmethods:\n\
    - {selector: shop.Orders/METHOD, batched_field: orders, entry_key: [id], require: [id, to], LIFT}\n";

/// Creates a folder with two .proto files. `shop/orders.proto` imports `shop/common.proto` by its
/// path from the folder's root.
fn shop() -> tempfile::TempDir {
    let folder = tempfile::tempdir().expect("a temporary directory can be made");
    fs::create_dir(folder.path().join("shop")).expect("it is empty");
    fs::write(folder.path().join("shop/orders.proto"), PROTO).expect("it is writable");
    fs::write(folder.path().join("shop/common.proto"), COMMON).expect("it is writable");
    folder
}

fn load_shop(folder: &Path, descriptors: &str, method: &str, lift: &str) -> Result<Policy, Faults> {
    let yaml = SHOP
        .replace("DESCRIPTORS", descriptors)
        .replace("METHOD", method)
        .replace("LIFT", lift);
    super::batches::load_draft(&yaml, &folder.join("policy.yaml"))
}

#[test]
fn a_service_that_nobody_here_has_seen_is_described_by_its_proto_file() {
    let folder = shop();
    let lift = "lift: {from: Old, fields: {id: id, to: to, gifts: gifts}}";
    let policy = load_shop(folder.path(), "shop/orders.proto", "Place", lift).expect("it is sound");
    let plan = &policy.methods[0].plan;
    assert_eq!(
        (plan.batched_field(), plan.entry_key()),
        (4, &["id".into()][..])
    );
    let others: Vec<_> = plan
        .other_fields()
        .map(|field| field.name.as_str())
        .collect();
    assert_eq!(others, ["shop", "notes"]);
    // Both requests are in the single form, with `id` and `to.town`. In the second, the town is not
    // valid UTF-8.
    let scan = |message: &'static [u8]| plan.scan(&Bytes::from_static(message));
    assert!(matches!(
        scan(b"\x2a\x01i\x32\x03\x0a\x01t"),
        Ok(Scan::Merge(_))
    ));
    let error = scan(b"\x2a\x01i\x32\x03\x0a\x01\xff").expect_err("a string is UTF-8 at any depth");
    assert!(
        error.to_string().starts_with("to.town: not valid UTF-8"),
        "{error}"
    );
    // The entry's `gifts` hold another `Order`, which lacks `to`. The call still merges, since
    // `require` applies only to the entry itself.
    let gift = b"\x22\x0f\x0a\x01i\x12\x00\x2a\x08\x0a\x01g\x12\x03\x0a\x01j";
    assert!(
        matches!(scan(&gift[..17]), Ok(Scan::Merge(_))),
        "{:?}",
        scan(&gift[..17])
    );
}

#[test]
fn a_compiled_descriptor_set_serves_as_well() {
    let folder = shop();
    let set = protox::compile(["shop/orders.proto"], [folder.path()]).expect("it compiles");
    let bytes = prost::Message::encode_to_vec(&set);
    fs::write(folder.path().join("shop.bin"), bytes).expect("it is writable");
    load_shop(folder.path(), "shop.bin", "Place", "mode: enforce").expect("it is sound");
}

#[test]
fn descriptors_and_names_that_do_not_fit_are_faults_with_their_line() {
    let folder = shop();
    fs::write(folder.path().join("broken.proto"), "message {").expect("it is writable");
    let fault = |descriptors: &str, method: &str, lift: &str| {
        load_shop(folder.path(), descriptors, method, lift)
            .expect_err("must be refused")
            .to_string()
    };
    let plain = "mode: enforce";
    assert!(
        fault("missing.proto", "Place", plain)
            .contains("line 3, column 15: descriptors[0]: missing.proto: cannot be read")
    );
    let broken = "line 3, column 15: descriptors[0]: broken.proto: broken.proto:1:9: expected";
    assert!(fault("broken.proto", "Place", plain).contains(broken));
    let unread = fault("broken.proto", "Place", plain);
    assert!(
        !unread.contains("methods[0]"),
        "that the service is unknown goes without saying: {unread}"
    );
    assert!(fault("shop/common.proto", "Place", plain).contains("no descriptor has the service"));
    assert!(
        fault("shop/orders.proto", "Watch", plain)
            .contains("line 5, column 14: methods[0].selector: shop.Orders/Watch: streams")
    );
    let kinds = fault(
        "shop/orders.proto",
        "Place",
        "lift: {from: Odd, fields: {id: id, to: to, count: count}}",
    );
    assert!(
        kinds.contains("lift.fields.count: is int32, count is sint32; both must be the same"),
        "{kinds}"
    );
    let maps = fault(
        "shop/orders.proto",
        "Place",
        "lift: {from: Odd, fields: {id: id, to: to, odd: gifts}}",
    );
    let told = "lift.fields.odd: is map<int32, shop.Order>, gifts is map<string, shop.Order>";
    assert!(maps.contains(told), "{maps}");
    let lost = fault(
        "shop/orders.proto",
        "Place",
        "lift: {from: Old, fields: {id: id, to: to}}",
    );
    let told = "lift.fields: must have gifts, or it would be lost: shop.PlaceRequest has no such";
    assert!(lost.contains(told), "{lost}");
    let unfilled = fault(
        "shop/orders.proto",
        "Place",
        "lift: {from: Old, fields: {id: id}}",
    );
    assert!(unfilled.contains("lift.fields: must fill to"), "{unfilled}");
    let ambiguous = fault(
        "shop/orders.proto",
        "Place",
        "lift: {from: Order, fields: {id: id, to: to}}",
    );
    let nested = fault(
        "shop/orders.proto",
        "Place",
        "lift: {from: Line, fields: {id: id, to: to}}",
    );
    let told = "no descriptor has this message; did you mean shop.Old.Line?";
    assert!(nested.contains(told), "{nested}");
    let told = "its parts is read as shop.PlaceRequest.orders, which has the same number";
    assert!(ambiguous.contains(told), "{ambiguous}");
}

#[test]
fn a_descriptor_file_that_cannot_be_read_is_told_with_its_place_and_remedy() {
    let folder = tempfile::tempdir().expect("a temporary directory can be made");
    let set = |name: &str, syntax: &str, dependency: &[&str]| {
        let file = prost_types::FileDescriptorProto {
            name: Some("shop.proto".into()),
            syntax: Some(syntax.into()),
            dependency: dependency.iter().map(ToString::to_string).collect(),
            service: vec![prost_types::ServiceDescriptorProto {
                name: Some("S".into()),
                method: vec![prost_types::MethodDescriptorProto {
                    name: Some("M".into()),
                    input_type: Some(".Common".into()),
                    output_type: Some(".Common".into()),
                    ..Default::default()
                }],
                options: None,
            }],
            ..Default::default()
        };
        let set = prost_types::FileDescriptorSet { file: vec![file] };
        let bytes = prost::Message::encode_to_vec(&set);
        fs::write(folder.path().join(name), bytes).expect("it is writable");
    };
    set("later.bin", "proto4", &[]);
    set("half.bin", "proto3", &["common.proto"]);
    for (name, text) in [
        ("empty.bin", ""),
        ("edition.proto", "edition = \"2023\";"),
        (
            "lost.proto",
            "syntax = \"proto3\";\nimport \"no/where.proto\"; message A { Foo a = 1; }",
        ),
        (
            "type.proto",
            "syntax = \"proto3\";\nmessage A { Foo a = 1; }",
        ),
    ] {
        fs::write(folder.path().join(name), text).expect("it is writable");
    }
    for (name, told) in [
        (
            "later.bin",
            "shop.proto: proto4: must be proto2, proto3 or editions",
        ),
        (
            "half.bin",
            "common.proto' has not been added; protoc --include_imports",
        ),
        (
            "empty.bin",
            "neither a .proto file nor a compiled descriptor set",
        ),
        ("edition.proto", "edition.proto:1:1: expected"),
        (
            "edition.proto",
            "found 'edition': editions are supported only in a compiled descriptor set",
        ),
        (
            "lost.proto",
            "lost.proto:2:1: import 'no/where.proto' not found; imports are searched for",
        ),
        ("type.proto", "type.proto:2:13: name 'Foo' is not defined"),
    ] {
        let faults = load_shop(folder.path(), name, "Place", "").expect_err(told);
        let faults = faults.to_string();
        assert!(faults.contains(told), "{told:?} is missing in:\n{faults}");
    }
}

#[test]
fn a_type_that_two_listed_files_share_is_one_type() {
    let folder = tempfile::tempdir().expect("a temporary directory can be made");
    let orders = r#"syntax = "proto3"; package shop;
        service Orders { rpc Place(Order) returns (Receipt); }
        message Order { string id = 1; } message Receipt { string id = 1; }"#;
    let baskets = r#"syntax = "proto3"; package shop; import "orders.proto";
        service Baskets { rpc PlaceAll(Basket) returns (Receipts); }
        message Basket { repeated Order orders = 1; repeated Line lines = 2; }
        message Line { Order order = 1; }
        message Receipts { repeated Receipt receipts = 1; repeated Slip slips = 2; }
        message Slip { Receipt receipt = 1; }"#;
    fs::write(folder.path().join("orders.proto"), orders).expect("it is writable");
    fs::write(folder.path().join("baskets.proto"), baskets).expect("it is writable");
    for form in [
        "batched_field: orders, reply: {subresponse_field: receipts}",
        "batched_field: lines, wrap: order, reply: {subresponse_field: slips, unwrap: receipt}",
    ] {
        let yaml = format!(
            "version: 2\nupstream: {{endpoints: [http://127.0.0.1:1]}}\n\
             descriptors: [orders.proto, baskets.proto]\n\
             methods:\n- {{selector: shop.Orders/Place, call: shop.Baskets/PlaceAll, {form}}}\n"
        );
        let policy = super::batches::load_draft(&yaml, &folder.path().join("policy.yaml"));
        policy.unwrap_or_else(|faults| panic!("{faults}"));
    }
}

#[test]
fn a_single_form_that_would_lose_a_field_is_refused_whichever_file_is_listed_first() {
    let folder = tempfile::tempdir().expect("a temporary directory can be made");
    let sets = r#"syntax = "proto3"; package shop;
        message SetRequest { string key = 1; uint32 ttl = 2; repeated Set sets = 3; }
        message Set { string key = 1; uint32 ttl = 2; } message Done {}"#;
    let store = r#"syntax = "proto3"; package shop; import "sets.proto";
        service Store { rpc Put(SetRequest) returns (Done); }"#;
    fs::write(folder.path().join("sets.proto"), sets).expect("it is writable");
    fs::write(folder.path().join("store.proto"), store).expect("it is writable");
    for listed in ["store.proto, sets.proto", "sets.proto, store.proto"] {
        let yaml = format!(
            "version: 2\nupstream: {{endpoints: [http://127.0.0.1:1]}}\ndescriptors: [{listed}]\n\
             methods:\n- {{selector: shop.Store/Put, batched_field: sets, \
             lift: {{from: SetRequest, fields: {{key: key}}}}}}\n"
        );
        let policy = super::batches::load_draft(&yaml, &folder.path().join("policy.yaml"));
        let faults = policy.expect_err(listed).to_string();
        let told = "lift.fields: must fill shop.Set.ttl, or the upstream may not read";
        assert!(faults.contains(told), "{listed}: {faults}");
    }
}

/// Creates a folder with two import roots, `service` and `common`. The service's file imports a
/// file from `common`, and protobuf's `descriptor.proto`.
fn two_roots() -> tempfile::TempDir {
    let folder = tempfile::tempdir().expect("a temporary directory can be made");
    let orders = r#"syntax = "proto3"; package shop;
        import "google/protobuf/descriptor.proto"; import "money/coin.proto";
        extend google.protobuf.MethodOptions { string path = 50001; }
        service Orders { rpc Place(Basket) returns (Done) { option (path) = "/"; } }
        message Basket { repeated Order orders = 1; money.Coin coin = 2; } message Done {}
        message Order { string id = 1; string to = 2; }"#;
    let coin = r#"syntax = "proto3"; package money; message Coin { int32 value = 1; }"#;
    for (name, text) in [
        ("service/shop/orders.proto", orders),
        ("common/money/coin.proto", coin),
        // ferry must use its built-in copy of this file, since newer versions have syntax that its
        // compiler cannot parse.
        ("service/google/protobuf/descriptor.proto", "syntax = [];"),
    ] {
        let file = folder.path().join(name);
        fs::create_dir_all(file.parent().expect("it has one")).expect("it is writable");
        fs::write(file, text).expect("it is writable");
    }
    folder
}

#[test]
fn imports_are_found_in_listed_folders_and_protobufs_own_are_known() {
    let folder = two_roots();
    let load = |descriptors| load_shop(folder.path(), descriptors, "Place", "");
    let faults = load("service/shop/orders.proto").expect_err("one import is elsewhere");
    let told = "import 'money/coin.proto' not found; imports are searched for in the file's \
                folder, in the folders above it, and in folders that are listed under \
                descriptors: list the one that has it";
    assert!(faults.to_string().contains(told), "{faults}");
    for descriptors in [
        "service/shop/orders.proto, common",
        "common, service, service/shop/orders.proto",
    ] {
        let policy = load(descriptors).unwrap_or_else(|faults| panic!("{faults}"));
        let place = fs::canonicalize(folder.path()).expect("it is there");
        let imported = FileStamp::of(&place.join("common/money/coin.proto"));
        assert!(policy.files.contains(&imported), "{:?}", policy.files);
        assert_eq!(policy.files.len(), 2, "a folder is not watched itself");
    }
}

#[test]
fn a_file_that_is_listed_twice_is_read_once() {
    let (folder, twice) = (shop(), "shop/orders.proto, ./shop/orders.proto");
    let policy = load_shop(folder.path(), twice, "Place", "").expect("it is sound");
    assert_eq!(policy.files.len(), 3, "both names, one import");
}

#[test]
fn what_a_proto_file_imports_is_watched_too() {
    let folder = shop();
    let policy = load_shop(folder.path(), "shop/orders.proto", "Place", "").expect("it is sound");
    let place = fs::canonicalize(folder.path()).expect("it is there");
    let imported = FileStamp::of(&place.join("shop/common.proto"));
    assert!(policy.files.contains(&imported), "{:?}", policy.files);
    assert_eq!(policy.files.len(), 2);
}

#[test]
fn a_misspelt_name_hides_none_of_the_faults_behind_it() {
    let folder = tempfile::tempdir().expect("a temporary directory can be made");
    let orders = r#"syntax = "proto3"; package shop;
        service Orders { rpc Place(Order) returns (Receipt); rpc PlaceAll(Basket) returns (Receipts); }
        message Order { string id = 1; } message Receipt { string id = 1; }
        message Basket { repeated Order orders = 1; }
        message Receipts { repeated Receipt receipts = 1; }"#;
    fs::write(folder.path().join("orders.proto"), orders).expect("it is writable");
    let meant = |selector: &str| {
        let yaml = format!(
            "version: 2\nupstream: {{endpoint: [http://127.0.0.1:1]}}\n\
             descriptors: [orders.proto]\nmethods:\n- selector: {selector}\n  \
             call: shop.Orders/PlaceAl\n  batched_feild: order\n  require: [idd]\n  \
             reply: {{subresponse_field: receipt}}\n"
        );
        let policy = super::batches::load_draft(&yaml, &folder.path().join("policy.yaml"));
        let faults = policy.expect_err("no name is right").faults.into_iter();
        let meant = faults.map(|fault| {
            let (_, meant) = fault.what.split_once("did you mean ").unwrap_or_default();
            meant.split('?').next().unwrap_or_default().to_owned()
        });
        meant.collect::<Vec<_>>()
    };
    let rest = ["PlaceAll", "batched_field", "orders", "id", "receipts"];
    for (selector, own) in [
        ("shop.Orders/Plcae", "Place"),
        // The selector lacks its package.
        ("Orders/Place", "shop.Orders"),
    ] {
        assert_eq!(meant(selector), [&["endpoints", own][..], &rest].concat());
    }
}

#[test]
fn a_short_name_is_that_of_the_methods_own_package_whichever_file_is_listed_first() {
    let folder = tempfile::tempdir().expect("a temporary directory can be made");
    let plain = r#"syntax = "proto3"; message Old { string name = 1; }"#;
    let shop = r#"syntax = "proto3"; package shop;
        service Store { rpc Put(Sets) returns (Done); }
        message Sets { repeated Set sets = 1; } message Set { string key = 1; }
        message Old { string key = 2; } message Done {}"#;
    fs::write(folder.path().join("plain.proto"), plain).expect("it is writable");
    fs::write(folder.path().join("shop.proto"), shop).expect("it is writable");
    let yaml = "version: 2\nupstream: {endpoints: [http://127.0.0.1:1]}\n\
                descriptors: [plain.proto, shop.proto]\nmethods:\n\
                - {selector: shop.Store/Put, batched_field: sets, \
                lift: {from: Old, fields: {key: key}}}\n";
    let policy = super::batches::load_draft(yaml, &folder.path().join("policy.yaml"));
    policy.unwrap_or_else(|faults| panic!("{faults}"));
}
