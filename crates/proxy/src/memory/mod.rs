//! The memory budget of the process. Without one, nothing is charged or held back.
//!
//! Calls are charged for what they hold. When `rule.rs` finds that too much, the clients that hold more
//! than their share are first held back and then shed, and flow-control windows shrink. A call that has
//! been sent is never dropped.

mod account;
mod replies;
mod rule;
pub(crate) mod shared;
mod system;

use std::{
    error::Error as _,
    sync::{
        Arc, Mutex, OnceLock,
        atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering::Relaxed},
    },
    time::{Duration, Instant},
};

use ferry_layers::{clock::now, lock::lock};
use tonic::Status;

use self::rule::{Shortage, allowance, floor, is_near, reserve};
pub use self::system::cgroup_limit;
pub(crate) use self::{
    account::{Account, Charge, SMALL_MESSAGE},
    replies::{Reading, room_for_replies, room_to_hold},
    rule::{HOLD, Intake},
};

/// The charge for an open call, with a small message.
pub(crate) const CALL: usize = 2 << 10;
/// What a connection is taken to need.
const CONNECTION: usize = 128 << 10;
/// The usual read buffer of an HTTP/1 connection to the upstream.
pub(crate) const HTTP1_BUFFER: usize = 32 << 10;
/// How long a reading of the resident memory is used, and how often those who wait ask again.
pub(crate) const RECHECK: Duration = Duration::from_millis(5);

/// The source of the status of a call that is shed for memory.
#[derive(Debug, thiserror::Error)]
#[error(
    "ferry's memory budget is spent, and the call was not sent; retry later, or raise the memory limit and restart ferry"
)]
struct Spent;

impl From<Spent> for Status {
    fn from(spent: Spent) -> Self {
        let mut status = Self::unavailable(spent.to_string());
        status.set_source(Arc::new(spent));
        status
    }
}

/// Whether `status` sheds a call for memory.
pub(crate) fn is_refusal(status: &Status) -> bool {
    status.source().is_some_and(|source| source.is::<Spent>())
}

static BUDGET: OnceLock<Budget> = OnceLock::new();

#[derive(Debug, Default)]
struct Budget {
    limit: usize,
    held: AtomicUsize,
    unread: AtomicUsize,
    shed: AtomicU64,
    /// [`Shortage::is_on`] when it was last asked, so that calls need no lock outside a shortage.
    is_short: AtomicBool,
    state: Mutex<State>,
}

#[derive(Debug, Default)]
struct State {
    resident: Option<(Instant, usize)>,
    shortage: Shortage,
}

impl Budget {
    fn resident(&self) -> usize {
        system::resident().unwrap_or_else(|| self.held.load(Relaxed))
    }

    fn allowance(&self, state: &mut State, now: Instant) -> usize {
        state.resident.take_if(|(at, _)| now >= *at + RECHECK);
        let (_, resident) = state.resident.get_or_insert_with(|| (now, self.resident()));
        allowance(self.limit, *resident)
    }

    fn on_shed(&self) {
        self.shed.fetch_add(1, Relaxed);
        let mut state = lock(&self.state);
        let resident = state.resident.map_or(0, |(_, bytes)| bytes);
        state.shortage.on_shed((self.limit, resident), now());
    }

    fn intake(&self) -> Intake {
        let held = self.held.load(Relaxed);
        if held <= floor(self.limit) && !self.is_short.load(Relaxed) {
            return Intake::Open;
        }
        let (now, mut state) = (now(), lock(&self.state));
        let is_full = held > self.allowance(&mut state, now);
        let intake = state.shortage.intake(is_full, now);
        if !self.is_short.swap(state.shortage.is_on(now), Relaxed) && is_full {
            let limit = self.limit;
            tracing::warn!(
                limit,
                "the memory budget is spent: new calls wait, and are shed if that lasts; raise the memory limit and restart ferry"
            );
        }
        intake
    }
}

/// Gives the process a budget of `limit` bytes, before it serves. Later calls change nothing.
pub fn set_limit(limit: usize) {
    BUDGET.get_or_init(|| Budget {
        limit,
        ..Budget::default()
    });
}

/// The budget in bytes.
#[doc(hidden)]
pub fn limit() -> Option<usize> {
    BUDGET.get().map(|budget| budget.limit)
}

/// The bytes that count against the budget.
pub(crate) fn used() -> usize {
    BUDGET
        .get()
        .map(Budget::resident)
        .or_else(system::resident)
        .unwrap_or(0)
}

/// How many calls have been shed for memory.
pub(crate) fn shed_calls() -> u64 {
    BUDGET.get().map_or(0, |budget| budget.shed.load(Relaxed))
}

/// What happens to new calls now. Whoever takes in data asks this first.
pub(crate) fn intake() -> Intake {
    BUDGET.get().map_or(Intake::Open, Budget::intake)
}

/// Whether the clients that use the memory are held back now.
pub(crate) fn holds_back() -> bool {
    BUDGET.get().is_some_and(|budget| {
        budget.intake() == Intake::Held
            || is_short() && lock(&budget.state).shortage.is_paused(now())
    })
}

/// What each of so many `connections` may hold however short memory is.
pub(crate) fn share(connections: usize) -> Option<usize> {
    Some(reserve(limit()?) / connections.max(1))
}

/// Whether so little is left that flow control may not hold clients back in time.
pub(crate) fn is_near_limit() -> bool {
    BUDGET.get().is_some_and(|budget| {
        let resident = lock(&budget.state).resident;
        resident.is_some_and(|(_, bytes)| is_near(budget.limit, bytes))
    })
}

/// Waits while [`holds_back`].
pub(crate) async fn until_read() {
    while holds_back() {
        tokio::time::sleep(4 * RECHECK).await;
    }
}

/// Whether [`intake`] has lately found the budget spent.
pub(crate) fn is_short() -> bool {
    BUDGET
        .get()
        .is_some_and(|budget| budget.is_short.load(Relaxed))
}

/// The status of a call that has not been sent, if it must be shed.
#[inline]
pub(crate) fn refusal() -> Option<Status> {
    (is_short() && intake() == Intake::Shed).then_some(())?;
    BUDGET.get()?.on_shed();
    Some(Spent.into())
}

/// Changes the count of answers that wait for their clients, which are part of what is charged.
pub(crate) fn recount_unread(before: usize, bytes: usize) {
    if let Some(budget) = BUDGET.get() {
        budget.unread.fetch_add(bytes.wrapping_sub(before), Relaxed);
    }
}

/// Whether those answers alone have spent the budget. Finishing calls then frees nothing.
fn is_spent_on_answers() -> bool {
    BUDGET.get().is_some_and(|budget| {
        let unread = budget.unread.load(Relaxed);
        unread > floor(budget.limit) && unread > budget.allowance(&mut lock(&budget.state), now())
    })
}

/// Whether the allowance covers a charge of so many `bytes`.
fn allows(bytes: usize) -> bool {
    BUDGET
        .get()
        .is_none_or(|budget| bytes <= budget.allowance(&mut lock(&budget.state), now()))
}

/// Whether a listener with so many `open` connections has room for another.
pub(crate) fn admits_connection(open: usize) -> bool {
    let bytes = open.saturating_mul(CONNECTION);
    limit().is_none_or(|limit| bytes <= reserve(limit)) || allows(bytes)
}

/// Changes a charge of `before` bytes.
pub(crate) fn recharge(before: usize, bytes: usize) {
    if let Some(budget) = BUDGET.get().filter(|_| before != bytes) {
        budget.held.fetch_add(bytes.wrapping_sub(before), Relaxed);
    }
}
