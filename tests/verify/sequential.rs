//! Tests when `verify` lets writes to the same key share a batch (`on_duplicate_key: sequential`).

use std::{
    collections::HashMap,
    sync::{Arc, Mutex},
};

use prost_reflect::{DynamicMessage, ReflectMessage as _};
use serde_json::{Value, json};
use tonic::Code;

use super::{Desk, VERIFY};
use crate::support::described;

const PROTO: &str = "syntax = 'proto3'; package t;
    service S { rpc PostEntry(Posting) returns (Entry); rpc PostAll(Postings) returns (Entries); rpc ListEntries(Account) returns (Postings); }
    message Posting { string account_id = 1; string memo = 2; } message Postings { repeated Posting postings = 1; }
    message Entry { string account_id = 1; int32 line = 2; int32 ticket = 3; } message Entries { repeated Entry entries = 1; }
    message Account { string account_id = 1; }";
const SAMPLES: &str = r#"{"method": "PostEntry", "request": {"account_id": "{{run}}-@", "memo": "@"}}
{"method": "ListEntries", "request": {"account_id": "{{run}}-@"}}
"#;
const COST: &str = "calls with the same account_id do not share a batch";
const PROMISE: &str = "--sequential PostAll";
const BY_ACCOUNT: &str = "--apart-by PostAll=account_id";

/// What the batch method does with a repeated account.
#[derive(Clone, Copy, Debug, PartialEq)]
enum Repeats {
    InSequence,
    Refused,
    /// The account's first entry gets its last entry's value for this field.
    GetFinal(&'static str),
    StoredOnce,
    StoredBackwards,
    SwapTickets,
    /// The reply is sorted by account, and keeps the order within each account.
    Grouped,
}

#[derive(Default)]
struct Ledger {
    books: HashMap<String, Vec<Value>>,
    tickets: u32,
}

impl Ledger {
    fn book(&mut self, of: &Value) -> &mut Vec<Value> {
        self.books.entry(of["accountId"].to_string()).or_default()
    }

