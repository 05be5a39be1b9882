//! Tests which rule `ferry init` drafts for a request that has both a list and the fields of one
//! entry.

use super::{inferred::inferred, items};

const SEAT: &str = "message Seat { string seat_id = 1; int32 row = 2; string guest = 3; }";
const SPREAD: &str =
    "string seat_id = 1; int32 row = 2; string guest = 3; repeated Seat seats = 9;";

/// Returns the rule that `ferry init` drafts for `method`, or an empty string if it drafts none.
/// `request` and `reply` declare the fields of the method's messages.
fn drafted(method: &str, request: &str, reply: &str) -> String {
    let types = format!("{SEAT} message In {{ {request} }} message Out {{ {reply} }}");
    items(&inferred(&format!("rpc {method}(In) returns (Out);"), &types).rules)
}

#[test]
fn a_legacy_form_is_lifted_and_observed() {
    for (method, request, keys) in [
        (
            "SaveSeat",
            SPREAD,
            "lift: {fields: {guest: guest, row: row, seat_id: seat_id}}",
        ),
        (
            "SaveSeat",
            "string seat_id = 1; int32 row = 2; repeated Seat seats = 9;",
            "{row: row, seat_id: seat_id}",
        ),
        (
            "HoldSeat",
            "Seat seat = 1; repeated Seat items = 2;",
            "{seat: items}",
        ),
        (
            "FreeSeat",
            "string seat_id = 1; repeated string seat_ids = 2;",
            "{seat_id: seat_ids}",
        ),
        (
            "DeleteSeat",
            "int64 id = 1; repeated int64 id_list = 2;",
            "{id: id_list}",
        ),
        (
            "CommitMark",
            "message Mark { string log = 1; int64 offset = 2; } string log = 1; int64 offset = 2; repeated Mark offsets = 3;",
            "{log: log, offset: offset}",
        ),
        (
            "SaveSeat",
            &format!("{SPREAD} bool aisle = 4 [deprecated = true];"),
            "{field: aisle, is: present}",
        ),
        (
            "SaveSeat",
            &SPREAD.replace("int32", "optional int32"),
            "{field: seats.row, is: empty}",
        ),
        (
            "SaveRow",
            "message Row { string tenant = 1; string key = 2; } string tenant = 1; string key = 2 [deprecated = true]; repeated Row rows = 3;",
            "{key: key}}\n    discriminator_fields: [tenant]",
        ),
    ] {
        let rule = drafted(method, request, "");
        assert!(
            rule.contains(keys) && rule.contains("#? A guess."),
            "{request}\n{rule}"
        );
    }
}

#[test]
fn scopes_and_defaults_are_not_lifted() {
    for request in [
        "string seat_id = 1; repeated Seat seats = 9;",
        "int32 row = 1; string guest = 2; repeated Seat seats = 9;",
        "int32 row = 1 [deprecated = true]; repeated Seat seats = 9;",
        "Seat default_seat = 1; repeated Seat seats = 9;",
        "string id = 1; repeated string seat_ids = 9;",
    ] {
        let rule = drafted("SaveSeats", request, "");
        assert!(
            rule.contains("batched_field") && !rule.contains("lift:"),
            "{request}\n{rule}"
        );
    }
}

#[test]
fn a_form_with_its_own_reply_is_not_lifted() {
    for reply in ["Seat seat = 1; int32 row = 3;", "int32 row = 1;"] {
        let rule = drafted(
            "SaveSeats",
            SPREAD,
            &format!("{reply} repeated Seat seats = 2;"),
        );
        assert!(
            rule.contains("Only lists merge") && !rule.contains("lift:"),
            "{rule}"
        );
    }
}
