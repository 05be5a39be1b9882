//! Tests the advice of `ferry verify`. With each problem that it reports (a *reason*), it must
//! print a *step* that fixes the problem, or say that no setting does. The scenarios are in
//! `steps.yaml`.

use std::{
    collections::{BTreeMap, BTreeSet},
    fs,
    sync::{Arc, Mutex},
};

use futures_util::{StreamExt as _, stream};
use prost_reflect::{DeserializeOptions, DynamicMessage, ReflectMessage as _, SerializeOptions};
use serde::Deserialize;
use serde_json::{Value, json};
use tonic::Code;

use crate::support::{described, desk::Desk, root};

/// The maximum number of entries that the server accepts in a batch.
const CAP: usize = 12;

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Scenarios {
    /// The inputs that each scenario edits.
    base: Inputs,
    scenarios: Vec<Scenario>,
}

#[derive(Clone, Deserialize)]
#[serde(deny_unknown_fields)]
struct Inputs {
    proto: String,
    policy: String,
    samples: String,
    flags: String,
}

/// Pairs of a text and its replacement.
type Replacements = Vec<(String, String)>;

#[derive(Default, Deserialize)]
#[serde(default, deny_unknown_fields)]
struct Edits {
    proto: Replacements,
    policy: Replacements,
    samples: Replacements,
    flags: Replacements,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Scenario {
    #[serde(default)]
    server: Quirk,
    #[serde(default)]
    given: Edits,
    reason: String,
    step: String,
    /// The edits that the step asks for, or `None` if the problem has no fix.
    then: Option<Edits>,
}

#[derive(Clone, Copy, Default, Deserialize, PartialEq)]
#[serde(rename_all = "snake_case")]
enum Quirk {
    #[default]
    None,
    /// A write of an existing id fails.
    Creates,
    /// A write appends a row of its `owner`, and returns the new id.
    AssignsIds,
    /// A batch with a key twice fails.
    RefusesRepeats,
    ReversesParts,
    /// A refused batch keeps its earlier entries.
    KeepsEarlier,
    /// An invalid entry gives INTERNAL.
    Crashes,
    HasStubs,
    ReplacesAll,
    /// A batch stores other text than a single call.
    Garbles,
    /// A batch of over eight entries stores other text than single calls.
    GarblesLargeBatches,
    /// An invalid entry of a batch gets a code in its part.
    HasStatuses,
    /// A call of the batch method ignores all fields but the list.
    IgnoresOldForm,
    /// Every call needs the header `authorization`.
    NeedsToken,
}

/// The mock server. Its replies have every field that a scenario's descriptors may add.
#[derive(Default)]
struct Rows {
    rows: BTreeMap<String, Value>,
    writes: u64,
    requests: u64,
    commits: u64,
}

fn text_of<'a>(message: &'a Value, field: &str) -> &'a str {
    message[field].as_str().unwrap_or_default()
}

fn key_of(entry: &Value) -> String {
    ["id", "wallet", "hold"]
        .map(|field| text_of(entry, field))
        .concat()
}

impl Rows {
    fn answer(&mut self, quirk: Quirk, method: &str, asked: &Value) -> Result<Value, Code> {
        self.requests += 1;
        let is_read = matches!(method, "Get" | "GetAll" | "Find");
        let is_batch = method.ends_with("All");
        if is_batch && quirk == Quirk::HasStubs {
            return Err(Code::Unimplemented);
        }
        let entries = match (asked["rows"].as_array(), asked["ids"].as_array()) {
            (Some(rows), _) => rows.clone(),
            (_, Some(ids)) => ids.iter().map(|id| json!({"id": id})).collect(),
            _ if quirk == Quirk::IgnoresOldForm && is_batch => Vec::new(),
            _ => vec![asked.clone()],
        };
        if entries.len() > CAP {
            return Err(Code::ResourceExhausted);
        }
        let keys = BTreeSet::from_iter(entries.iter().map(key_of));
        if quirk == Quirk::RefusesRepeats && keys.len() < entries.len() {
            return Err(Code::InvalidArgument);
        }
        let quirk = match quirk {
            Quirk::GarblesLargeBatches if entries.len() > 8 => Quirk::Garbles,
            other => other,
        };
        let before = self.rows.clone();
        if quirk == Quirk::ReplacesAll && method == "PutAll" {
            self.rows.clear();
        }
        let mut parts = Vec::new();
        for entry in &entries {
            let part = if method == "Find" {
                let is_owned = |row: &&Value| row["owner"] == entry["owner"];
                self.rows
                    .values()
                    .find(is_owned)
                    .cloned()
                    .ok_or(Code::NotFound)
            } else if is_read {
                self.rows.get(&key_of(entry)).cloned().ok_or(Code::NotFound)
            } else {
                self.put(quirk, entry.clone(), is_batch)
            };
            match part {
                Ok(part) => parts.push(part),
                Err(code) if is_batch && quirk == Quirk::HasStatuses && method == "PutAll" => {
                    parts.push(json!({"id": entry["id"], "status": {"code": code as i32}}));
                }
                Err(code) => {
                    if quirk != Quirk::KeepsEarlier {
                        self.rows = before;
                    }
                    return Err(code);
                }
            }
        }
        self.commits += u64::from(!is_read);
        for part in &mut parts {
            part["hits"] = json!(self.requests);
            part["source"] = json!(if is_batch { "batch" } else { "single" });
            part["price"] = json!(if entries.len() > 7 { 9 } else { 10 });
        }
        if quirk == Quirk::ReversesParts {
            parts.reverse();
        }
        let mut reply = if is_batch {
            json!({"rows": parts})
        } else {
            parts.remove(0)
        };
        reply["shard"] = json!("blue");
        reply["log_index"] = json!(self.commits);
        Ok(reply)
    }

