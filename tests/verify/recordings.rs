//! Tests `verify` against a service whose keys have two fields. The server rejects writes with
//! invented keys, so only recorded samples can test it.

use std::{
    collections::BTreeMap,
    sync::{Arc, Mutex},
};

use prost_reflect::{DynamicMessage, ReflectMessage as _};
use serde_json::{Value, json};
use tonic::Code;

use super::{Desk, VERIFY};
use crate::support::described;

const PROTO: &str = "syntax = 'proto3'; package t;
    service S {
      rpc SetSeat(Set) returns (Done); rpc SetSeats(Sets) returns (AllDone);
      rpc GetSeat(Get) returns (Price); rpc GetSeats(Gets) returns (Prices);
    }
    message Place { string row = 1; int32 seat = 2; }
    message Seat { string row = 1; int32 seat = 2; int32 price = 3; }
    message Set { string show = 1; string row = 2; int32 seat = 3; int32 price = 4; }
    message Sets { string show = 1; repeated Seat seats = 2; }
    message Done { Place place = 1; int32 log_index = 2; }
    message AllDone { repeated Place places = 1; int32 log_index = 2; }
    message Get { string show = 1; string row = 2; int32 seat = 3; }
    message Gets { string show = 1; repeated Place places = 2; }
    message Price { int32 price = 1; } message Prices { repeated Price prices = 1; }";
const RULES: &str = "
  - selector: t.S/SetSeat
    mode: observe
    call: t.S/SetSeats
    batched_field: seats
    lift: {fields: {row: row, seat: seat, price: price}}
    share: {show: show}
    entry_key: [row, seat]
    on_duplicate_key: next_batch
    window: {max_entries: 16}
    on_error: {atomic: true}
    reply: {subresponse_field: places, wrap: place, fill: {log_index: log_index}}
  - selector: t.S/GetSeat
    mode: observe
    call: t.S/GetSeats
    batched_field: places
    lift: {fields: {row: row, seat: seat}}
    share: {show: show}
    window: {max_entries: 16}
    read: true
    reply: {subresponse_field: prices}
";
const OWN_KEY: &str = "    entry_key: [row, seat]\n    on_duplicate_key: next_batch\n";
const ROWS: [&str; 3] = ["a", "b", "c"];

/// How the batch methods differ from the single ones.
#[derive(Clone, Copy, Debug, PartialEq)]
enum Quirk {
    None,
    StoresTen,
    LogsEachEntry,
    UndoesByIndex,
    ReplacesShow,
    IsNotAtomic,
    PricesUnknownShows,
    IsNamedPut,
    ReversesPlaces,
}

#[derive(Default)]
struct Theatre {
    shows: BTreeMap<String, BTreeMap<String, Value>>,
    log_index: usize,
}

fn place(entry: &Value) -> Value {
    json!({"row": entry["row"], "seat": entry["seat"]})
}

impl Theatre {
    fn answer(&mut self, quirk: Quirk, method: &str, asked: &Value) -> Option<Value> {
        let list = asked["seats"].as_array().or(asked["places"].as_array());
        let quirk = list.map_or(Quirk::None, |_| quirk);
        let entries = list.cloned().unwrap_or_else(|| vec![asked.clone()]);
        let show = self.shows.entry(asked["show"].to_string()).or_default();
        if method.starts_with("Get") {
            let price = |entry: &Value| match show.get(&place(entry).to_string()) {
                None if asked["show"] == "premiere" => {
                    json!({"price": 100 + entry["seat"].as_i64().unwrap_or(0) % 50})
                }
                None if quirk == Quirk::PricesUnknownShows => json!({"price": 1}),
                price => json!({"price": price.unwrap_or(&json!(-1))}),
            };
            return Some(list.map_or_else(
                || price(asked),
                |list| json!({"prices": Vec::from_iter(list.iter().map(price))}),
            ));
        }
        let mut changed = show.clone();
        if quirk == Quirk::ReplacesShow {
            changed.clear();
        }
        for (index, entry) in entries.iter().enumerate() {
            if !ROWS.iter().any(|row| entry["row"] == *row) {
                if quirk == Quirk::IsNotAtomic {
                    *show = changed;
                }
                return None;
            }
            if quirk != Quirk::StoresTen || index < 10 {
                changed.insert(place(entry).to_string(), entry["price"].clone());
            }
        }
        *show = changed;
        self.log_index += if quirk == Quirk::LogsEachEntry {
            entries.len()
        } else {
            1
        };
        Some(match list {
            Some(list) if quirk == Quirk::ReversesPlaces => {
                json!({"places": Vec::from_iter(list.iter().rev().map(place)), "log_index": self.log_index})
            }
            Some(list) => {
                json!({"places": Vec::from_iter(list.iter().map(place)), "log_index": self.log_index})
            }
            None => json!({"place": place(asked), "log_index": self.log_index}),
        })
    }
}

