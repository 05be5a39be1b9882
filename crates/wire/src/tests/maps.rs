//! Tests maps among the fields that a batch's calls share. The order of a map's entries must not
//! affect the partition.

use super::*;

/// Returns a shape whose request has a map of labels, and a resource with a map of shelves. Each
/// shelf has a map of labels too.
fn shape_of_maps() -> Shape {
    let map = |field| Field {
        map: true,
        repeated: true,
        ..field
    };
    let message = |fields| Message {
        name: "test.Message".into(),
        fields,
    };
    let mut shape = shape();
    let labels = map(field(9, "labels", Kind::Message(3)));
    shape.messages[0].fields.push(labels.clone());
    let resource = field(10, "resource", Kind::Message(4));
    shape.messages[0].fields.push(resource);
    shape.messages.extend([
        message(vec![
            field(1, "key", Kind::Text),
            field(2, "value", Kind::Text),
        ]),
        message(vec![
            field(1, "type", Kind::Text),
            map(field(2, "shelves", Kind::Message(5))),
        ]),
        message(vec![
            field(1, "key", Kind::Varint32),
            field(2, "value", Kind::Message(6)),
        ]),
        message(vec![Field {
            number: 1,
            ..labels
        }]),
    ]);
    shape
}

/// Returns the shared bytes of a call that has one entry and the fields `others`.
fn shared(others: impl AsRef<[u8]>) -> Vec<u8> {
    let plan = Plan::new(shape_of_maps()).expect("the shape is sound");
    let message = [entry("a", "1"), others.as_ref().to_vec()].concat();
    match plan.scan(&message.into()) {
        Ok(Scan::Merge(piece)) => piece.shared().to_vec(),
        other => panic!("must merge: {other:?}"),
    }
}

fn label(number: u32, key: &str, value: &str) -> Vec<u8> {
    len(number, [len(1, key), len(2, value)].concat())
}

fn shelf(key: u64, value: impl AsRef<[u8]>) -> Vec<u8> {
    len(2, [num(1, key), len(2, value)].concat())
}

#[test]
fn equal_maps_are_one_partition_in_whatever_order_they_are_written() {
    let (a, b, c) = (
        label(9, "a", "long"),
        label(9, "b", ""),
        label(9, "ab", "x"),
    );
    let one = shared([&a[..], &b, &c].concat());
    for other in [[&b, &c, &a], [&c, &b, &a], [&b, &a, &c]] {
        assert_eq!(shared(other.map(Vec::as_slice).concat()), one);
    }
    assert_ne!(shared([&a[..], &b].concat()), one);
}

#[test]
fn a_map_within_a_map_is_sorted_where_it_is() {
    let labels = [label(1, "a", "1"), label(1, "b", "22")];
    let swapped = [label(1, "b", "22"), label(1, "a", "1")];
    let (one, other) = (shelf(7, labels.concat()), shelf(300, ""));
    let resource = |parts: [&[u8]; 3]| len(10, parts.concat());
    let kind = len(1, "k8s");
    let sorted = resource([&one, &kind, &other]);
    assert_eq!(shared(&sorted), sorted, "what is in order stays as it came");
    // The field between the map's entries keeps its position.
    let swapped = resource([&other, &kind, &shelf(7, swapped.concat())]);
    assert_eq!(shared(swapped), sorted);
}

#[test]
fn a_map_with_a_repeated_key_stays_as_it_came() {
    let twice = [label(9, "b", "1"), label(9, "a", "2"), label(9, "b", "3")].concat();
    assert_eq!(shared(&twice), twice);
    // Both keys decode to 5: one is padded, and the other has bits beyond the 32 that count.
    for same in [varint(5, 3), varint(5 | 1 << 32, 1)] {
        let padded = [varint(1 << 3, 1), same].concat();
        let five = shelf(5, label(1, "a", ""));
        let twice = len(10, [five, shelf(1, ""), len(2, padded)].concat());
        assert_eq!(shared(&twice), twice);
    }
    let none_and_zero = len(10, [shelf(9, ""), len(2, ""), shelf(0, "")].concat());
    assert_eq!(shared(&none_and_zero), none_and_zero);
}

#[test]
fn a_map_of_very_many_entries_is_not_sorted() {
    let many = |count: u64| {
        let shelves: Vec<_> = (0..count).rev().map(|key| shelf(key, "")).collect();
        len(10, shelves.concat())
    };
    assert_ne!(shared(many(1024)), many(1024));
    assert_eq!(shared(many(1025)), many(1025));
}
