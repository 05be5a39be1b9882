//! Places at which the crash harness can make the process die.
//!
//! `FERRY_FAIL=log.synced@200` ends the process when it passes the place
//! `log.synced` for the 200th time, with nothing flushed and nobody told. The
//! variable is read once. Without it a place costs one load and one branch that
//! is never taken. There are places only where the process writes to the disk,
//! never on the path of a single entry.
//!
//! [`ACKNOWLEDGE`] does not end the process but makes it lie: from then on the
//! log acknowledges what it does not write. This proves that the harness would
//! find such a fault. A line in the log tells the harness when it begins.
//! Only builds with debug assertions have that mode, so no release binary does.

use std::{
    env,
    sync::{
        OnceLock,
        atomic::{AtomicU64, Ordering},
    },
};

/// The variable that names a place, and at which pass it takes effect.
pub const VARIABLE: &str = "FERRY_FAIL";

/// The log writer is about to write a round.
pub const LOG_WRITE: &str = "log.write";
/// The log writer has synced a round, but nobody has been told.
pub const LOG_SYNCED: &str = "log.synced";
/// A vote is about to be saved.
pub const VOTE_SAVE: &str = "vote.save";
/// A vote is durable, but the core has not been told.
pub const VOTE_SAVED: &str = "vote.saved";
/// A chunk of entries is about to be applied.
pub const APPLY_WRITE: &str = "apply.write";
/// A chunk of entries is applied, but no caller has been answered.
pub const APPLY_WRITTEN: &str = "apply.written";
/// A snapshot's state is flushed, but none of its file is written.
pub const SNAPSHOT_FLUSHED: &str = "snapshot.flushed";
/// A snapshot's file is half written.
pub const SNAPSHOT_HALF: &str = "snapshot.half";
/// A snapshot's file is complete, but does not have its name yet.
pub const SNAPSHOT_WHOLE: &str = "snapshot.whole";
/// A purge is about to be written.
pub const PURGE_WRITE: &str = "purge.write";
/// A purge is written, but the files of what was purged are still there.
pub const PURGE_WRITTEN: &str = "purge.written";
/// A snapshot from another node is half loaded.
pub const INSTALL_HALF: &str = "install.half";
/// A snapshot from another node is loaded, but the old state is still in use.
pub const INSTALL_LOADED: &str = "install.loaded";
/// A snapshot from another node has become the state, but the old one is still
/// on disk.
pub const INSTALL_MOVED: &str = "install.moved";
/// From this round on, the log acknowledges rounds that it does not write.
pub const ACKNOWLEDGE: &str = "log.acknowledge";

/// Every place at which the process can die.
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

/// The place that was named, and after how many more passes it takes effect.
struct Armed {
    place: &'static str,
    left: AtomicU64,
}

static ARMED: OnceLock<Option<Armed>> = OnceLock::new();

/// Ends the process if `place` was named and its time has come.
#[inline]
pub(crate) fn reached(place: &'static str) {
    if is_triggered(place) {
        // Like `kill -9`: no destructor runs, and no buffer is flushed.
        std::process::abort();
    }
}

/// Whether `place` was named and its time has come, now or before.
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

/// # Panics
/// If the variable names no place: the harness must not believe that it tests
/// something.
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
