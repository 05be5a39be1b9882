//! Keeps a persistent condition from flooding the log, such as a DNS failure or a leader that is
//! not among the endpoints. The condition is logged when it changes, at most once a second, and
//! otherwise once a minute.

use std::time::Duration;

use tokio::time::Instant;

/// The interval at which an unchanged condition is logged again.
const SAY_EVERY: Duration = Duration::from_secs(60);
/// The minimum interval for a condition that keeps changing, such as two leaders that alternate.
const SAY_CHANGES_EVERY: Duration = Duration::from_secs(1);

/// The last logged text of one condition, and when it was logged.
#[derive(Debug, Default)]
pub(crate) struct LogOnChange(Option<(String, Instant)>);

impl LogOnChange {
    /// Returns whether to log `why`, and if so records it as logged at `now`.
    pub(crate) fn should_log(&mut self, why: &str, now: Instant) -> bool {
        let was_logged = self.0.as_ref().is_some_and(|(last, at)| {
            let every = match last == why {
                true => SAY_EVERY,
                false => SAY_CHANGES_EVERY,
            };
            now - *at < every
        });
        if !was_logged {
            self.0 = Some((why.to_owned(), now));
        }
        !was_logged
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn the_log_hears_of_a_name_that_cannot_be_looked_up_at_each_change_and_once_a_minute() {
        let (mut log, now) = (LogOnChange::default(), Instant::now());
        let mut hears = |why, seconds| log.should_log(why, now + Duration::from_secs(seconds));
        assert!(hears("no answer", 0));
        assert!(!(1..60).any(|seconds| hears("no answer", seconds)));
        assert!(hears("no answer", 60) && !hears("no answer", 61));
        assert!(hears("no such name", 62));
    }

    #[tokio::test(start_paused = true)]
    async fn two_leaders_that_take_turns_with_each_call_do_not_flood_the_log() {
        let (mut log, now) = (LogOnChange::default(), Instant::now());
        let mut logs = |call: u64| {
            let leader = ["one", "other"][call as usize % 2];
            log.should_log(leader, now + Duration::from_millis(call))
        };
        assert_eq!((0..10_000).filter(|call| logs(*call)).count(), 10);
    }
}
