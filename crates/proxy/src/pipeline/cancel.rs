//! Cancels a batch whose callers have all left, as their direct calls would have been.
//!
//! Some servers work on regardless, so the batch keeps its permit for as long as one usually takes.

use std::{sync::Mutex, time::Duration};

use ferry_layers::{batch::Batch, clock::now, lock::lock};
use tonic::Status;

use super::timeout::unanswered;
use crate::call::Call;

/// What is assumed before any batch has been answered.
const FIRST_GUESS: Duration = Duration::from_secs(1);
/// The newest latency is one part in so many of the average.
const SMOOTHING: u32 = 4;

/// How long the batches of one method usually take.
#[derive(Debug, Default)]
pub(super) struct UsualTime(Mutex<Option<Duration>>);

impl UsualTime {
    /// The `answer` to `batch`, which is dropped if nobody waits for it. This then ends after the
    /// usual time, and after `timeout` at the latest.
    pub(super) async fn unless_abandoned<T>(
        &self,
        batch: &Batch<Call>,
        timeout: Duration,
        answer: impl Future<Output = Result<T, Status>>,
    ) -> Result<T, Status> {
        let began = now();
        let answer = tokio::select! {
            biased;
            answer = answer => Some(answer),
            () = batch.handed_over.abandoned() => None,
        };
        let took = now() - began;
        if let Some(answer) = answer {
            return answer.inspect(|_| self.learn(took));
        }
        let cancelled = Status::cancelled("all callers of the batch have left");
        if batch.handed_over.at().is_none() {
            return Err(cancelled);
        }
        let usual = lock(&self.0).unwrap_or(FIRST_GUESS);
        // One that has outlasted the usual time shows that the upstream has become slower.
        let (lasts, status) = match took < usual {
            true => (usual, cancelled),
            false => {
                self.learn(2 * took);
                (2 * took, unanswered())
            }
        };
        tokio::time::sleep((lasts - took).min(timeout)).await;
        Err(if batch.deadline.is_some_and(|at| at <= now()) {
            unanswered()
        } else {
            status
        })
    }

    fn learn(&self, took: Duration) {
        let mut usual = lock(&self.0);
        *usual = Some(usual.map_or(took, |it| (it * (SMOOTHING - 1) + took) / SMOOTHING));
    }
}
