//! Logs why calls fail: the first time at once, and then now and then, with how many there were.

use std::{
    sync::{Arc, Mutex},
    time::Duration,
};

use ferry_layers::lock::lock;
use tokio::runtime::Handle;

/// How often the failures of one method are logged.
const LOG_EVERY: Duration = Duration::from_secs(10);

/// Failed entries that have not been logged yet.
#[derive(Debug, Default)]
struct Held {
    entries: u64,
    /// What the first of them was told.
    told: String,
}

/// The failures of one method.
#[derive(Clone, Debug)]
pub(super) struct FailureLog {
    method: Arc<str>,
    /// `None` unless one was logged lately.
    held: Arc<Mutex<Option<Held>>>,
}

impl FailureLog {
    pub(super) fn of(method: &str) -> Self {
        Self {
            method: method.into(),
            held: Arc::default(),
        }
    }

    /// So many `entries` have failed. `told` is what their callers were told.
    pub(super) fn on_failed(&self, entries: u32, told: impl FnOnce() -> String) {
        let mut held = lock(&self.held);
        if let Some(held) = &mut *held {
            if held.entries == 0 {
                held.told = told();
            }
            held.entries += u64::from(entries);
            return;
        }
        self.log(u64::from(entries), &told());
        if let Ok(runtime) = Handle::try_current() {
            *held = Some(Held::default());
            runtime.spawn(self.clone().log_held());
        }
    }

    /// Logs what was held back, until nothing fails any more.
    async fn log_held(self) {
        loop {
            tokio::time::sleep(LOG_EVERY).await;
            let mut held = lock(&self.held);
            match held.take() {
                Some(Held { entries, told }) if entries > 0 => {
                    self.log(entries, &told);
                    *held = Some(Held::default());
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

    #[tokio::test(start_paused = true)]
    async fn what_fails_while_the_log_is_quiet_is_held_until_it_speaks_again() {
        let log = FailureLog::of("/s.S/M");
        let held = || lock(&log.held).as_ref().map(|held| held.entries);
        log.on_failed(1, || "reset".into());
        assert_eq!(held(), Some(0), "the first was logged at once");
        for _ in 0..3 {
            log.on_failed(2, || "refused".into());
        }
        assert_eq!(held(), Some(6));
        tokio::time::sleep(LOG_EVERY * 3 / 2).await;
        assert_eq!(held(), Some(0), "the others were logged, too");
        tokio::time::sleep(LOG_EVERY).await;
        assert_eq!(held(), None);
    }
}