    fn post(&mut self, repeats: Repeats, postings: &[Value]) -> Result<Vec<Value>, Code> {
        let earlier = |place: usize| {
            postings[..place]
                .iter()
                .position(|other| other["accountId"] == postings[place]["accountId"])
        };
        if repeats == Repeats::Refused && (0..postings.len()).any(|place| earlier(place).is_some())
        {
            return Err(Code::InvalidArgument);
        }
        let mut entries: Vec<Value> = Vec::new();
        for (place, posting) in postings.iter().enumerate() {
            self.tickets += 1;
            let (ticket, book) = (self.tickets, self.book(posting));
            book.push(posting.clone());
            entries.push(
                json!({"accountId": posting["accountId"], "line": book.len(), "ticket": ticket}),
            );
            match (repeats, earlier(place)) {
                (Repeats::GetFinal(field), Some(first)) => {
                    entries[first][field] = entries[place][field].clone()
                }
                (Repeats::SwapTickets, Some(first)) => {
                    entries[place]["ticket"] =
                        std::mem::replace(&mut entries[first]["ticket"], ticket.into());
                }
                (Repeats::StoredOnce, Some(_)) => book.dedup(),
                (Repeats::StoredBackwards, Some(_)) => book.reverse(),
                _ => {}
            }
        }
        if repeats == Repeats::Grouped {
            entries.sort_by_key(|entry| entry["accountId"].to_string());
        }
        Ok(entries)
    }
}

async fn staged(repeats: Repeats, settings: &str) -> Desk {
    let (desk, ledger) = (Desk::new(), Arc::new(Mutex::new(Ledger::default())));
    desk.write("t.proto", PROTO);
    desk.write(
        "samples.jsonl",
        &["a", "b"].map(|name| SAMPLES.replace('@', name)).concat(),
    );
    let answer = move |method: &str, asked: &DynamicMessage, reply: &mut DynamicMessage| {
        let (asked, mut ledger) = (json!(asked), ledger.lock().unwrap());
        let fields = match method {
            "PostEntry" => ledger.post(repeats, &[asked]).map(|all| all[0].clone()),
            "PostAll" => ledger
                .post(repeats, asked["postings"].as_array().unwrap())
                .map(|all| json!({"entries": all})),
            _ => Ok(json!({"postings": ledger.book(&asked)})),
        };
        fields.map_or_else(
            |code| code,
            |fields| {
                *reply = DynamicMessage::deserialize(reply.descriptor(), fields).unwrap();
                Code::Ok
            },
        )
    };
    let pool = described::compiled(&desk.0.path().join("t.proto"));
    let address = described::serve(&pool, "t.S", answer).await;
    let policy = format!(
        "version: 2
upstream: {{endpoints: ['http://{address}']}}
descriptors: [t.proto]
methods:
  - selector: t.S/PostEntry
    mode: observe
    call: t.S/PostAll
    batched_field: postings
    window: {{max_entries: 8}}
    reply: {{subresponse_field: entries}}
{settings}"
    );
    desk.write("policy.yaml", &policy);
    desk
}

async fn write(desk: &Desk, flags: &str) -> String {
    desk.succeeds(&format!(
        "{VERIFY} --write --atomic PostAll --refusals PostAll=none {flags}"
    ))
    .await
    .out
}

fn is_sequential(desk: &Desk) -> bool {
    desk.read("policy.yaml")
        .contains("on_duplicate_key: sequential")
}

#[tokio::test]
#[ignore = "slow"]
async fn only_a_promise_lets_them_merge() {
    let desk = staged(Repeats::InSequence, "").await;
    let out = write(&desk, "").await;
    for text in [": observed", PROMISE, "overdraft"] {
        assert!(out.contains(text), "{text}: {out}");
    }
    let out = write(&desk, BY_ACCOUNT).await;
    for text in [": enforced", COST, "Next: ferry proxy"] {
        assert!(out.contains(text), "{text}: {out}");
    }
    assert!(!is_sequential(&desk));
    for flags in [PROMISE, ""] {
        let out = write(&desk, flags).await;
        assert!(is_sequential(&desk) && out.contains(": enforced"), "{out}");
        assert!(!out.contains(COST) && !out.contains(PROMISE), "{out}");
    }
}

#[tokio::test]
#[ignore = "slow"]
async fn a_trial_refutes_the_promise() {
    use Repeats::*;
    for repeats in [Refused, GetFinal("line"), GetFinal("ticket"), StoredOnce] {
        let desk = staged(repeats, "").await;
        let out = write(&desk, "").await;
        assert!(!out.contains(PROMISE), "{repeats:?}: {out}");
        let out = write(&desk, &format!("{PROMISE} {BY_ACCOUNT}")).await;
        assert!(
            out.contains(": enforced") && out.contains("refutes") && out.contains(COST),
            "{repeats:?}: {out}"
        );
    }
}

#[tokio::test]
#[ignore = "slow"]
async fn a_key_does_not_match_parts_that_are_out_of_order() {
    for repeats in [
        Repeats::StoredBackwards,
        Repeats::SwapTickets,
        Repeats::Grouped,
    ] {
        let desk = staged(repeats, "").await;
        let out = write(&desk, &format!("{PROMISE} {BY_ACCOUNT}")).await;
        assert!(
            out.contains(COST) && !is_sequential(&desk),
            "{repeats:?}: {out}"
        );
    }
}

#[tokio::test]
#[ignore = "slow"]
async fn a_written_promise_is_tried_again() {
    let promise = "    entry_key: [account_id]\n    on_duplicate_key: sequential\n    on_error: {atomic: true}\n";
    let desk = staged(Repeats::StoredBackwards, promise).await;
    let ran = desk.run(VERIFY, &[]).await;
    assert!(
        ran.code == 1 && ran.out.contains("that affect each other"),
        "{}",
        ran.out
    );
    assert!(
        write(&desk, "")
            .await
            .contains("observed: its rule lets calls share a batch")
    );
}
