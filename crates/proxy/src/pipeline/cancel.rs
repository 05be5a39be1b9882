//! Cancels a batch whose callers have all left, as their direct calls would have been cancelled.
//! `grpc.rs` uses this.
//!
//! Some servers keep working on a cancelled call, so the batch keeps its permit for as long as a
//! batch usually takes.

use std::time::{Duration, Instant};

use ferry_layers::{batch::Batch, internal::now};
use tonic::Status;

use super::{prune::still_waiting, timeout::unanswered};
use crate::call::{Call, usual_time::UsualTime};

/// How long after its deadline a batch is cancelled. A server that heeds deadlines ends the batch
/// itself within that time.
const GRACE: Duration = Duration::from_millis(50);

/// Completes soon after the deadline of `batch`, if no caller still waits. Never completes if the
/// batch's own timeout, at `times_out`, comes first.
///
/// The batch layer stops watching for cancellations once the deadline has passed. Without this, a
/// server that ignores deadlines would hold the permit, and its late answer would count as a
/// success.
async fn expired(batch: &Batch<Call>, times_out: Instant) {
    let cancel_at = batch.deadline.map(|deadline| deadline + GRACE);
    if let Some(at) = cancel_at.filter(|at| *at < times_out) {
        tokio::time::sleep_until(at.into()).await;
        let all = 0..batch.requests.len();
        if still_waiting(batch, &all).next().is_none() {
            return;
        }
    }
    std::future::pending().await
}

impl UsualTime {
    /// Awaits the `answer` to `batch`, but drops that future if all callers leave or expire.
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
            () = expired(batch, began + timeout) => None,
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
        let is_timeout = self.counts_as_timeout(took);
        tokio::time::sleep((lasts - took).min(timeout)).await;
        if is_timeout || batch.deadline.is_some_and(|at| at <= now()) {
            return Err(unanswered());
        }
        Err(cancelled)
    }
}

#[cfg(test)]
mod tests {
    use ferry_layers::internal::Callers;

    use super::*;
    use crate::pipeline::retry::tests::batch;

    const SECOND: Duration = Duration::from_secs(1);

    /// Returns whether a batch with a deadline of 1 s and this `timeout` gets an answer that takes
    /// 5 s. Its callers have left if `have_left`, but the batch layer has not noticed that.
    async fn gets_late_answer(have_left: bool, timeout: Duration) -> bool {
        let mut batch = batch(&["a".to_owned()]);
        batch.deadline = Some(now() + SECOND);
        batch.callers = Callers::new(move |_| have_left);
        let answer = async {
            tokio::time::sleep(5 * SECOND).await;
            Ok(())
        };
        let usual = UsualTime::default();
        let answer = usual.unless_abandoned(&batch, timeout, answer).await;
        answer.is_ok()
    }

    #[tokio::test(start_paused = true)]
    async fn only_a_batch_whose_callers_have_expired_is_cancelled() {
        assert!(!gets_late_answer(true, 10 * SECOND).await);
        assert!(gets_late_answer(false, 10 * SECOND).await);
        // The batch's own timeout keeps the permit while the upstream works.
        assert!(gets_late_answer(true, SECOND).await);
    }
}
