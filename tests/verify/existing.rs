//! Tests `ferry verify` with a write that changes an existing record: a charge takes credits from a
//! customer, and a second use of its `charge_id` is refused.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::{Arc, Mutex},
};

use prost_reflect::{DynamicMessage, ReflectMessage as _, SerializeOptions};
use serde_json::{Value, json};
use tonic::Code;

use crate::support::{
    described,
    desk::{Desk, Ran},
};

const PROTO: &str = "syntax = 'proto3'; package b;
    service Billing {
      rpc Charge(Debit) returns (Receipt);
      rpc ChargeAll(Debits) returns (Receipts);
      rpc CreateCustomer(Customer) returns (Customer);
      rpc GetCustomer(CustomerKey) returns (Customer);
      rpc GetCharge(ChargeKey) returns (Receipt);
      rpc GetClient(ClientKey) returns (Customer);
      rpc GetTenant(TenantKey) returns (TenantKey);
    }
    message Debit {
      string tenant_id = 1; string charge_id = 2; string customer_id = 3; int64 credits = 4;
      string note_id = 5;
    }
    message ChargeKey { string charge_id = 1; }
    message ClientKey { string tenant_id = 1; string id = 2; }
    message TenantKey { string tenant_id = 1; }
    message Debits { repeated Debit debits = 1; }
    message Receipt { string tenant_id = 1; string charge_id = 2; string note_id = 3; }
    message Receipts { repeated Receipt receipts = 1; }
    message Customer { string customer_id = 1; int64 credits = 2; repeated string history = 3; }
    message CustomerKey { string customer_id = 1; }";
const CHECK: &str = "verify --allow-writes --skip-timing --orders 1";
const UNANSWERED: &str =
    "verify --allow-writes --skip-timing --orders 1 --write --atomic ChargeAll";
const WRITE: &str = "verify --allow-writes --skip-timing --orders 1 --write --atomic ChargeAll \
                     --apart-by ChargeAll=customer_id";
const BY_HAND: &str = "set `mode: enforce` in its rule yourself";
const BY_CHARGE: &str = "entry_key: [charge_id]\n    on_duplicate_key: next_batch";
const START: i64 = 1_000_000;

#[derive(Clone, Default)]
struct Ledger {
    credits: BTreeMap<String, i64>,
    charges: BTreeSet<String>,
    /// Every amount that a charge of a real customer has asked for.
    amounts: BTreeSet<i64>,
    /// Whether a batch takes every amount twice.
    doubles: bool,
    /// Whether a customer's record lists that it has been charged.
    has_history: bool,
    /// Whether a customer's record omits the credits.
    hides_credits: bool,
}

fn text(message: &Value, field: &str) -> String {
    message[field].as_str().unwrap_or_default().to_owned()
}

fn credits(message: &Value) -> i64 {
    text(message, "credits").parse().unwrap_or(0)
}

impl Ledger {
    fn answer(&mut self, method: &str, asked: &Value) -> Result<Value, Code> {
        let customer = text(asked, "customer_id");
        match method {
            "Charge" => self.charge(asked, 1),
            "ChargeAll" => {
                let mut changed = self.clone();
                let factor = if self.doubles { 2 } else { 1 };
                let debits = asked["debits"].as_array().into_iter().flatten();
                let receipts = debits.map(|debit| changed.charge(debit, factor));
                let receipts = receipts.collect::<Result<Vec<_>, _>>()?;
                *self = changed;
                Ok(json!({"receipts": receipts}))
            }
            "GetCharge" => {
                let id = self.charges.get(&text(asked, "charge_id"));
                Ok(json!({"charge_id": id.ok_or(Code::NotFound)?}))
            }
            "GetClient" => self.answer("GetCustomer", &json!({"customer_id": asked["id"]})),
            "CreateCustomer" => {
                self.credits.insert(customer, credits(asked));
                Ok(asked.clone())
            }
            _ => {
                let left = self.credits.get(&customer).ok_or(Code::NotFound)?;
                let history =
                    Vec::from_iter((self.has_history && *left % 500 != 0).then_some("charged"));
                let left = if self.hides_credits { 0 } else { *left };
                Ok(json!({"customer_id": customer, "credits": left, "history": history}))
            }
        }
    }

