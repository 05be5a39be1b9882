//! What the trials of a method leave for its owner to say.

use serde::Serialize;

use crate::owner::refusal_answers::OpenField;

#[derive(Clone, Debug, Default, Serialize)]
pub(crate) struct Asks {
    /// The fields of which the owner has yet to say whether they report refusals.
    pub(crate) open_fields: Vec<OpenField>,
    #[serde(skip)]
    pub(crate) atomicity: Atomicity,
    #[serde(skip)]
    pub(crate) independence: Independence,
    /// Whether it is a write whose reply can refuse single entries, or may by a field in question.
    #[serde(skip)]
    pub(crate) has_statuses: bool,
    /// Whether the trials would let writes to one key merge, which takes the owner's promise.
    #[serde(skip)]
    pub(crate) offers_sequential: bool,
    /// Whether only its name says that it writes.
    #[serde(skip)]
    pub(crate) may_be_read: bool,
    /// Whether it is a write whose trials leave only one doubt: no sample reads it back.
    #[serde(skip)]
    pub(crate) lacks_only_read_back: bool,
}

/// The state of the promise that a batch which fails as a whole stores nothing.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum Atomicity {
    /// It was given or declined, or does not matter.
    #[default]
    Settled,
    Needed,
    /// The rule passes without it, but its callers then share an error of the whole call.
    Offered,
    /// The server has kept a part of a refused batch.
    Refuted,
}

/// The state of the promise that the other entries are stored when the reply refuses one.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum Independence {
    /// It was given or declined, or does not matter.
    #[default]
    Settled,
    Needed,
    /// It matters only if the owner names one of the open fields.
    NeededWithStatuses,
}

impl Asks {
    pub(crate) fn needs_atomicity(&self) -> bool {
        self.atomicity == Atomicity::Needed
    }

    pub(crate) fn needs_independence(&self) -> bool {
        self.independence != Independence::Settled
    }

    /// Drops the question about atomicity, since no answer would help.
    pub(crate) fn drop_atomicity(&mut self) {
        if self.needs_atomicity() {
            self.atomicity = Atomicity::Settled;
        }
    }
}
