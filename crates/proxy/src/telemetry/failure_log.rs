//! Logs why a method's calls fail, at a bounded rate. `MethodMetrics` has one log for each method.
//!
//! The first failure is logged at once. Later failures are counted by kind, and logged every
//! [`LOG_EVERY`].

use std::{
    collections::BTreeMap,
    sync::{Arc, Mutex},
    time::Duration,
};

use ferry_layers::internal::lock;
use tokio::runtime::Handle;

/// How often the failures of one method are logged.
const LOG_EVERY: Duration = Duration::from_secs(10);

/// The key by which failures are grouped. Each kind gets its own log line.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Kind {
    pub(super) code: Option<i32>,
    pub(super) may_be_applied: bool,
}

/// Failed entries of one kind that have not been logged yet.
#[derive(Debug)]
struct Held {
    entries: u64,
    /// The error that the caller of the first of these entries received.
    told: String,
}

/// The failures of one method.
#[derive(Clone, Debug)]
pub(super) struct FailureLog {
    method: Arc<str>,
    /// The failures that wait to be logged. `None` if the next failure may be logged at once.
    held: Arc<Mutex<Option<BTreeMap<Kind, Held>>>>,
}

impl FailureLog {
    pub(super) fn of(method: &str) -> Self {
        Self {
            method: method.into(),
            held: Arc::default(),
        }
    }

    /// Logs that this number of `entries` failed, or only counts them if a failure was logged
    /// recently. `told` returns the error that their callers received.
    pub(super) fn on_failed(&self, kind: Kind, entries: u32, told: impl FnOnce() -> String) {
        let mut held = lock(&self.held);
        if let Some(held) = &mut *held {
            let held = held.entry(kind).or_insert_with(|| Held {
                entries: 0,
                told: told(),
            });
            held.entries += u64::from(entries);
            return;
        }
        self.log(u64::from(entries), &told());
        if let Ok(runtime) = Handle::try_current() {
            *held = Some(BTreeMap::new());
            runtime.spawn(self.clone().log_held());
        }
    }

    /// Logs the held failures every [`LOG_EVERY`], until a whole interval passes without a failure.
    async fn log_held(self) {
        loop {
            tokio::time::sleep(LOG_EVERY).await;
            let mut held = lock(&self.held);
            match held.take() {
                Some(kinds) if !kinds.is_empty() => {
                    for Held { entries, told } in kinds.into_values() {
                        self.log(entries, &told);
                    }
                    *held = Some(BTreeMap::new());
                }
                _ => return,
            }
        }
    }

    fn log(&self, entries: u64, told: &str) {
        tracing::warn!(method = &*self.method, entries, told, "calls failed");
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const LOST: Kind = Kind {
        code: Some(14),
        may_be_applied: true,
    };
    const UNSENT: Kind = Kind {
        may_be_applied: false,
        ..LOST
    };

    #[tokio::test]
    async fn unsent_calls_do_not_count_as_lost() {
        let log = FailureLog::of("/s.S/M");
        for (kind, entries) in [(LOST, 1), (LOST, 2), (UNSENT, 200)] {
            log.on_failed(kind, entries, String::new);
        }
        let held = lock(&log.held).take().unwrap();
        assert_eq!([held[&LOST].entries, held[&UNSENT].entries], [2, 200]);
    }

    #[tokio::test(start_paused = true)]
    async fn what_fails_while_the_log_is_quiet_is_held_until_it_speaks_again() {
        let log = FailureLog::of("/s.S/M");
        let held = || {
            lock(&log.held)
                .as_ref()
                .map(|kinds| kinds.values().map(|held| held.entries).sum::<u64>())
        };
        log.on_failed(LOST, 1, || "reset".into());
        assert_eq!(held(), Some(0), "the first was logged at once");
        for _ in 0..3 {
            log.on_failed(UNSENT, 2, || "refused".into());
        }
        assert_eq!(held(), Some(6));
        tokio::time::sleep(LOG_EVERY * 3 / 2).await;
        assert_eq!(held(), Some(0), "the others were logged, too");
        tokio::time::sleep(LOG_EVERY).await;
        assert_eq!(held(), None);
    }
}
