//! Guesses from a method's name what it does to stored records, and to which kind of record. Used
//! to draft rules and samples, and by `ferry verify` and `ferry record`.

use prost_reflect::MethodDescriptor;

use super::fields::has_no_side_effects;
use crate::vocabulary::{Name, Verb};

/// The effect of a method on stored records. Descriptors can declare only `Read`; everything else
/// is guessed from the method's name.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Effect {
    /// The method changes nothing.
    Read,
    /// The method adds a record.
    Create,
    /// The method adds or replaces a record.
    Store,
    /// The method changes an existing record.
    Update,
    /// The method removes records.
    Delete,
    /// The method's name suggests no effect in particular.
    Unknown,
}

impl Effect {
    /// Returns the effect of `method`. If its name suggests several, the order of precedence is
    /// `Delete`, `Update`, `Read`, `Create`, `Store`.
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

/// Returns the kind of record that `method` acts on, such as `Tasks` for `BatchGetTasksById`. The
/// result is empty for a name such as `Put`.
pub(super) fn noun(method: &MethodDescriptor) -> Name {
    Name::of(method.name()).object()
}
