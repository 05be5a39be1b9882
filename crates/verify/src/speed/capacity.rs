//! Turns the measured concurrency of a method into its `profile` setting, and into advice and text
//! for the report. Pure.

use std::fmt;

use ferry_draft::edit::{Edit, Key};
use ferry_layers::internal::{Measured, Profile};
use serde::Serialize;
use serde_json::json;

use crate::decide::advice::Advice;

/// A profile is reported if its concurrency is off by at least this factor. A smaller error does
/// little harm.
const TOLERANCE: u16 = 4;
/// The concurrency from which the extra batches of `upstream.group_commit` build no long queue,
/// even if the method has no group commit.
const WIDE: u16 = 32;

/// How many requests of a method the server works on at once, and whether it commits them together.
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

    /// Returns whether `upstream.group_commit` would be harmless for this method.
    pub(crate) const fn tolerates_group_commit(self) -> bool {
        self.group_commit || self.concurrency >= WIDE
    }

    pub(crate) fn setting(&self) -> Edit {
        let profile = self.profile;
        let latency_ms = (profile.latency().as_secs_f64() * 1e3).max(0.01);
        let mut value = json!({
            "concurrency": self.concurrency,
            "latency": format!("{latency_ms:.2}ms"),
            "jitter": (profile.jitter() * 100.0).round() / 100.0,
        });
        if profile.has_entry_cost() {
            value["entry_cost"] = profile.entry_cost().into();
        }
        Edit::set(Key::Profile, value)
            .because("Measured. If production has more replicas or cores, multiply concurrency.")
    }

    /// Returns advice to change the policy's `written` profile, if its concurrency is far from the
    /// measured one.
    pub(crate) fn advice(&self, written: Option<Profile>) -> Option<Advice> {
        let written = written?.concurrency();
        let ratio = written.max(self.concurrency) / written.min(self.concurrency);
        let why =
            format!("profile.concurrency is {written}; change it, unless it describes production");
        let lines = Edit::lines(&[self.setting()]);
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
            let setting = capacity.setting();
            assert_eq!(
                setting.value().unwrap().get("entry_cost").is_some(),
                is_written
            );
        }
    }
}