    fn charge(&mut self, debit: &Value, factor: i64) -> Result<Value, Code> {
        let (id, customer) = (text(debit, "charge_id"), text(debit, "customer_id"));
        if customer.starts_with("real") {
            self.amounts.insert(credits(debit));
        }
        let left = self.credits.get_mut(&customer).ok_or(Code::NotFound)?;
        if !self.charges.insert(id.clone()) {
            return Err(Code::AlreadyExists);
        }
        *left -= factor * credits(debit);
        let (tenant, note) = (text(debit, "tenant_id"), text(debit, "note_id"));
        Ok(json!({"tenant_id": tenant, "charge_id": id, "note_id": note}))
    }
}

struct Billing {
    desk: Desk,
    ledger: Arc<Mutex<Ledger>>,
}

impl Billing {
    /// Starts a server that has three real customers. The rule gets these further `lines`.
    async fn start(mode: &str, lines: &str, samples: &[Value]) -> Self {
        let real = (0..3).map(|number| (format!("real{number}"), START));
        let ledger = Arc::new(Mutex::new(Ledger {
            credits: real.collect(),
            ..Ledger::default()
        }));
        let shared = Arc::clone(&ledger);
        let answer = move |method: &str, asked: &DynamicMessage, reply: &mut DynamicMessage| {
            let names = SerializeOptions::new().use_proto_field_name(true);
            let asked = asked.serialize_with_options(serde_json::value::Serializer, &names);
            match shared.lock().unwrap().answer(method, &asked.unwrap()) {
                Ok(fields) => {
                    *reply = DynamicMessage::deserialize(reply.descriptor(), fields).unwrap();
                    Code::Ok
                }
                Err(code) => code,
            }
        };
        let desk = Desk::new();
        desk.write("b.proto", PROTO);
        let pool = described::compiled(&desk.0.path().join("b.proto"));
        let address = described::serve(&pool, "b.Billing", answer).await;
        let policy = format!(
            "version: 2
upstream: http://{address}
descriptors: [b.proto]
methods:
  - selector: b.Billing/Charge
    mode: {mode}
    call: b.Billing/ChargeAll
    batched_field: debits
    window: {{max_entries: 12}}
    reply: {{subresponse_field: receipts}}
    {lines}
"
        );
        desk.write("policy.yaml", &policy);
        let lines = Vec::from_iter(samples.iter().map(Value::to_string));
        desk.write("samples.jsonl", &lines.join("\n"));
        Self { desk, ledger }
    }

    async fn run(&self, line: &str) -> Ran {
        self.desk.run(line, &[]).await
    }

    fn rule(&self) -> Value {
        let policy: Value = serde_yaml::from_str(&self.desk.read("policy.yaml")).unwrap();
        policy["methods"][0].clone()
    }

    fn edit(&self, old: &str, new: &str) {
        let policy = self.desk.read("policy.yaml");
        assert!(policy.contains(old), "{policy}");
        self.desk.write("policy.yaml", &policy.replace(old, new));
    }
}

/// Returns a charge whose `charge_id` and `note_id` have the same value.
fn charge(number: usize, customer: &str) -> Value {
    let id = format!("{{{{run}}}}-c{number}");
    let request = json!({"tenant_id": "{{run}}", "charge_id": id, "note_id": id, "customer_id": customer, "credits": "10"});
    json!({"method": "Charge", "request": request})
}

/// Returns charges of the real customers with these `numbers`, and a read of each.
fn of_real(numbers: &[usize]) -> Vec<Value> {
    let names = Vec::from_iter(numbers.iter().map(|number| format!("real{number}")));
    let charges = names.iter().enumerate().map(|(at, name)| charge(at, name));
    let read = |name| json!({"method": "GetCustomer", "request": {"customer_id": name}});
    charges.chain(names.iter().map(read)).collect()
}

/// Returns samples that create each customer, charge it, and read it back.
fn of_created() -> Vec<Value> {
    let names = ["{{run}}-a", "{{run}}-b"];
    let create = |name| json!({"method": "CreateCustomer", "request": {"customer_id": name, "credits": "500"}});
    let read = |name| json!({"method": "GetCustomer", "request": {"customer_id": name}});
    let charges = vec![charge(0, names[0]), charge(1, names[1])];
    [
        names.map(create).to_vec(),
        charges,
        names.map(read).to_vec(),
    ]
    .concat()
}

