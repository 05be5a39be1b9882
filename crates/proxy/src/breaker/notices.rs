//! Logs rate-limited warnings on why the calls of one method or model do not merge. The breaker and
//! the run-time checks in `learned/` use it.

use std::{
    sync::Mutex,
    time::{Duration, Instant},
};

use ferry_layers::internal::{lock, now};

use super::evidence::quoted;

/// The least time before a finding is logged again.
const LOG_AGAIN: Duration = Duration::from_secs(60);
/// The most findings that are logged within `LOG_AGAIN`.
const MAX_LOGGED: usize = 8;

#[derive(Debug)]
pub(crate) struct Notices {
    pub(crate) method: String,
    /// The start of each description: the model's name, or empty if there is no model.
    pub(crate) prefix: String,
    logged: Mutex<Vec<(String, Instant)>>,
}

impl Notices {
    pub(crate) fn new(path: &str, model: Option<&str>) -> Self {
        Self {
            method: path[1..].to_owned(),
            prefix: model.map_or_else(String::new, |name| format!("model {}: ", quoted(name))),
            logged: Mutex::default(),
        }
    }

    /// Warns with `describe(false)`, which omits the upstream's error message, since that may quote
    /// a request. Logs `describe(true)`, which includes it, at debug level. Logs nothing if the same
    /// finding, or `MAX_LOGGED` others, were logged within `LOG_AGAIN`.
    pub(crate) fn warn(&self, describe: impl Fn(bool) -> Option<String>) {
        let (Some(finding), Some(whole)) = (describe(false), describe(true)) else {
            return;
        };
        let now = now();
        let mut logged = lock(&self.logged);
        logged.retain(|(_, at)| now < *at + LOG_AGAIN);
        if logged.len() < MAX_LOGGED && logged.iter().all(|(known, _)| *known != finding) {
            tracing::warn!("{}: {finding}", self.method);
            if whole != finding {
                tracing::debug!("{}: {whole}", self.method);
            }
            logged.push((finding, now));
        }
    }

    pub(super) fn forget(&self) {
        lock(&self.logged).clear();
    }
}
