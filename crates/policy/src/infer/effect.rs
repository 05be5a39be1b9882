//! What a method does to stored records, and to which kind of record, as its name suggests.

use prost_reflect::MethodDescriptor;

use super::{
    fields::has_no_side_effects,
    names::{Name, Verb},
};

/// Further verbs of methods that only read.
const READS: [&str; 8] = [
    "list", "range", "query", "scan", "describe", "exists", "count", "stat",
];
/// Verbs that store a record under the key that the caller gives, whether or not it exists.
const STORES: [&str; 9] = [
    "put", "upsert", "save", "store", "write", "append", "place", "register", "publish",
];
/// Further verbs that destroy records.
const DESTROYS: [&str; 9] = [
    "drop", "purge", "clear", "destroy", "erase", "truncate", "cancel", "revoke", "reset",
];

/// What a method does. Only `Read` may be declared; the others are guesses.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Effect {
    /// It changes nothing.
    Read,
    /// It adds a record.
    Create,
    /// It adds or replaces a record.
    Store,
    /// It changes a record that exists.
    Update,
    /// It removes records.
    Delete,
    /// Its name does not say.
    Unknown,
}

impl Effect {
    /// The effect of `method`. A name that suggests several gets the most harmful.
    pub fn of(method: &MethodDescriptor) -> Self {
        let name = Name::of(method.name());
        if has_no_side_effects(method) {
            return Self::Read;
        }
        if name.has_verb(Verb::Delete) || name.has_word(&DESTROYS) {
            return Self::Delete;
        }
        if name.has_verb(Verb::Update) {
            return Self::Update;
        }
        if name.only_answers() || name.begins_with(&READS) && !name.has_word(&["and", "or"]) {
            return Self::Read;
        }
        if name.has_verb(Verb::Create) {
            return Self::Create;
        }
        if name.has_word(&STORES) {
            return Self::Store;
        }
        Self::Unknown
    }
}

/// The kind of record that `method` is about: `Task` for `BatchGetTasksById`. It may have no words.
pub(super) fn noun(method: &MethodDescriptor) -> Name {
    Name::of(method.name()).object(&STORES)
}
