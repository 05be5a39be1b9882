//! How many requests the server works on at once, and the keys that say so. Pure.

use std::fmt;

use ferry_layers::limit::{Measured, Profile};
use serde::Serialize;

use crate::{decide::advice::Advice, edit::policy_file::Setting};

pub(crate) const PROFILE: &str = "profile";
pub(crate) const GROUP_COMMIT: &str = "upstream.group_commit";

/// A written concurrency does little harm while it is within this factor of the real one.
const TOLERANCE: u16 = 4;
/// From this concurrency, the further batches of `upstream.group_commit` make no long queue.
const WIDE: u16 = 32;

#[derive(Clone, Copy, Debug, Serialize)]
pub(crate) struct Capacity {
    concurrency: u16,
    pub(crate) group_commit: bool,
    #[serde(skip)]
    profile: Profile,
}

impl Capacity {
    pub(crate) fn of(measured: &Measured) -> Option<Self> {
        let profile = measured.profile?;
        Some(Self {
            concurrency: profile.concurrency(),
            group_commit: measured.group_commit,
            profile,
        })
    }

    pub(crate) const fn bears_group_commit(self) -> bool {
        self.group_commit || self.concurrency >= WIDE
    }

    pub(crate) fn setting(&self) -> Setting {
        let profile = self.profile;
        let cost = if profile.has_entry_cost() {
            format!(", entry_cost: {}", profile.entry_cost())
        } else {
            String::new()
        };
        let value = format!(
            "{{concurrency: {}, latency: {:.2}ms{cost}, jitter: {:.2}}}",
            self.concurrency,
            (profile.latency().as_secs_f64() * 1e3).max(0.01),
            profile.jitter(),
        );
        Setting {
            path: PROFILE,
            value,
            evidence: "Measured. If production has more replicas or cores, multiply concurrency."
                .into(),
        }
    }

    /// What to change in a policy that has this `written` profile.
    pub(crate) fn advice(&self, written: Option<Profile>) -> Option<Advice> {
        let written = written?.concurrency();
        let ratio = written.max(self.concurrency) / written.min(self.concurrency);
        let why =
            format!("profile.concurrency is {written}; change it, unless it describes production");
        let lines = format!("{PROFILE}: {}", self.setting().value);
        (ratio >= TOLERANCE).then(|| Advice::note(why, Some(lines)))
    }
}

impl fmt::Display for Capacity {
    fn fmt(&self, to: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.concurrency {
            1 => write!(to, "the server works on one request at a time")?,
            several => write!(to, "the server works on about {several} requests at once")?,
        }
        if self.group_commit {
            write!(to, ", and waiting ones commit together")?;
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    #[test]
    fn a_cost_that_was_not_measured_is_not_written() {
        let free = Profile::new(4, Duration::from_millis(20), 0.0, 0.0);
        for (profile, is_written) in [(free, true), (free.without_entry_cost(), false)] {
            let capacity = Capacity {
                concurrency: 4,
                group_commit: false,
                profile,
            };
            assert_eq!(capacity.setting().value.contains("entry_cost"), is_written);
        }
    }
}
