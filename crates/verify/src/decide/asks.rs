//! The questions that a method's trials leave for the owner. `steps::session` asks them at a
//! terminal, and `report::next_steps` prints those that remain.

use serde::Serialize;

use crate::owner::refusal_answers::OpenField;

/// The questions and offers to the owner about one method.
#[derive(Clone, Debug, Default, Serialize)]
pub(crate) struct Asks {
    /// The reply fields that could report a refusal, and about which the owner has not answered
    /// yet.
    pub(crate) open_fields: Vec<OpenField>,
    #[serde(skip)]
    pub(crate) atomicity: Atomicity,
    #[serde(skip)]
    pub(crate) independence: Independence,
    /// Whether the method is a write whose reply can refuse single entries, or might do so in one
    /// of the `open_fields`.
    #[serde(skip)]
    pub(crate) has_statuses: bool,
    /// Whether to offer `--sequential`: the trials would let writes to one key merge, but that
    /// needs the owner's promise.
    #[serde(skip)]
    pub(crate) offers_sequential: bool,
    /// Whether the method is taken for a write only because of its name.
    #[serde(skip)]
    pub(crate) may_be_read: bool,
    /// Whether the method is a write whose only remaining doubt is that no sample reads it back.
    #[serde(skip)]
    pub(crate) lacks_only_read_back: bool,
}

/// The state of the promise that a batch which fails as a whole stores nothing.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum Atomicity {
    /// The owner has given or declined the promise, or it does not matter.
    #[default]
    Settled,
    Needed,
    /// The rule passes without the promise, but an error of the whole batch call then goes to all
    /// callers.
    Offered,
    /// In a trial, the server stored a part of a refused batch.
    Refuted,
}

/// The state of the promise that the other entries are stored when the reply refuses one.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum Independence {
    /// The owner has given or declined the promise, or it does not matter.
    #[default]
    Settled,
    Needed,
    /// The promise is needed only if the owner says that one of the open fields reports refusals.
    NeededWithStatuses,
}

impl Asks {
    pub(crate) fn needs_atomicity(&self) -> bool {
        self.atomicity == Atomicity::Needed
    }

    pub(crate) fn needs_independence(&self) -> bool {
        self.independence != Independence::Settled
    }

    /// Withdraws the question about atomicity. Call this when no answer would let the method pass.
    pub(crate) fn drop_atomicity(&mut self) {
        if self.needs_atomicity() {
            self.atomicity = Atomicity::Settled;
        }
    }
}
