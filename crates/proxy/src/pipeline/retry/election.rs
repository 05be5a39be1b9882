//! Retries a batch sooner while ferry's own store elects a leader.
//!
//! An election ends at any moment, so a long backoff is mostly wasted. Further tries fill each pause.
//! They do not count as attempts, so the policy's attempts last as long as ever. The retry budget bounds them.

use std::time::Duration;

use tokio::time::{Instant, sleep_until};
use tonic::{Code, Status};

use crate::call::{is_from_upstream, rpc_status::Throttle};

/// What the nodes of every release say when they have appended nothing for lack of a leader.
const LEADERLESS: [&str; 2] = [
    "the Raft group has no leader",
    "the Raft group's leader cannot be reached",
];
/// The mean time between two tries.
const PAUSE: Duration = Duration::from_millis(60);

/// The pauses between the tries of one batch.
#[derive(Default)]
pub(super) struct Backoff {
    /// When the next attempt that counts is due.
    due: Option<Instant>,
}

impl Backoff {
    /// Waits for the next try after `status`, for which the policy has this `pause`. Returns whether it counts.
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
