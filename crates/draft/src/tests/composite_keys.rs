//! Tests how `ferry init` infers keys that consist of several fields.

use super::inferred::first;

const PLACE: &str = "string hall = 1; int32 row = 2;";

fn types(entry: &str, part: &str) -> String {
    format!(
        "message In {{ {entry} }} message Ins {{ repeated In seats = 1; }} message Out {{ int32 price = 9; }}
         message Part {{ {part} int32 price = 9; }} message Outs {{ repeated Part parts = 1; }}
         message Place {{ {PLACE} }}"
    )
}

fn pair(verb: &str) -> String {
    format!("rpc {verb}Seat(In) returns (Out); rpc {verb}Seats(Ins) returns (Outs);")
}

#[test]
fn shared_fields_are_drafted_as_one_key() {
    let with_guest = format!("{PLACE} string guest = 3;");
    let with_version = format!("{PLACE} int64 version = 3;");
    let named = PLACE.replace("hall", "hall_id");
    let with_read = pair("Book") + "rpc GetSeat(Place) returns (Out);";
    for (methods, entry, part, key) in [
        (pair("Fetch"), PLACE, PLACE, "hall: hall, row: row"),
        (pair("Book"), &with_guest, PLACE, "hall: hall, row: row"),
        (
            pair("Book"),
            &with_version,
            &with_version,
            "hall: hall, row: row",
        ),
        (with_read, &with_guest, &with_guest, "hall: hall, row: row"),
        (pair("Fetch"), &named, &named, "hall_id: hall_id, row: row"),
        (
            pair("Fetch"),
            PLACE,
            "In seat = 1;",
            "hall: seat.hall, row: seat.row",
        ),
        (
            pair("Book"),
            "Place place = 1; string guest = 2;",
            "Place place = 1;",
            "place: place",
        ),
    ] {
        let rule = first(&methods, &types(entry, part)).unwrap();
        assert!(
            rule.contains(&format!("match: {{key: {{{key}}}}}")),
            "{rule}"
        );
    }
}

#[test]
fn the_values_of_a_write_are_no_key() {
    let entry = "string id = 1; string guest = 2; string note = 3;";
    for (methods, types) in [
        (
            pair("Book"),
            types(entry, "string id = 1; string guest = 2;"),
        ),
        (
            "rpc Clear(In) returns (In); rpc ClearAll(Ins) returns (Ins);".into(),
            types(entry, ""),
        ),
        (
            pair("Book").replace("(Out)", "(Part)"),
            types(
                &entry.replace("id", "hall"),
                "string hall = 1; string guest = 2;",
            ),
        ),
    ] {
        let rule = first(&methods, &types).unwrap();
        assert!(!rule.contains("guest: guest"), "{rule}");
    }
}

#[test]
fn an_unmapped_pair_is_not_called_impossible() {
    let why = first(
        &pair("Book"),
        &types(PLACE, "").replace("repeated In ", "repeated Out "),
    )
    .unwrap_err();
    assert!(
        why.starts_with("init cannot map it to BookSeats") && !why.contains("cannot share"),
        "{why}"
    );
}

#[test]
fn a_write_is_sorted_by_the_key_of_its_read() {
    let rule = first(
        "rpc SaveSeats(Seats) returns (None); rpc GetSeat(Key) returns (Seat);",
        "message Seat { string ticket_id = 1; string usher_id = 2; } message Key { string ticket_id = 1; }
         message Seats { repeated Seat seats = 1; }",
    );
    assert!(rule.unwrap().contains("entry_key: [ticket_id]"));
}
