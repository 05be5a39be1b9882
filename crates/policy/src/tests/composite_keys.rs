//! Tests how keys that consist of several fields match parts to entries.

use bytes::Bytes;
use ferry_wire::{Divided, Scan};

use super::value_keys::policy_of;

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
fn reordered_parts_are_found_by_the_whole_key() {
    let proto = format!(
        "syntax = 'proto3'; package s; service S {{ {} }} {}",
        pair("Book"),
        types(PLACE, PLACE)
    );
    let rule = "selector: s.S/BookSeat, call: s.S/BookSeats, batched_field: seats, \
                reply: {subresponse_field: parts, match: {key: {hall: hall, row: row}}}";
    let plan = policy_of(&proto, &[rule]).unwrap().methods.remove(0).plan;
    // Neither field is unique, and row 0 is absent on the wire.
    let pieces = ["\x0a\x01a", "\x0a\x01a\x10\x01", "\x0a\x01b\x10\x01"].map(|call| {
        match plan.scan(&call.into()) {
            Ok(Scan::Merge(piece)) => piece,
            other => panic!("{other:?}"),
        }
    });
    let reply = Bytes::from(
        "\x0a\x07\x0a\x01b\x10\x01\x48\x03\x0a\x05\x0a\x01a\x48\x01\x0a\x07\x0a\x01a\x10\x01\x48\x02",
    );
    let prices = ["\x48\x01", "\x48\x02", "\x48\x03"].map(|price| Ok(price.into()));
    assert_eq!(
        plan.divide(&reply, &Vec::from_iter(&pieces), true).unwrap(),
        Divided::Each(prices.into())
    );
}
