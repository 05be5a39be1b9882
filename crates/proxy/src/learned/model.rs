//! What is known of one model: its configuration, and the shapes of its outputs. PURE.

use std::collections::HashMap;

/// The most input shapes and versions that are remembered.
const MAX_SHAPES: usize = 64;
const MAX_VERSIONS: usize = 8;
/// A server that refuses its configuration so often, while it serves the model, does not offer it.
const REFUSALS: u32 = 3;

/// The answer to a request for a model's configuration.
#[derive(Clone, Copy, Debug)]
pub(crate) enum ConfigAnswer {
    /// The most rows of a batch.
    Rows(u32),
    /// Why the model takes no batches.
    Unfit(&'static str),
    /// The server says that it cannot answer now.
    Refused,
    /// No answer came.
    Lost,
}

/// What the rows of a reply show.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Rows {
    Usual,
    /// A version that has not answered before, and replaces another.
    OfNewVersion,
    /// Their number or shape depends on values, and so on the other callers of a batch.
    Ragged,
}

#[derive(Debug, Default)]
pub(super) struct Model {
    /// `None` until the configuration is known.
    pub(super) max_rows: Option<u32>,
    is_asking: bool,
    refusals: u32,
    /// From the hash of an input shape and a version to that of the outputs' shapes.
    shapes: HashMap<(u64, u64), u64>,
    versions: Vec<u64>,
}

impl Model {
    /// Returns true if the configuration is unknown and nobody is requesting it. The caller must
    /// then request it, and pass the answer to `on_config`.
    pub(super) const fn claim_config_request(&mut self) -> bool {
        self.max_rows.is_none() && !std::mem::replace(&mut self.is_asking, true)
    }

    /// Returns whether ferry gives up asking.
    pub(super) const fn on_config(&mut self, answer: ConfigAnswer) -> bool {
        self.is_asking = false;
        match answer {
            ConfigAnswer::Rows(rows) => self.max_rows = Some(rows),
            ConfigAnswer::Refused => self.refusals += 1,
            ConfigAnswer::Unfit(_) | ConfigAnswer::Lost => {}
        }
        let gives_up = self.max_rows.is_none() && self.refusals >= REFUSALS;
        if gives_up {
            self.max_rows = Some(u32::MAX);
        }
        gives_up
    }

    /// Records that this `version` answered this `input` with rows of this `shape`. `shape` is
    /// `None` if the reply lacks one output row for each input row.
    pub(super) fn on_rows(&mut self, input: u64, version: u64, shape: Option<u64>) -> Rows {
        let is_new = !self.versions.contains(&version);
        if is_new {
            if self.versions.len() == MAX_VERSIONS {
                self.versions.remove(0);
            }
            self.versions.push(version);
        }
        let Some(shape) = shape else {
            return Rows::Ragged;
        };
        if self.shapes.len() >= MAX_SHAPES {
            self.shapes.retain(|known, _| *known == (input, version));
        }
        let before = self.shapes.insert((input, version), shape);
        if before.is_some_and(|before| before != shape) {
            return Rows::Ragged;
        }
        if is_new && self.versions.len() > 1 {
            self.max_rows = None;
            return Rows::OfNewVersion;
        }
        Rows::Usual
    }
}
