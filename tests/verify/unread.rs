//! Tests the key that `ferry verify` chooses for a write with a quantity, if the service has no read
//! that could show which record the write changes.

use std::{
    collections::BTreeSet,
    sync::{Arc, Mutex},
};

use prost_reflect::{DynamicMessage, ReflectMessage as _, SerializeOptions};
use serde_json::{Value, json};
use tonic::Code;

use crate::support::{described, desk::Desk};

/// Returns the `entry_key` that `verify --write` chooses for `method`. Its request has the fields
/// `references`, which all samples share, then its `own` id, and an amount. The service refuses an
/// id that it has seen. A sample creates the record of `pot_id`.
async fn key_of(method: &'static str, references: &[&str], own: &'static str) -> Value {
    let keys = references.iter().chain([&own]).zip(1..);
    let keys = String::from_iter(keys.map(|(key, number)| format!("string {key} = {number}; ")));
    let proto = format!(
        "syntax = 'proto3'; package s;
        service S {{
          rpc {method}(Entry) returns (Done);
          rpc Many(Entries) returns (Done);
          rpc CreatePot(Pot) returns (Pot);
        }}
        message Entry {{ {keys} int64 amount = 9; }}
        message Entries {{ repeated Entry entries = 1; }}
        message Pot {{ string pot_id = 1; }}
        message Done {{}}"
    );
    let pot = json!({"method": "CreatePot", "name": "a", "request": {"pot_id": "{{run}}-a"}});
    let writes = ["b", "c"].map(|label| {
        let mut request = json!({own: format!("{{{{run}}}}-{label}"), "amount": 2});
        for key in references {
            let is_created = *key == "pot_id";
            request[key] = json!(if is_created {
                "{{a.pot_id}}"
            } else {
                "{{run}}"
            });
        }
        json!({"method": method, "request": request})
    });
    let desk = Desk::new();
    desk.write("s.proto", &proto);
    desk.write(
        "samples.jsonl",
        &format!("{pot}\n{}\n{}\n", writes[0], writes[1]),
    );

    let stored = Arc::<Mutex<BTreeSet<String>>>::default();
    let answer = move |called: &str, asked: &DynamicMessage, reply: &mut DynamicMessage| {
        let names = SerializeOptions::new().use_proto_field_name(true);
        let asked = asked.serialize_with_options(serde_json::value::Serializer, &names);
        let asked = asked.unwrap();
        let entries = match called {
            "CreatePot" => {
                *reply = DynamicMessage::deserialize(reply.descriptor(), asked).unwrap();
                return Code::Ok;
            }
            "Many" => asked["entries"].as_array().cloned().unwrap_or_default(),
            _ => vec![asked],
        };
        let mut stored = stored.lock().unwrap();
        let ids = BTreeSet::from_iter(entries.iter().map(|entry| entry[own].to_string()));
        if ids.len() < entries.len() || !ids.is_disjoint(&stored) {
            return Code::AlreadyExists;
        }
        stored.extend(ids);
        Code::Ok
    };
    let pool = described::compiled(&desk.0.path().join("s.proto"));
    let address = described::serve(&pool, "s.S", answer).await;
    let policy = format!(
        "version: 2
upstream: http://{address}
descriptors: [s.proto]
methods:
  - selector: s.S/{method}
    mode: observe
    call: s.S/Many
    batched_field: entries
    window: {{max_entries: 8}}
"
    );
    desk.write("policy.yaml", &policy);
    let command = "verify --allow-writes --skip-timing --orders 1 --write --atomic Many";
    let out = desk.run(command, &[]).await.out;
    let policy: Value = serde_yaml::from_str(&desk.read("policy.yaml")).unwrap();
    assert_eq!(policy["methods"][0]["mode"], "enforce", "{out}");
    policy["methods"][0]["entry_key"].clone()
}

#[tokio::test]
async fn a_withdrawal_is_keyed_by_the_record_that_it_may_draw_on() {
    for (method, references, own, key) in [
        (
            "AddDebit",
            &["merchant_id", "account_id"][..],
            "debit_id",
            "account_id",
        ),
        ("AddDebit", &["merchant_id", "pot_id"], "debit_id", "pot_id"),
        (
            "CreateOrder",
            &["customer_id", "pot_id"],
            "order_id",
            "pot_id",
        ),
        ("CreateSale", &["pot_id"], "sale_id", "pot_id"),
        ("CreatePayment", &["user_id"], "card_payment_id", "user_id"),
        ("Redeem", &["user_id"], "coupon_id", "user_id"),
        ("CreateEntry", &["user_id"], "transaction_id", "user_id"),
        ("CreateEntry", &["wallet_id"], "entry_id", "wallet_id"),
    ] {
        assert_eq!(
            key_of(method, references, own).await,
            json!([key]),
            "{method}"
        );
    }
}

#[tokio::test]
async fn a_create_that_only_stores_its_quantity_is_keyed_by_its_own_id() {
    for (method, reference, own) in [
        ("CreateProduct", "seller_id", "product_id"),
        ("CreateEvent", "store_id", "event_id"),
        ("CreateAccount", "customer_id", "account_id"),
    ] {
        assert_eq!(
            key_of(method, &[reference], own).await,
            json!([own]),
            "{method}"
        );
    }
}