#[tokio::test]
async fn a_repeated_id_does_not_show_what_was_stored() {
    let billing = Billing::start("observe", "", &of_real(&[0, 1, 1, 2])).await;
    billing.ledger.lock().unwrap().doubles = true;
    for _ in 0..2 {
        let Ran { out, told, .. } = billing.run(WRITE).await;
        let rule = billing.rule();
        assert_eq!(rule["mode"], "observe", "{out}");
        assert_eq!(rule["apart_by"], json!(["customer_id"]));
        let said = out + &told;
        for wanted in [
            "create each record in an earlier sample",
            "not compared: the stored values",
            "The records that they name will change",
            BY_HAND,
        ] {
            assert!(said.contains(wanted), "no {wanted:?} in {said}");
        }
        assert!(!said.contains("large batches"), "{said}");
    }
    assert_eq!(billing.ledger.lock().unwrap().amounts, BTreeSet::from([10]));
}

#[tokio::test]
async fn a_rule_that_is_enforced_by_hand_keeps_merging_but_is_incomplete() {
    let billing = Billing::start("observe", "", &of_real(&[0, 1, 2])).await;
    billing.run(WRITE).await;
    billing.edit("mode: observe", "mode: enforce");
    billing.run(WRITE).await;
    assert_eq!(billing.rule()["mode"], "enforce");
    billing.desk.succeeds(CHECK).await;
    assert_eq!(billing.run(&format!("{CHECK} --complete")).await.code, 1);
}

#[tokio::test]
async fn charges_of_one_customer_are_never_advised_to_merge() {
    let billing = Billing::start("observe", "", &of_real(&[0, 0])).await;
    for _ in 0..2 {
        let Ran { out, told, .. } = billing.run(WRITE).await;
        assert!(
            out.contains("give each sample its own customer_id"),
            "{out}"
        );
        assert!(
            !out.contains(": keep") && !told.contains(BY_HAND),
            "{out}{told}"
        );
    }
}

#[tokio::test]
async fn created_customers_show_a_doubled_amount() {
    for drafted in ["", "entry_key: [charge_id, customer_id]"] {
        let billing = Billing::start("observe", drafted, &of_created()).await;
        let out = billing.run(WRITE).await.out;
        let rule = billing.rule();
        assert_eq!(rule["mode"], "enforce", "{out}");
        assert_eq!(rule["apart_by"], json!(["customer_id"]));
        assert_eq!(
            rule["reply"]["match"]["key"],
            json!({"charge_id": "charge_id"})
        );
        assert!(
            out.contains("same stored values, as read by GetCustomer"),
            "{out}"
        );
        billing.ledger.lock().unwrap().doubles = true;
        assert_eq!(billing.run(CHECK).await.code, 1);
    }
}

#[tokio::test]
async fn an_enforced_rule_with_a_wrong_key_is_incomplete() {
    let guessed = format!("# verify: Guessed from the samples.\n    {BY_CHARGE}");
    let mispaired = "receipts, match: {key: {charge_id: note_id}, in_order: true}}";
    let by_customer = BY_CHARGE.replace("charge_id", "customer_id");
    for (lines, reply, finding) in [
        (
            &*guessed,
            "receipts, match: position}",
            "can affect each other",
        ),
        (&*by_customer, mispaired, "it pairs charge_id with note_id"),
    ] {
        let billing = Billing::start("enforce", lines, &of_created()).await;
        billing.edit("receipts}", reply);
        let out = billing.run(UNANSWERED).await.out;
        assert!(out.contains(finding), "{out}");
        assert!(!out.contains("go on without those methods"), "{out}");
        assert_eq!(billing.rule()["mode"], "enforce");
        assert_eq!(billing.run(&format!("{CHECK} --complete")).await.code, 1);
    }
}

#[tokio::test]
async fn the_owners_own_key_stands() {
    let billing = Billing::start("observe", BY_CHARGE, &of_created()).await;
    billing.run(UNANSWERED).await;
    assert_eq!(billing.rule()["entry_key"], json!(["charge_id"]));
    billing.desk.succeeds(&format!("{CHECK} --complete")).await;
}

