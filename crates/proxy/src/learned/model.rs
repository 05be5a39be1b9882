//! Tracks one model's configuration and the shapes of its outputs, and decides when to request the
//! configuration again. `rows.rs` drives it. Pure logic, with no clock or IO.

use std::{
    collections::HashMap,
    time::{Duration, Instant},
};

/// The most pairs of input shape and version that are remembered.
const MAX_SHAPES: usize = 64;
/// The most model versions that are remembered.
const MAX_VERSIONS: usize = 8;
/// After this many refused requests for its configuration, ferry stops waiting for one.
const REFUSALS: u32 = 3;
/// The pause after a failed request for the configuration. Once ferry has stopped waiting for
/// it, the pause doubles with each failure.
const FIRST_PAUSE: Duration = Duration::from_secs(1);
/// The longest pause between requests for the configuration.
const MAX_PAUSE: Duration = Duration::from_secs(20);
/// The longest pause if the server lacks `ModelConfig`, which only a new release can change.
const MAX_PAUSE_IF_ABSENT: Duration = Duration::from_secs(600);

/// The answer to a request for a model's configuration.
#[derive(Clone, Copy, Debug)]
pub(crate) enum ConfigAnswer {
    /// The model takes batches of up to this many rows.
    Rows(u32),
    /// The configuration does not say that the first dimension is a batch.
    NoBatchDimension,
    /// The model takes no batches, for this reason.
    Unfit(&'static str),
    /// The server returned a status for an outage or overload.
    Refused,
    /// The server returned another error, which may be permanent.
    Failed,
    /// The server lacks the `ModelConfig` method.
    Absent,
    /// The request timed out, or its connection failed.
    Lost,
}

/// The result of checking the rows of a reply.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Rows {
    Usual,
    /// The reply is from a new version of the model, so earlier findings may not hold.
    OfNewVersion,
    /// The number or shape of the rows depends on the input's values, and therefore on the other
    /// calls in a batch.
    Ragged,
}

#[derive(Debug, Default)]
pub(super) struct Model {
    /// The most rows in a batch. `None` while the configuration is unknown or forbids batches, and
    /// `u32::MAX` if the rule names the model and the server gives no bound.
    pub(super) max_rows: Option<u32>,
    /// Whether the rule names the model under `models`.
    is_named: bool,
    /// Whether the model's calls cannot merge, only because the rule does not name it.
    pub(super) needs_name: bool,
    /// Whether `max_rows` comes from the configuration.
    is_configured: bool,
    is_asking: bool,
    refusals: u32,
    /// The length of the pause after the latest failed request.
    pause: Duration,
    paused_until: Option<Instant>,
    /// Maps the hashes of an input shape and a version to the hash of the outputs' shapes.
    shapes: HashMap<(u64, u64), u64>,
    versions: Vec<u64>,
}

impl Model {
    pub(super) fn new(is_named: bool) -> Self {
        Self {
            is_named,
            ..Self::default()
        }
    }

    /// Returns true if a request for the configuration is due and nobody is making it. The caller must
    /// then request it, and pass the answer to `on_config`.
    pub(super) fn claim_config_request(&mut self, now: Instant) -> bool {
        !self.is_configured
            && self.paused_until.is_none_or(|end| now >= end)
            && !std::mem::replace(&mut self.is_asking, true)
    }

    /// Records the `answer` to a request for the configuration. Returns `true` if ferry stops
    /// waiting for a bound on rows with this answer.
    pub(super) fn on_config(&mut self, now: Instant, answer: ConfigAnswer) -> bool {
        self.is_asking = false;
        let (gives_up, longest_pause) = match answer {
            ConfigAnswer::Rows(rows) => {
                self.max_rows = Some(rows);
                self.is_configured = true;
                self.needs_name = false;
                return false;
            }
            ConfigAnswer::NoBatchDimension => (true, MAX_PAUSE_IF_ABSENT),
            // No pause is needed: the breaker suspends the model, which delays the next request.
            ConfigAnswer::Unfit(_) => {
                self.max_rows = None;
                self.needs_name = false;
                return false;
            }
            ConfigAnswer::Lost => (false, MAX_PAUSE),
            ConfigAnswer::Refused => {
                self.refusals = self.refusals.saturating_add(1);
                (self.refusals >= REFUSALS, MAX_PAUSE)
            }
            ConfigAnswer::Failed => (true, MAX_PAUSE),
            ConfigAnswer::Absent => (true, MAX_PAUSE_IF_ABSENT),
        };
        // Keep the pause short as long as ferry waits for the configuration.
        let had_given_up = self.max_rows.is_some() || self.needs_name;
        self.pause = if had_given_up {
            (2 * self.pause).clamp(FIRST_PAUSE, longest_pause)
        } else {
            FIRST_PAUSE
        };
        self.paused_until = Some(now + self.pause);
        if gives_up {
            self.max_rows = self.is_named.then_some(u32::MAX);
            self.needs_name = !self.is_named;
        }
        gives_up && !had_given_up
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
            self.is_configured = false;
            self.paused_until = None;
            return Rows::OfNewVersion;
        }
        Rows::Usual
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns the seconds between successive requests, if each gets `answer`.
    fn pauses(model: &mut Model, now: &mut Instant, answer: ConfigAnswer) -> [u64; 7] {
        assert!(model.claim_config_request(*now));
        [(); 7].map(|()| {
            let failed = *now;
            model.on_config(failed, answer);
            while !model.claim_config_request(*now) {
                *now += Duration::from_secs(1);
            }
            (*now - failed).as_secs()
        })
    }

    #[test]
    fn a_failed_request_is_repeated_with_back_off_until_it_is_answered() {
        for (answer, expected, max_rows) in [
            (
                ConfigAnswer::Failed,
                [1, 2, 4, 8, 16, 20, 20],
                Some(u32::MAX),
            ),
            (
                ConfigAnswer::Absent,
                [1, 2, 4, 8, 16, 32, 64],
                Some(u32::MAX),
            ),
            (
                ConfigAnswer::Refused,
                [1, 1, 1, 2, 4, 8, 16],
                Some(u32::MAX),
            ),
            (ConfigAnswer::Lost, [1; 7], None),
        ] {
            let (mut model, mut now) = (Model::new(true), Instant::now());
            assert_eq!(pauses(&mut model, &mut now, answer), expected);
            assert_eq!(model.max_rows, max_rows);
            model.on_config(now, ConfigAnswer::Rows(8));
            assert_eq!(model.max_rows, Some(8));
            assert!(!model.claim_config_request(now + MAX_PAUSE_IF_ABSENT));
        }
    }

    #[test]
    fn a_model_that_the_rule_does_not_name_merges_only_by_its_configuration() {
        use ConfigAnswer::*;
        for answer in [Absent, Failed, Refused, NoBatchDimension] {
            let (mut model, mut now) = (Model::new(false), Instant::now());
            assert!(pauses(&mut model, &mut now, answer)[6] >= 16);
            assert_eq!((model.max_rows, model.needs_name), (None, true));
            model.on_config(now, Rows(8));
            assert_eq!((model.max_rows, model.needs_name), (Some(8), false));
        }
    }

    #[test]
    fn a_late_configuration_can_forbid_batches() {
        let (mut model, now) = (Model::new(true), Instant::now());
        model.on_config(now, ConfigAnswer::Failed);
        model.on_config(now, ConfigAnswer::Unfit("it has sequences"));
        assert_eq!(model.max_rows, None);
    }
}
