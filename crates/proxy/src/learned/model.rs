//! What is known of one model: its configuration, and the shapes of its outputs. PURE.

use std::{
    collections::HashMap,
    time::{Duration, Instant},
};

/// The most input shapes and versions that are remembered.
const MAX_SHAPES: usize = 64;
const MAX_VERSIONS: usize = 8;
/// After this many refusals of its configuration, a model merges without it.
const REFUSALS: u32 = 3;
/// The pause after a failed request for the configuration. It doubles once the model merges without one.
const FIRST_PAUSE: Duration = Duration::from_secs(1);
/// The longest such pause.
const MAX_PAUSE: Duration = Duration::from_secs(20);
/// The longest pause if the server lacks the method, which only a new release changes.
const MAX_PAUSE_IF_ABSENT: Duration = Duration::from_secs(600);

/// The answer to a request for a model's configuration.
#[derive(Clone, Copy, Debug)]
pub(crate) enum ConfigAnswer {
    /// The most rows of a batch.
    Rows(u32),
    /// Why the model takes no batches.
    Unfit(&'static str),
    /// The server says that it cannot answer now.
    Refused,
    /// The server returned another error, which may be permanent.
    Failed,
    /// The server lacks the method.
    Absent,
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
    /// `None` until the configuration is known, or the model merges without it.
    pub(super) max_rows: Option<u32>,
    /// `max_rows` comes from the configuration.
    is_configured: bool,
    is_asking: bool,
    refusals: u32,
    /// The pause after the latest failed request, and its end.
    pause: Duration,
    paused_until: Option<Instant>,
    /// From the hash of an input shape and a version to that of the outputs' shapes.
    shapes: HashMap<(u64, u64), u64>,
    versions: Vec<u64>,
}

impl Model {
    /// Returns true if a request for the configuration is due and nobody is making it. The caller must
    /// then request it, and pass the answer to `on_config`.
    pub(super) fn claim_config_request(&mut self, now: Instant) -> bool {
        !self.is_configured
            && self.paused_until.is_none_or(|end| now >= end)
            && !std::mem::replace(&mut self.is_asking, true)
    }

    /// Returns whether the model begins to merge without its configuration, after too many refusals.
    pub(super) fn on_config(&mut self, now: Instant, answer: ConfigAnswer) -> bool {
        self.is_asking = false;
        let (gives_up, longest_pause) = match answer {
            ConfigAnswer::Rows(rows) => {
                self.max_rows = Some(rows);
                self.is_configured = true;
                return false;
            }
            // The breaker spaces these requests.
            ConfigAnswer::Unfit(_) => {
                self.max_rows = None;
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
        // Calls do not merge while they wait for the configuration, so that pause stays short.
        self.pause = match self.max_rows {
            Some(_) => (2 * self.pause).clamp(FIRST_PAUSE, longest_pause),
            None => FIRST_PAUSE,
        };
        self.paused_until = Some(now + self.pause);
        let begins = gives_up && self.max_rows.replace(u32::MAX).is_none();
        begins && matches!(answer, ConfigAnswer::Refused)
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

    /// The seconds between requests while each gets `answer`.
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
            let (mut model, mut now) = (Model::default(), Instant::now());
            assert_eq!(pauses(&mut model, &mut now, answer), expected);
            assert_eq!(model.max_rows, max_rows);
            model.on_config(now, ConfigAnswer::Rows(8));
            assert_eq!(model.max_rows, Some(8));
            assert!(!model.claim_config_request(now + MAX_PAUSE_IF_ABSENT));
        }
    }

    #[test]
    fn a_late_configuration_can_forbid_batches() {
        let (mut model, now) = (Model::default(), Instant::now());
        model.on_config(now, ConfigAnswer::Failed);
        model.on_config(now, ConfigAnswer::Unfit("it has sequences"));
        assert_eq!(model.max_rows, None);
    }
}
