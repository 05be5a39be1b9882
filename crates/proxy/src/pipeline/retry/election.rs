//! Waits between the retries of a batch, and retries sooner while ferry's own store elects a
//! leader.
//!
//! An election can end at any moment, so most of a long backoff would be wasted. Extra tries are
//! therefore made during the backoff. They do not count as attempts, so the policy's attempts span
//! the same time as usual. The retry budget limits the extra tries.

use std::time::Duration;

use tokio::time::{Instant, sleep_until};
use tonic::{Code, Status};

use crate::call::{is_from_upstream, rpc_status::Throttle};

/// The messages with which the store's nodes, in every release, report that they appended nothing
/// because they have no leader.
const LEADERLESS: [&str; 2] = [
    "the Raft group has no leader",
    "the Raft group's leader cannot be reached",
];
/// The mean time between two tries during an election.
const PAUSE: Duration = Duration::from_millis(60);

/// The backoff state of one batch.
#[derive(Default)]
pub(super) struct Backoff {
    /// When the policy's backoff ends. Set only while extra tries are being made.
    due: Option<Instant>,
}

impl Backoff {
    /// Sleeps until the next try after a failure with `status`. `pause` is the policy's backoff.
    /// Returns whether the next try counts as an attempt; an extra try does not.
    pub(super) async fn wait(&mut self, pause: Duration, status: &Status) -> bool {
        let now = Instant::now();
        let earlier = self.due.take();
        if !is_election(status) {
            sleep_until(now + pause).await;
            return true;
        }
        let due = earlier.unwrap_or(now + pause);
        let next = due.min(now + PAUSE.mul_f64(0.5 + fastrand::f64()));
        self.due = (next < due).then_some(due);
        sleep_until(next).await;
        self.due.is_none()
    }
}

fn is_election(status: &Status) -> bool {
    status.code() == Code::Unavailable
        && is_from_upstream(status)
        && LEADERLESS
            .iter()
            .any(|text| status.message().contains(text))
        && Throttle::of(status) == Throttle::After(Duration::ZERO)
}
