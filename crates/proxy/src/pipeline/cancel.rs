//! Cancels a batch whose callers have all left, as their direct calls would have been cancelled.
//! `grpc.rs` uses this.
//!
//! Some servers keep working on a cancelled call, so the batch keeps its permit for as long as a
//! batch usually takes.

use std::time::Duration;

use ferry_layers::{batch::Batch, clock::now};
use tonic::Status;

use super::timeout::unanswered;
use crate::call::{Call, usual_time::UsualTime};

impl UsualTime {
    /// Awaits the `answer` to `batch`, but drops that future if all callers leave.
    ///
    /// If the batch has been sent by then, this still waits, and so keeps the permit. It returns
    /// once the batch has lasted the mean latency, or twice its age if it is already older. That
    /// extra wait is at most `timeout`. The error is a timeout if the callers waited for longer
    /// than the unloaded latency or the batch's deadline has passed, and otherwise CANCELLED.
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
        // A batch that has outlasted the mean latency shows that the upstream has become slower, so
        // raise the mean.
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
