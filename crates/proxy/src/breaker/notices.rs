//! Logs why the calls of one method or model do not merge, without repeating itself.

use std::{
    sync::Mutex,
    time::{Duration, Instant},
};

use ferry_layers::{clock::now, lock::lock};

use super::evidence::quoted;

/// The least time before a finding is logged again.
const LOG_AGAIN: Duration = Duration::from_secs(60);
/// The most findings that are logged within `LOG_AGAIN`.
const MAX_LOGGED: usize = 8;

#[derive(Debug)]
pub(crate) struct Notices {
    pub(crate) method: String,
    /// Names the model at the start of a description, if there is one.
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

    /// Logs `describe(true)`, which has the upstream's own words, unless `describe(false)` is no news.
    pub(crate) fn warn(&self, describe: impl Fn(bool) -> Option<String>) {
        let (Some(finding), Some(whole)) = (describe(false), describe(true)) else {
            return;
        };
        let now = now();
        let mut logged = lock(&self.logged);
        logged.retain(|(_, at)| now < *at + LOG_AGAIN);
        if logged.len() < MAX_LOGGED && logged.iter().all(|(known, _)| *known != finding) {
            tracing::warn!("{}: {whole}", self.method);
            logged.push((finding, now));
        }
    }

    pub(super) fn forget(&self) {
        lock(&self.logged).clear();
    }
}