#[tokio::test]
async fn no_key_is_chosen_for_the_owner() {
    let mut unread = of_created();
    unread.truncate(4);
    for samples in [of_created(), unread, of_real(&[0, 1])] {
        let billing = Billing::start("observe", "", &samples).await;
        let out = billing.run(UNANSWERED).await.out;
        let rule = billing.rule();
        assert_eq!(rule["mode"], "observe", "{out}");
        for key in ["apart_by", "entry_key", "on_duplicate_key"] {
            assert!(rule[key].is_null(), "{rule}");
        }
        let fields = "the fields tenant_id, charge_id, customer_id, credits, note_id.";
        assert!(out.contains(fields), "{out}");
    }
}

#[tokio::test]
async fn a_replaced_key_is_printed_after_not_found() {
    let mut sample = charge(0, "{{run}}-r1");
    sample["replaced"] = json!({"customer_id": "real1"});
    let billing = Billing::start("observe", "", &[sample]).await;
    let Ran { out, told, .. } = billing.run(WRITE).await;
    assert!(
        told.contains("replaced customer_id, which was \"real1\""),
        "{told}"
    );
    assert!(out.contains("every single call failed"), "{out}");
}

/// Returns `samples` with this `tenant` in each charge.
fn of_tenant(tenant: &str, mut samples: Vec<Value>) -> Vec<Value> {
    for sample in samples.iter_mut().filter(|it| it["method"] == "Charge") {
        sample["request"]["tenant_id"] = json!(tenant);
    }
    samples
}

#[tokio::test]
async fn neither_the_charges_own_record_nor_its_tenant_hides_the_customer() {
    let read = |number| {
        let id = format!("{{{{run}}}}-c{number}");
        json!({"method": "GetCharge", "request": {"charge_id": id}})
    };
    let with_own_reads = [of_real(&[0, 1]), vec![read(0), read(1)]].concat();
    for samples in [with_own_reads, of_tenant("acme", of_real(&[0, 1]))] {
        let billing = Billing::start("observe", "", &samples).await;
        let Ran { out, told, .. } = billing.run(WRITE).await;
        assert_eq!(billing.rule()["mode"], "observe", "{out}");
        assert!((out + &told).contains(BY_HAND));
    }
}

#[tokio::test]
async fn neither_a_scope_nor_a_history_changes_the_match() {
    for (has_history, hides_credits) in [(false, false), (true, false), (true, true)] {
        let billing = Billing::start("observe", "", &of_created()).await;
        billing.ledger.lock().unwrap().has_history = has_history;
        billing.ledger.lock().unwrap().hides_credits = hides_credits;
        let out = billing.run(WRITE).await.out;
        let rule = billing.rule();
        assert_eq!(
            rule["reply"]["match"]["key"],
            json!({"charge_id": "charge_id"}),
            "{out}"
        );
    }
}

#[tokio::test]
async fn a_read_may_call_the_customers_key_by_another_name() {
    let mut samples = of_created();
    for read in samples
        .iter_mut()
        .filter(|it| it["method"] == "GetCustomer")
    {
        let request = json!({"tenant_id": "{{run}}", "id": read["request"]["customer_id"]});
        *read = json!({"method": "GetClient", "request": request});
    }
    let billing = Billing::start("observe", "", &samples).await;
    let out = billing.run(WRITE).await.out;
    assert!(
        out.contains("same stored values, as read by GetClient"),
        "{out}"
    );
}

#[tokio::test]
async fn a_read_may_take_the_customers_key_from_a_reply() {
    let mut samples = of_created();
    for (sample, name) in samples.iter_mut().zip(["a", "b"]) {
        sample["name"] = json!(name);
    }
    for (read, id) in samples[4..]
        .iter_mut()
        .zip(["{{a.customer_id}}", "{{b.customer_id}}"])
    {
        *read = json!({"method": "GetClient", "request": {"tenant_id": "{{run}}", "id": id}});
    }
    let billing = Billing::start("observe", "", &samples).await;
    let out = billing.run(WRITE).await.out;
    assert_eq!(billing.rule()["mode"], "enforce", "{out}");
}
