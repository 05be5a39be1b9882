//! Builds openraft's configuration for a group: heartbeats, election timeouts, and how often to
//! check whether a snapshot is due.

use std::time::Duration;

use ferry_base::store_settings::Timing;
use openraft::{Config, SnapshotPolicy};

/// The most log entries between two checks of whether a snapshot is due.
const SNAPSHOT_CHECK_ENTRIES: u64 = 10_000;
/// The assumed size of a log entry, which is that of a full batch. The checks are frequent enough
/// that entries of this size add at most about `log_bytes_max` between two of them.
const ENTRY_BYTES: u64 = 1 << 20;
/// The minimum and maximum number of log entries to keep from before a snapshot, for followers that
/// lag slightly.
const KEEP_ENTRIES: (u64, u64) = (100, 1_000);

/// The minimum of openraft's election timeout, in heartbeat intervals. openraft requires the
/// timeout to exceed the longest gap between two heartbeats. The lease and the timeout together
/// then outlast one lost heartbeat.
const MIN_TIMEOUT_HEARTBEATS: f64 = 1.5;

/// Returns openraft's configuration for `timing`. `log_bytes_max` is the amount of log after which
/// a snapshot may be due.
pub(super) fn config(timing: &Timing, log_bytes_max: u64) -> Config {
    let check = (log_bytes_max / ENTRY_BYTES).clamp(1, SNAPSHOT_CHECK_ENTRIES);
    let (least, most) = KEEP_ENTRIES;
    let millis = |duration: Duration| u64::try_from(duration.as_millis()).unwrap_or(u64::MAX);
    let (wait_min, wait_max) = waits(timing);
    Config {
        cluster_name: "ferry".into(),
        heartbeat_interval: millis(timing.heartbeat),
        election_timeout_min: millis(wait_min),
        election_timeout_max: millis(wait_max),
        // A node that was partitioned off must not depose a leader that the others still hear from,
        // just because its own term has run ahead.
        enable_pre_vote: Some(true),
        // A restarted leader must win a new election. Other nodes can acknowledge an entry before
        // the leader's own disk has it. If that leader restarted and resumed its old term, it would
        // write a different entry with the same log id, and no node could distinguish the two. Only
        // an election guarantees a leader that has every committed entry.
        enable_leader_restore: Some(false),
        // Retry a peer that is down every second heartbeat, so that it catches up soon after it
        // returns.
        backoff: Some(format!("{}ms", millis(timing.heartbeat * 2))),
        snapshot_policy: SnapshotPolicy::LogsSinceLast(check),
        max_in_snapshot_log_to_keep: check.clamp(least, most),
        ..Config::default()
    }
}

/// Converts `timing` into openraft's minimum and maximum election timeouts, m and M.
///
/// An openraft follower first waits for its leader's lease to expire, which takes M. It then waits
/// for a random timeout between m and M. An election therefore starts after a silence of between
/// M + m and 2 M, which gives M = `election_max` / 2 and m = `election_min` - M. For example, the
/// defaults of 1.5 s and 2 s give m = 0.5 s and M = 1 s.
///
/// m is raised to `MIN_TIMEOUT_HEARTBEATS` heartbeats if it would be shorter, and M is kept above m.
fn waits(timing: &Timing) -> (Duration, Duration) {
    let longest = timing.election_max / 2;
    let least = timing.heartbeat.mul_f64(MIN_TIMEOUT_HEARTBEATS);
    let shortest = timing.election_min.saturating_sub(longest).max(least);
    (shortest, longest.max(shortest + Duration::from_millis(1)))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn timing(heartbeat: u64, min: u64, max: u64) -> Timing {
        Timing {
            heartbeat: Duration::from_millis(heartbeat),
            election_min: Duration::from_millis(min),
            election_max: Duration::from_millis(max),
        }
    }

    #[test]
    fn the_silence_before_an_election_is_what_the_file_says() {
        for (timing, shortest, longest) in [
            (timing(100, 1_500, 2_000), 1_500, 2_000),
            // In the next two cases, `min` equals the lease, so the timeout is raised to 1.5
            // heartbeats.
            (timing(100, 1_000, 2_000), 1_150, 2_000),
            (timing(20, 100, 200), 130, 200),
        ] {
            let config = config(&timing, 1 << 20)
                .validate()
                .expect("openraft takes it");
            let lease = config.election_timeout_max;
            assert_eq!(lease + config.election_timeout_min, shortest, "{timing:?}");
            assert_eq!(2 * lease, longest, "{timing:?}");
        }
    }

    #[test]
    fn the_tightest_timing_that_a_file_may_have_is_one_for_openraft() {
        for heartbeat in [10, 11, 100, 9_999] {
            let tightest = timing(heartbeat, 3 * heartbeat, 3 * heartbeat + 1);
            let taken = config(&tightest, 1 << 20).validate();
            assert!(taken.is_ok(), "{heartbeat} ms: {taken:?}");
        }
    }
}