    fn put(&mut self, quirk: Quirk, mut row: Value, is_batch: bool) -> Result<Value, Code> {
        if quirk == Quirk::AssignsIds && !text_of(&row, "owner").is_empty() {
            row["id"] = json!(format!("row-{}", self.writes));
        }
        let id = key_of(&row);
        if id.is_empty() || text_of(&row, "text") == "bad" || row.to_string().contains("\\u0001") {
            return Err(if quirk == Quirk::Crashes {
                Code::Internal
            } else {
                Code::InvalidArgument
            });
        }
        if quirk == Quirk::Creates && self.rows.contains_key(&id) {
            return Err(Code::AlreadyExists);
        }
        let mut part = row.clone();
        if quirk == Quirk::Garbles && is_batch {
            row["text"] = json!("garbled");
        }
        self.rows.insert(id, row);
        self.writes += 1;
        part["position"] = json!(self.writes);
        Ok(part)
    }
}

fn replaced(text: &str, replacements: &Replacements) -> String {
    replacements
        .iter()
        .fold(text.to_owned(), |text, (old, new)| {
            assert!(text.contains(old), "no {old:?} in {text}");
            text.replace(old, new)
        })
}

impl Inputs {
    fn with(&self, edits: &Edits) -> Self {
        Self {
            proto: replaced(&self.proto, &edits.proto),
            policy: replaced(&self.policy, &edits.policy),
            samples: replaced(&self.samples, &edits.samples),
            flags: replaced(&self.flags, &edits.flags),
        }
    }

    /// Runs `ferry verify` against a new server, and returns its output. Updates `self.policy` to
    /// what the command left in the file.
    async fn verify(&mut self, quirk: Quirk) -> Result<String, String> {
        let desk = Desk::new();
        desk.write("rows.proto", &self.proto);
        desk.write("policy.yaml", &self.policy);
        desk.write("samples.jsonl", &self.samples);
        let rows = Arc::new(Mutex::new(Rows::default()));
        let answer = move |method: &str, asked: &DynamicMessage, reply: &mut DynamicMessage| {
            let names = SerializeOptions::new().use_proto_field_name(true);
            let asked = asked.serialize_with_options(serde_json::value::Serializer, &names);
            let answer = rows.lock().unwrap().answer(quirk, method, &asked.unwrap());
            answer.map_or_else(
                |code| code,
                |fields| {
                    let lenient = DeserializeOptions::new().deny_unknown_fields(false);
                    *reply = DynamicMessage::deserialize_with_options(
                        reply.descriptor(),
                        fields,
                        &lenient,
                    )
                    .unwrap();
                    Code::Ok
                },
            )
        };
        let pool = described::compiled(&desk.0.path().join("rows.proto"));
        let header = (quirk == Quirk::NeedsToken).then_some("authorization");
        let address = described::serve_only_with(&pool, "t.Table", header, answer).await;
        let line = format!(
            "verify --upstream {address} --skip-timing --orders 1 {}",
            self.flags
        );
        let ran = desk.run(&line, &[]).await;
        if ran.told.contains("error: ") {
            return Err(ran.told + &self.policy);
        }
        self.policy = desk.read("policy.yaml");
        Ok(ran.out)
    }
}

impl Scenario {
    /// Checks that `verify` prints the reason and the step, and that following the step removes the
    /// reason.
    async fn check(&self, base: &Inputs) -> Result<(), String> {
        let Self { reason, step, .. } = self;
        let mut inputs = base.with(&self.given);
        let before = inputs.verify(self.server).await?;
        let from_reason = before.find(reason).map(|at| &before[at..]);
        if !from_reason.is_some_and(|rest| rest.contains(step)) {
            return Err(format!("no {reason:?} with {step:?} in:\n{before}"));
        }
        let Some(edits) = &self.then else {
            assert!(
                step.contains("no setting"),
                "{reason:?} has a step, and no cure"
            );
            return Ok(());
        };
        let after = inputs.with(edits).verify(self.server).await?;
        if after.contains(reason) {
            return Err(format!("{reason:?} outlasts its step:\n{after}"));
        }
        Ok(())
    }
}

#[tokio::test]
#[ignore = "slow"]
async fn each_step_cures_its_reason() {
    let text = fs::read_to_string(root().join("tests/verify/steps.yaml")).unwrap();
    let Scenarios { base, scenarios } = serde_yaml::from_str(&text).unwrap();
    let faults = stream::iter(&scenarios).map(|scenario| scenario.check(&base));
    let faults: Vec<_> = faults.buffered(2).collect().await;
    let faults = Vec::from_iter(faults.into_iter().filter_map(Result::err));
    assert!(faults.is_empty(), "{}", faults.join("\n"));
}
