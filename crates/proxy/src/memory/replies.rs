//! Limits the memory that the upstream's replies take. The pipeline asks here before it sends a
//! batch, and while it reads the reply.
//!
//! While the budget is spent, large replies take turns at being read, and flow control holds back
//! the others. If the budget is spent on replies that clients have not read, no batch is sent, and
//! a reply gets a turn only if it fits into the free memory.

use std::{sync::atomic::Ordering::Relaxed, time::Duration};

use tokio::{
    sync::{Semaphore, SemaphorePermit},
    time::{Instant, sleep},
};
use tonic::Status;

use super::{
    BUDGET, Charge, HOLD, Intake, RECHECK, Spent, allows, intake, is_exhausted_by_replies,
};

/// The size in bytes from which a reply waits for a turn. A smaller reply fits into its
/// flow-control window, so leaving it unread would save no memory.
const LARGE: usize = 64 << 10;
/// The longest that a reply waits for a turn after each frame. Waiting replies may fill their
/// connection's flow-control window, and would then stall the reply that has the turn.
const PATIENCE: Duration = Duration::from_secs(1);

/// A large reply that could be streamed is buffered only while all charges stay within 1/3 of the
/// budget.
const HELD_IN_BUDGET: usize = 3;

static TURN: Semaphore = Semaphore::const_new(1);

/// The memory charges and the turn of one reply that is being read.
#[derive(Debug, Default)]
pub(crate) struct Reading {
    _charge: Charge,
    /// The charge for the whole reply, if it is buffered although it could be streamed.
    reserved: Charge,
    turn: Option<SemaphorePermit<'static>>,
}

impl Reading {
    /// Reserves memory to buffer a reply of `bytes` that could also be streamed. Returns `false` if
    /// there is no room.
    pub(crate) fn reserve(&mut self, bytes: usize) -> bool {
        let more = bytes.saturating_sub(self.reserved.bytes());
        let fits = more <= max_bufferable_bytes();
        if fits {
            self.reserved.grow(more);
        }
        fits
    }

    /// Waits until the next frame of the reply may be read. The reply has at least `bytes` in all,
    /// of which `here` have arrived.
    pub(crate) async fn proceed(&mut self, here: usize, bytes: usize) {
        if bytes < LARGE || bytes <= self.reserved.bytes() {
            return;
        }
        self._charge = Charge::of(2 * here);
        let until = Instant::now() + PATIENCE;
        while self.turn.is_none()
            && here < bytes
            && intake() != Intake::Open
            && Instant::now() < until
        {
            Box::pin(sleep(RECHECK)).await;
            // Grant the turn whenever the reply fits. Without one, it may outlast its batch's
            // timeout although the batch has taken effect.
            if !is_exhausted_by_replies() || allows(2 * bytes) {
                self.turn = TURN.try_acquire().ok();
            }
        }
    }
}

/// Returns the size in bytes of the largest reply that may be buffered now, if it could also be
/// streamed.
pub(crate) fn max_bufferable_bytes() -> usize {
    BUDGET.get().map_or(usize::MAX, |budget| {
        let room = (budget.limit / HELD_IN_BUDGET).saturating_sub(budget.held.load(Relaxed));
        room.max(LARGE)
    })
}

/// Waits until unread replies leave room to send a batch, which has `calls` calls. Returns whether
/// it had to wait.
///
/// # Errors
/// Sheds the batch if there is still no room after twice `HOLD`. By then, holding the clients back
/// has failed too.
pub(crate) async fn room_for_replies(calls: usize) -> Result<bool, Status> {
    let mut since = None;
    while is_exhausted_by_replies() {
        if since.get_or_insert_with(Instant::now).elapsed() >= 2 * HOLD {
            BUDGET
                .get()
                .map(|it| it.shed.fetch_add(calls as u64, Relaxed));
            return Err(Spent.into());
        }
        Box::pin(sleep(RECHECK)).await;
    }
    Ok(since.is_some())
}