/// Returns the samples: first drafts that are rejected or find nothing, then recorded calls.
fn samples() -> String {
    let mut lines = Vec::new();
    for (method, row) in [
        ("SetSeat", "{{run}}-a"),
        ("GetSeat", "{{run}}-b"),
        ("GetSeat", "{{run}}-c"),
    ] {
        lines.push(json!({"method": method, "request": {"show": "draft", "row": row, "seat": 1}}));
    }
    for (seat, row) in (1..).zip(ROWS) {
        lines.extend([
            json!({"method": "SetSeat", "recorded": true, "request": {"show": "s-{{run}}", "row": row, "seat": seat, "price": 10 * seat}}),
            json!({"method": "GetSeat", "reads_back": true, "request": {"show": "s-{{run}}", "row": row, "seat": seat}}),
            json!({"method": "GetSeat", "recorded": true, "request": {"show": "premiere", "row": row, "seat": seat}}),
        ]);
    }
    Vec::from_iter(lines.iter().map(Value::to_string)).join("\n")
}

/// Runs `verify --write` against a server with this `quirk`. Returns the rules and the output.
async fn verified(quirk: Quirk) -> (Value, String) {
    let rules = match quirk {
        // Leave open whether callers may share the index.
        Quirk::LogsEachEntry | Quirk::UndoesByIndex => {
            RULES.replace(", fill: {log_index: log_index}", "")
        }
        _ => RULES.to_owned(),
    };
    verified_from(&rules, quirk).await
}

async fn verified_from(rules: &str, quirk: Quirk) -> (Value, String) {
    let desk = Desk::new();
    let undo = match quirk {
        Quirk::UndoesByIndex => {
            "message Entry { int32 index = 1; } service History { rpc Undo(Entry) returns (Done); }"
        }
        _ => "",
    };
    let named = |text: &str| match quirk {
        Quirk::IsNamedPut => text.replace("SetSeat", "PutSeat"),
        _ => text.to_owned(),
    };
    let rules = named(rules);
    desk.write("t.proto", &(named(PROTO) + undo));
    let theatre = Arc::new(Mutex::new(Theatre::default()));
    let answer = move |method: &str, asked: &DynamicMessage, reply: &mut DynamicMessage| {
        let Some(fields) = theatre.lock().unwrap().answer(quirk, method, &json!(asked)) else {
            return Code::InvalidArgument;
        };
        *reply = DynamicMessage::deserialize(reply.descriptor(), fields).unwrap();
        Code::Ok
    };
    let pool = described::compiled(&desk.0.path().join("t.proto"));
    let address = described::serve(&pool, "t.S", answer).await;
    desk.write(
        "policy.yaml",
        &format!("version: 2\nupstream: http://{address}\ndescriptors: [t.proto]\nmethods:{rules}"),
    );
    desk.write("samples.jsonl", &named(&samples()));
    let out = desk.succeeds(&format!("{VERIFY} --write")).await.out;
    let mut policy: Value = serde_yaml::from_str(&desk.read("policy.yaml")).unwrap();
    (policy["methods"].take(), out)
}

#[tokio::test]
async fn recordings_outrank_drafts_that_show_nothing() {
    let (rules, out) = verified(Quirk::None).await;
    assert_eq!(
        [&rules[0]["mode"], &rules[1]["mode"]],
        ["enforce"; 2],
        "{out}"
    );
    assert!(!rules[0]["reply"]["match"].is_null(), "{out}");
}

#[tokio::test]
#[ignore = "slow"]
async fn a_wrong_answer_to_a_draft_counts() {
    let (rules, out) = verified(Quirk::PricesUnknownShows).await;
    assert_eq!(rules[1]["mode"], "observe", "{out}");
    assert!(out.contains("reply.price differs"), "{out}");
}

