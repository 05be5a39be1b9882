//! What a method does to stored records, and to which kind of record, as its name suggests.

use prost_reflect::MethodDescriptor;

use super::fields::has_no_side_effects;
use crate::vocabulary::{Name, Verb};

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
        if name.destroys() {
            return Self::Delete;
        }
        if name.has_verb(Verb::Update) {
            return Self::Update;
        }
        if name.only_reads() {
            return Self::Read;
        }
        if name.has_verb(Verb::Create) {
            return Self::Create;
        }
        if name.stores() {
            return Self::Store;
        }
        Self::Unknown
    }
}

/// The kind of record that `method` is about: `Task` for `BatchGetTasksById`. It may have no words.
pub(super) fn noun(method: &MethodDescriptor) -> Name {
    Name::of(method.name()).object()
}
