//! Cancels a batch whose callers have all left, as their direct calls would have been.
//!
//! Some servers work on regardless, so the batch keeps its permit for as long as one usually takes.

use std::time::Duration;

use ferry_layers::{batch::Batch, clock::now};
use tonic::Status;

use super::timeout::unanswered;
use crate::call::{Call, usual_time::UsualTime};

impl UsualTime {
    /// The `answer` to `batch`, which is dropped if nobody waits for it. This then ends after the
    /// usual time, and after `timeout` at the latest. It ends as a timeout if the callers waited
    /// for longer than the unloaded latency.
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
            return answer.inspect(|_| self.on_answer(took, batch.handed_over.shortcut_below()));
        }
        let cancelled = Status::cancelled("all callers of the batch have left");
        if batch.handed_over.at().is_none() {
            return Err(cancelled);
        }
        let usual = self.mean();
        // One that has outlasted the usual time shows that the upstream has become slower.
        let lasts = if took < usual {
            usual
        } else {
            self.add_to_mean(2 * took);
            2 * took
        };
        let is_timeout = self.is_outlasted(took);
        tokio::time::sleep((lasts - took).min(timeout)).await;
        if is_timeout || batch.deadline.is_some_and(|at| at <= now()) {
            return Err(unanswered());
        }
        Err(cancelled)
    }
}