#[tokio::test]
#[ignore = "slow"]
async fn fixed_keys_in_new_scopes_get_all_trials() {
    for (quirk, reason) in [
        (Quirk::StoresTen, "max_entries: 10"),
        (Quirk::LogsEachEntry, "its own log_index"),
        (Quirk::ReplacesShow, "replaces a whole list"),
        (Quirk::IsNotAtomic, "not atomic"),
    ] {
        let (rules, out) = verified(quirk).await;
        assert!(
            rules[0]["mode"] == "observe" && out.contains(reason),
            "{quirk:?}: {out}"
        );
    }
}

#[tokio::test]
async fn a_drafted_miss_blocks_no_read() {
    let desk = Desk::new();
    desk.write(
        "t.proto",
        "syntax = 'proto3'; package t;
        service S { rpc GetStock(Id) returns (Stock); rpc BatchGetStock(Ids) returns (Stocks); }
        message Id { int64 id = 1; } message Ids { repeated int64 ids = 1; }
        message Stock { int32 code = 1; string msg = 2; int32 count = 3; }
        message Stocks { int32 code = 1; string msg = 2; map<int64, int32> counts = 3; }",
    );
    let answer = |_: &str, asked: &DynamicMessage, reply: &mut DynamicMessage| {
        let asked = json!(asked);
        let count = |id: &Value| id.as_str()?.parse::<u8>().ok().filter(|count| *count > 0);
        let mut fields = json!({"code": 200, "msg": "success"});
        match asked["ids"].as_array() {
            Some(ids) => {
                fields["counts"] = ids
                    .iter()
                    .filter_map(|id| id.as_str().zip(count(id)))
                    .collect()
            }
            None => fields["count"] = json!(count(&asked["id"])),
        }
        *reply = DynamicMessage::deserialize(reply.descriptor(), fields).unwrap();
        Code::Ok
    };
    let pool = described::compiled(&desk.0.path().join("t.proto"));
    let address = described::serve(&pool, "t.S", answer).await;
    desk.succeeds(&format!(
        "init --upstream {address} --descriptors t.proto --write"
    ))
    .await;
    let lines = ["{{number}}", "1", "2", "3"].map(|id| {
        json!({"method": "GetStock", "recorded": id.len() == 1, "request": {"id": id}}).to_string()
    });
    desk.write("samples.jsonl", &lines.join("\n"));
    let out = desk.succeeds(&format!("{VERIFY} --write")).await.out;
    assert!(out.contains("GetStock: enforced"), "{out}");
}

#[tokio::test]
#[ignore = "slow"]
async fn a_number_that_another_request_takes_is_not_shared() {
    let (rules, out) = verified(Quirk::UndoesByIndex).await;
    assert_eq!(rules[0]["mode"], "observe", "{out}");
    assert!(out.contains("its own log_index"), "{out}");
}

#[tokio::test]
#[ignore = "slow"]
async fn a_batch_gets_no_more_keys_than_a_trial_had() {
    let unsized_rules = RULES.replacen("    window: {max_entries: 16}\n", "", 1);
    for (draft, size) in [(&*unsized_rules, ROWS.len()), (RULES, 16)] {
        let (rules, out) = verified_from(draft, Quirk::None).await;
        assert_eq!(rules[0]["mode"], "enforce", "{out}");
        assert_eq!(rules[0]["window"]["max_entries"], size, "{out}");
    }
}

#[tokio::test]
#[ignore = "slow"]
async fn only_the_owner_says_which_seats_conflict() {
    for quirk in [Quirk::None, Quirk::ReversesPlaces, Quirk::IsNamedPut] {
        let (rules, out) = verified_from(&RULES.replace(OWN_KEY, ""), quirk).await;
        assert_eq!(rules[0]["mode"], "observe", "{out}");
        assert!(
            out.contains("Its entries have the fields row, seat, price."),
            "{out}"
        );
        let written = serde_yaml::to_string(&rules).unwrap();
        let (rules, out) = verified_from(&format!("\n{written}"), quirk).await;
        assert_eq!(rules[0]["mode"], "observe", "a second run: {out}");
    }
}
