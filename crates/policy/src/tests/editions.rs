//! Tests descriptor sets that use protobuf editions. Editions declare required fields and groups
//! through features, where proto2 has keywords.

use std::fs;

use bytes::Bytes;
use ferry_wire::{Reason, Scan};
use prost::encoding::{WireType, encode_key, encode_varint};

use super::*;

fn len(number: u32, value: impl AsRef<[u8]>) -> Vec<u8> {
    let (mut record, value) = (Vec::new(), value.as_ref());
    encode_key(number, WireType::LengthDelimited, &mut record);
    encode_varint(value.len() as u64, &mut record);
    [&record, value].concat()
}

fn num(number: u32, value: u64) -> Vec<u8> {
    let mut record = Vec::new();
    encode_key(number, WireType::Varint, &mut record);
    encode_varint(value, &mut record);
    record
}

/// Encodes a field's descriptor as a record of its message's descriptor. `of` names the field's
/// message type, and is empty for a scalar. `feature` holds a feature's field number and its value.
fn field(name: &str, [number, label, kind]: [u64; 3], of: &str, feature: [u64; 2]) -> Vec<u8> {
    let of = match of {
        "" => Vec::new(),
        of => len(6, of),
    };
    let features = len(8, len(21, num(feature[0] as u32, feature[1])));
    let kind = [num(3, number), num(4, label), num(5, kind), of, features];
    len(2, [len(1, name), kind.concat()].concat())
}

/// Returns the descriptor set that protoc writes for the following file of `edition`. Message
/// fields are encoded as groups, unless a field overrides that feature.
///
/// ```proto
/// option features.message_encoding = DELIMITED;
/// service Orders { rpc PlaceAll(Basket) returns (Receipt); }
/// message Order {
///   string id = 1 [features.field_presence = LEGACY_REQUIRED];
///   Receipt to = 3;
///   Receipt from = 4 [features.message_encoding = LENGTH_PREFIXED];
///   map<string, Receipt> stops = 5;
/// }
/// message Basket { repeated Order orders = 1 [features.message_encoding = LENGTH_PREFIXED]; }
/// message Receipt {}
/// ```
fn compiled(edition: u64) -> Vec<u8> {
    let (one, many) = (1, 3);
    let (text, message) = (9, 11);
    let nothing = [2, 0]; // a feature that no field has
    let stop = [
        field("key", [1, one, text], "", nothing),
        field("value", [2, one, message], ".shop.Receipt", nothing),
        len(7, num(7, 1)),
    ];
    let order = [
        len(1, "Order"),
        field("id", [1, one, text], "", [1, 3]),
        field("to", [3, one, message], ".shop.Receipt", nothing),
        field("from", [4, one, message], ".shop.Receipt", [5, 1]),
        field(
            "stops",
            [5, many, message],
            ".shop.Order.StopsEntry",
            nothing,
        ),
        len(3, [len(1, "StopsEntry"), stop.concat()].concat()),
    ];
    let orders = field("orders", [1, many, message], ".shop.Order", [5, 1]);
    let place = [
        len(1, "PlaceAll"),
        len(2, ".shop.Basket"),
        len(3, ".shop.Receipt"),
    ];
    let file = [
        len(1, "shop.proto"),
        len(2, "shop"),
        len(4, order.concat()),
        len(4, [len(1, "Basket"), orders].concat()),
        len(4, len(1, "Receipt")),
        len(6, [len(1, "Orders"), len(2, place.concat())].concat()),
        len(8, len(50, num(5, 2))),
        len(12, "editions"),
        num(14, edition),
    ];
    len(1, file.concat())
}

fn load_compiled(edition: u64) -> Result<Policy, String> {
    let folder = tempfile::tempdir().expect("a temporary directory can be made");
    fs::write(folder.path().join("shop.binpb"), compiled(edition)).expect("it is writable");
    let yaml = "version: 2\nupstream: {endpoints: [http://127.0.0.1:1]}\n\
                descriptors: [shop.binpb]\n\
                methods:\n- {selector: shop.Orders/PlaceAll, batched_field: orders}\n";
    let policy = super::batches::load_draft(yaml, &folder.path().join("policy.yaml"));
    policy.map_err(|faults| faults.to_string())
}

#[test]
fn a_compiled_file_of_an_edition_says_what_its_features_say() {
    let policy = load_compiled(1000).unwrap_or_else(|faults| panic!("{faults}"));
    let scan = |order: Vec<u8>| policy.methods[0].plan.scan(&Bytes::from(len(1, order)));
    let id = len(1, "i");
    let (from, stop) = (len(4, ""), len(5, [len(1, "k"), len(2, "")].concat()));
    let sound = scan([&id[..], &from, &stop].concat());
    assert!(matches!(sound, Ok(Scan::Merge(_))), "{sound:?}");
    let (begin, end) = (3 << 3 | 3, 3 << 3 | 4);
    let group = scan([&id[..], &[begin, end]].concat());
    assert!(
        matches!(group, Ok(Scan::Alone(Reason::Group, _))),
        "{group:?}"
    );
    let told = scan(from).expect_err("it has no id").to_string();
    assert_eq!(
        told,
        "orders[0].id: is missing: its .proto says required; send it"
    );
}

#[test]
fn an_edition_that_nobody_here_knows_is_refused_by_its_number() {
    let faults = load_compiled(1003).expect_err("it may say anything");
    let told = "descriptors[0]: shop.binpb: shop.proto: edition 1003: must be 2023, 2024 or 2026";
    assert!(faults.contains(told), "{faults}");
}
