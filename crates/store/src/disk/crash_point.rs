//! Crash points: named places in the code at which the crash tests can abort the process.
//!
//! `FERRY_FAIL=log.synced@200` aborts the process when it reaches `log.synced` for the 200th time,
//! without flushing anything or answering any caller. The variable is read once. If it is not set,
//! a crash point costs one load and one branch that is never taken. Crash points exist only around
//! disk writes, never in code that runs for each entry.
//!
//! [`ACKNOWLEDGE`] does not abort the process, but injects a bug: from then on, the log
//! acknowledges writes without storing them. This proves that the tests would detect such a bug. A
//! log message shows the tests when it begins. The mode exists only in builds with debug
//! assertions, so no release binary has it.

use std::{
    env,
    sync::{
        OnceLock,
        atomic::{AtomicU64, Ordering},
    },
};

/// The environment variable that selects a crash point, as `PLACE@COUNT`.
pub const VARIABLE: &str = "FERRY_FAIL";

/// The log writer is about to write a round: the queued requests that share one write.
pub const LOG_WRITE: &str = "log.write";
/// The log writer has written a round, and synced it if needed, but has not acknowledged it yet.
pub const LOG_SYNCED: &str = "log.synced";
/// A vote is about to be saved.
pub const VOTE_SAVE: &str = "vote.save";
/// A vote is durable, but has not been acknowledged to the Raft core yet.
pub const VOTE_SAVED: &str = "vote.saved";
/// A chunk of entries is about to be applied.
pub const APPLY_WRITE: &str = "apply.write";
/// A chunk of entries is applied, but no caller has been answered.
pub const APPLY_WRITTEN: &str = "apply.written";
/// The state has been flushed for a snapshot, but nothing of the snapshot's file is written yet.
pub const SNAPSHOT_FLUSHED: &str = "snapshot.flushed";
/// A snapshot's file is half written.
pub const SNAPSHOT_HALF: &str = "snapshot.half";
/// A snapshot's file is complete, but has not been renamed into place yet.
pub const SNAPSHOT_WHOLE: &str = "snapshot.whole";
/// A purge is about to be written.
pub const PURGE_WRITE: &str = "purge.write";
/// A purge is written, but the files with the purged log entries are not deleted yet.
pub const PURGE_WRITTEN: &str = "purge.written";
/// A snapshot from another node is half loaded.
pub const INSTALL_HALF: &str = "install.half";
/// A snapshot from another node is loaded, but the old state is still in use.
pub const INSTALL_LOADED: &str = "install.loaded";
/// A snapshot from another node has replaced the state, but the old state is still on disk.
pub const INSTALL_MOVED: &str = "install.moved";
/// From this round on, the log acknowledges rounds that it does not write.
pub const ACKNOWLEDGE: &str = "log.acknowledge";

/// Every crash point at which the process can be aborted.
pub const PLACES: [&str; 14] = [
    LOG_WRITE,
    LOG_SYNCED,
    VOTE_SAVE,
    VOTE_SAVED,
    APPLY_WRITE,
    APPLY_WRITTEN,
    SNAPSHOT_FLUSHED,
    SNAPSHOT_HALF,
    SNAPSHOT_WHOLE,
    PURGE_WRITE,
    PURGE_WRITTEN,
    INSTALL_HALF,
    INSTALL_LOADED,
    INSTALL_MOVED,
];

/// The selected crash point, and the number of passes left until it triggers.
struct Armed {
    place: &'static str,
    left: AtomicU64,
}

static ARMED: OnceLock<Option<Armed>> = OnceLock::new();

/// Aborts the process if `place` is the selected crash point and has reached its count.
#[inline]
pub(crate) fn reached(place: &'static str) {
    if is_triggered(place) {
        // Like `kill -9`: no destructor runs, and no buffer is flushed.
        std::process::abort();
    }
}

/// Counts a pass of `place`. Returns whether it is the selected crash point and has reached its
/// count, in this pass or an earlier one.
#[inline]
pub(crate) fn is_triggered(place: &'static str) -> bool {
    match ARMED.get_or_init(armed) {
        None => false,
        Some(armed) => armed.passes(place),
    }
}

impl Armed {
    fn passes(&self, place: &str) -> bool {
        if self.place != place {
            return false;
        }
        let before = self
            .left
            .fetch_update(Ordering::Relaxed, Ordering::Relaxed, |left| {
                Some(left.saturating_sub(1))
            });
        if before == Ok(1) {
            tracing::warn!("{VARIABLE}: reached the crash point {place}");
        }
        before.is_ok_and(|before| before <= 1)
    }
}

/// Reads the selected crash point from the environment.
///
/// # Panics
/// If the variable is malformed or names an unknown crash point. Otherwise a test could pass
/// without testing any crash.
fn armed() -> Option<Armed> {
    let value = env::var(VARIABLE).ok()?;
    match parse(&value) {
        Some(armed) => Some(armed),
        None => panic!(
            "{VARIABLE}={value}: must be PLACE@COUNT, with a count of at least 1 and one of the \
             places {}",
            PLACES.join(", ")
        ),
    }
}

fn parse(value: &str) -> Option<Armed> {
    let (name, count) = value.split_once('@')?;
    let lie = cfg!(debug_assertions).then_some(ACKNOWLEDGE);
    let mut places = PLACES.into_iter().chain(lie);
    let left = count.parse().ok().filter(|&count| count > 0)?;
    Some(Armed {
        place: places.find(|place| *place == name)?,
        left: AtomicU64::new(left),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_place_counts_when_it_is_passed_for_the_last_time_and_after() {
        let armed = parse("log.synced@3").unwrap();
        assert!(!armed.passes(LOG_WRITE));
        let passed: Vec<_> = (0..4).map(|_| armed.passes(LOG_SYNCED)).collect();
        assert_eq!(passed, [false, false, true, true]);
    }

    #[test]
    fn what_names_no_place_is_refused() {
        for wrong in [
            "",
            "log.synced",
            "log.synced@0",
            "log.sunk@1",
            "log.synced@x",
        ] {
            assert!(parse(wrong).is_none(), "{wrong}");
        }
    }
}
