//! A mock server for `tests/proto/notes.proto`. A [`Quirk`] makes it behave as some real servers
//! do.

use std::{
    collections::BTreeMap,
    net::SocketAddr,
    path::PathBuf,
    sync::{Arc, Mutex},
    time::{Duration, Instant},
};

use prost_reflect::{DynamicMessage, ReflectMessage as _};
use serde_json::{Value, json};
use tonic::Code;

use crate::support::{described, root};

/// The maximum number of entries in a batch.
pub(crate) const CAP: usize = 12;
const LAG: Duration = Duration::from_millis(100);
/// The id of a note that exists from the start, and stands for another user's data.
pub(crate) const BYSTANDER: &str = "bystander";

#[derive(Clone, Copy, Debug, PartialEq)]
pub(crate) enum Quirk {
    None,
    /// Parts are sorted by id.
    Sorts,
    /// The server chooses the ids, and a create returns nothing else.
    AssignsIds,
    /// Like `AssignsIds`, and the ids come in reverse order.
    AssignsReversedIds,
    /// A failed batch still stores the entries that precede the bad one.
    KeepsEarlier,
    /// Like `KeepsEarlier`, but only once the batch has applied five entries.
    CommitsChunks,
    /// A create replaces a note that exists.
    Upserts,
    /// Like `Upserts`, but a batch is not a transaction: it validates all ids and texts, and then
    /// applies the entries one by one.
    ChecksThenUpserts,
    /// Like `ChecksThenUpserts`, but a create replaces nothing: the batch also checks first that
    /// all ids are new.
    ChecksThenCreates,
    /// A request with an invalid create is acknowledged, but none of its entries is stored.
    AnswersFirst,
    /// A batch of updates is rejected if it has an id twice.
    RefusesRepeats,
    /// A batch of deletes skips absent notes.
    SkipsAbsent,
    /// Every call is denied.
    Denies,
    /// The batch methods are generated stubs.
    HasStubs,
    /// A batch of creates stores no `forward_to`.
    DropsField,
    /// A batch of creates removes all other notes.
    ReplacesAll,
    /// A batch of reads also finds deleted notes.
    FindsDeleted,
    /// Reads find a note only some time after it was created.
    Lags,
}

/// A hook that sees each call's method and request first. It returns a code to fail the call.
pub(crate) type Gate = Box<dyn FnMut(&str, &Value) -> Option<Code> + Send>;

#[derive(Default)]
pub(crate) struct State {
    pub(crate) notes: BTreeMap<String, Value>,
    /// The method and the entry of each write that has arrived.
    pub(crate) writes: Vec<(String, Value)>,
    pub(crate) gate: Option<Gate>,
    clock: u64,
    deleted: BTreeMap<String, Value>,
    created_at: BTreeMap<String, Instant>,
}

pub(crate) struct Notes {
    pub(crate) address: SocketAddr,
    pub(crate) state: Arc<Mutex<State>>,
}

pub(crate) fn proto() -> PathBuf {
    root().join("tests/proto/notes.proto")
}

impl Notes {
    pub(crate) async fn start(quirk: Quirk) -> Self {
        let mut state = State::default();
        state
            .notes
            .insert(BYSTANDER.into(), json!({"id": BYSTANDER}));
        let state = Arc::new(Mutex::new(state));
        let own = state.clone();
        let answer =
            move |method: &str, asked: &DynamicMessage, reply: &mut DynamicMessage| match own
                .lock()
                .unwrap()
                .answer(quirk, method, &json!(asked))
            {
                Ok(fields) => {
                    *reply = DynamicMessage::deserialize(reply.descriptor(), fields).unwrap();
                    Code::Ok
                }
                Err(code) => code,
            };
        let address = described::serve(&described::compiled(&proto()), "notes.Notes", answer).await;
        Self { address, state }
    }
}

fn id_of(entry: &Value) -> String {
    entry["id"].as_str().unwrap_or_default().to_owned()
}

fn is_invalid(entry: &Value) -> bool {
    entry.to_string().contains("\\u0001")
}

