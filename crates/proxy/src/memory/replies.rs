//! Large replies to batches take turns while the budget is spent. Flow control holds back the rest.
//! While it is spent on answers that clients have not read, no batch is sent, and only a reply that
//! fits into the free memory has a turn.

use std::{sync::atomic::Ordering::Relaxed, time::Duration};

use tokio::{
    sync::{Semaphore, SemaphorePermit},
    time::{Instant, sleep},
};
use tonic::Status;

use super::{BUDGET, Charge, HOLD, Intake, RECHECK, Spent, allows, intake, is_spent_on_answers};

/// A smaller reply fits its flow-control window, so it takes no less memory unread.
const LARGE: usize = 64 << 10;
/// The longest wait for each frame. Waiting replies may fill their connection's window, and would
/// then stall the one whose turn it is.
const PATIENCE: Duration = Duration::from_secs(1);

/// Replies that could be streamed are held only while all charges are within this part of the budget.
const HELD_IN_BUDGET: usize = 3;

static TURN: Semaphore = Semaphore::const_new(1);

/// One reply that is being read.
#[derive(Debug, Default)]
pub(crate) struct Reading {
    _charge: Charge,
    /// The charge for all of it, if it is held by choice.
    reserved: Charge,
    turn: Option<SemaphorePermit<'static>>,
}

impl Reading {
    /// Returns whether a reply of this number of `bytes`, which could also be streamed, may be held.
    pub(crate) fn reserve(&mut self, bytes: usize) -> bool {
        let more = bytes.saturating_sub(self.reserved.bytes());
        let fits = more <= room_to_hold();
        if fits {
            self.reserved.grow(more);
        }
        fits
    }

    /// Waits until more may be read of a reply of at least so many `bytes`, of which some are `here`.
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
            // A reply without a turn may outlast its batch's timeout, although it took effect.
            if !is_spent_on_answers() || allows(2 * bytes) {
                self.turn = TURN.try_acquire().ok();
            }
        }
    }
}

/// The largest reply to hold now, if it could also be streamed.
pub(crate) fn room_to_hold() -> usize {
    BUDGET.get().map_or(usize::MAX, |budget| {
        let room = (budget.limit / HELD_IN_BUDGET).saturating_sub(budget.held.load(Relaxed));
        room.max(LARGE)
    })
}

/// Waits until a batch of so many `calls` may be sent. Returns whether it has waited.
///
/// # Errors
/// If clients have not read enough by the time that they are no longer held back themselves.
pub(crate) async fn room_for_replies(calls: usize) -> Result<bool, Status> {
    let mut since = None;
    while is_spent_on_answers() {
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