impl State {
    fn answer(&mut self, quirk: Quirk, method: &str, asked: &Value) -> Result<Value, Code> {
        if let Some(code) = self.gate.as_mut().and_then(|gate| gate(method, asked)) {
            return Err(code);
        }
        if quirk == Quirk::Denies {
            return Err(Code::PermissionDenied);
        }
        let is_batch = method.starts_with("Batch");
        if quirk == Quirk::HasStubs && is_batch {
            return Err(Code::Unimplemented);
        }
        let verb = method
            .trim_start_matches("Batch")
            .split("Note")
            .next()
            .unwrap();
        let entries = match (asked["notes"].as_array(), asked["ids"].as_array()) {
            (Some(notes), _) => notes.clone(),
            (_, Some(ids)) => ids.iter().map(|id| json!({"id": id})).collect(),
            _ => vec![asked.clone()],
        };
        if verb != "Get" {
            self.writes
                .extend(entries.iter().map(|it| (verb.to_owned(), it.clone())));
        }
        let ids = Vec::from_iter(entries.iter().map(id_of));
        let has_repeat = (1..ids.len()).any(|place| ids[..place].contains(&ids[place]));
        if entries.len() > CAP || quirk == Quirk::RefusesRepeats && verb == "Update" && has_repeat {
            return Err(Code::OutOfRange);
        }
        if quirk == Quirk::AnswersFirst && verb == "Create" && entries.iter().any(is_invalid) {
            return Ok(if is_batch {
                json!({"notes": entries})
            } else {
                asked.clone()
            });
        }
        let fails_check = |entry: &Value| is_invalid(&entry["id"]) || is_invalid(&entry["text"]);
        let checks_first = matches!(quirk, Quirk::ChecksThenUpserts | Quirk::ChecksThenCreates);
        if checks_first && entries.iter().any(fails_check) {
            return Err(Code::InvalidArgument);
        }
        let is_taken = has_repeat || ids.iter().any(|id| self.notes.contains_key(id));
        if quirk == Quirk::ChecksThenCreates && verb == "Create" && is_taken {
            return Err(Code::AlreadyExists);
        }
        let before = self.notes.clone();
        let mut parts = Vec::new();
        let creates_many = is_batch && verb == "Create";
        if quirk == Quirk::ReplacesAll && creates_many {
            self.notes.clear();
        }
        for mut entry in entries {
            if quirk == Quirk::DropsField && creates_many {
                entry.as_object_mut().unwrap().remove("forwardTo");
            }
            if quirk == Quirk::FindsDeleted
                && method == "BatchGetNotes"
                && let Some(note) = self.deleted.get(&id_of(&entry))
            {
                parts.push(note.clone());
                continue;
            }
            match self.apply(quirk, verb, entry) {
                Ok(part) => parts.push(part),
                Err(Code::NotFound)
                    if quirk == Quirk::SkipsAbsent && is_batch && verb == "Delete" => {}
                Err(code) => {
                    let has_committed = quirk == Quirk::CommitsChunks && parts.len() >= 5;
                    if quirk != Quirk::KeepsEarlier && !checks_first && !has_committed {
                        self.notes = before;
                    }
                    return Err(code);
                }
            }
        }
        match quirk {
            Quirk::Sorts => parts.sort_by_key(id_of),
            Quirk::AssignsReversedIds if verb == "Create" => parts.reverse(),
            _ => {}
        }
        Ok(match verb {
            "Delete" => json!({}),
            _ if is_batch => json!({"notes": parts}),
            _ => parts.remove(0),
        })
    }

    fn apply(&mut self, quirk: Quirk, verb: &str, mut entry: Value) -> Result<Value, Code> {
        if is_invalid(&entry) {
            return Err(Code::InvalidArgument);
        }
        self.clock += 1;
        let assigns =
            verb == "Create" && matches!(quirk, Quirk::AssignsIds | Quirk::AssignsReversedIds);
        if assigns {
            let has_text = |note: &Value| note["text"] == entry["text"];
            if entry["text"].is_null() || self.notes.values().any(has_text) {
                return Err(Code::FailedPrecondition);
            }
            entry["id"] = json!(format!("n{}", self.clock));
        }
        let id = id_of(&entry);
        entry["changeTime"] = json!(self.clock);
        let replaces = matches!(quirk, Quirk::Upserts | Quirk::ChecksThenUpserts);
        match (verb, self.notes.get(&id).cloned()) {
            ("Create", Some(_)) if !replaces => Err(Code::AlreadyExists),
            ("Create", _) | ("Update", Some(_)) => {
                self.created_at
                    .entry(id.clone())
                    .or_insert_with(Instant::now);
                self.notes.insert(id.clone(), entry.clone());
                Ok(if assigns { json!({"id": id}) } else { entry })
            }
            (_, None) => Err(Code::NotFound),
            ("Delete", Some(note)) => {
                self.deleted.extend(self.notes.remove_entry(&id));
                Ok(note)
            }
            _ if quirk == Quirk::Lags && self.created_at[&id].elapsed() < LAG => {
                Err(Code::NotFound)
            }
            (_, Some(note)) => Ok(note),
        }
    }
}
