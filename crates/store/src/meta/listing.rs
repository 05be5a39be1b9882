//! Streams *listings*: reads of a whole table, such as all sessions. `MetaService::list` starts
//! them.
//!
//! Only a few listings run at once, and each runs no faster than its caller reads. So a listing is
//! aborted if its caller reads nothing or too slowly. Otherwise that caller could keep others from
//! starting theirs.
//!
//! A listing has a *wait budget*, which starts at 60 s, grows with each record, and is used up by
//! waiting for the caller. A small record adds about 100 ms. So a caller that reads one such record
//! per second loses 0.9 s on each, and is aborted once the budget is gone.

use std::{
    io,
    ops::ControlFlow,
    pin::Pin,
    sync::Arc,
    task::{Poll, ready},
    time::Duration,
};

use futures_util::{Stream, stream};
use prost::Message;
use tokio::{
    runtime::Handle,
    sync::{OwnedSemaphorePermit, Semaphore, mpsc},
    task,
    time::{Instant, timeout},
};
use tonic::Status;

use crate::state::View;

/// The most listings that may run at once. Each holds a thread and a snapshot of the database for
/// as long as its caller takes to read it.
pub(super) const LISTINGS_MAX: usize = 4;
/// How long a new listing waits for a running one to end, if the maximum is reached.
pub(super) const LISTING_WAIT: Duration = Duration::from_secs(10);
/// The longest that a listing waits for room for one record. This is also its initial wait budget.
pub(super) const LISTING_STALL: Duration = Duration::from_secs(60);
/// How much each record adds to the wait budget, plus `LISTING_BYTE` for each of its bytes. A
/// caller that reads ten records a second, or about 64 KiB a second of large ones, never runs out.
const LISTING_RECORD: Duration = Duration::from_millis(100);
const LISTING_BYTE: Duration = Duration::from_micros(16);
/// How many bytes a listing may read ahead of its caller. A larger record is buffered alone, and a
/// small one counts as `RECORD_MIN` bytes.
const LISTING_AHEAD: u32 = 1 << 20;
const RECORD_MIN: u32 = 4 << 10;

/// A stream of replies.
pub(super) type Listing<R> = Pin<Box<dyn Stream<Item = Result<R, Status>> + Send>>;

/// Limits the number of running listings. Clones share the limit.
#[derive(Clone)]
pub(super) struct Listings(Arc<Semaphore>);

impl Listings {
    pub(super) fn none() -> Self {
        Self(Arc::new(Semaphore::new(LISTINGS_MAX)))
    }

    /// Starts a listing, which streams the records that `each` produces from every view, one view
    /// after another. Fails with RESOURCE_EXHAUSTED if no slot becomes free in time.
    pub(super) async fn begin<R, F>(&self, views: Vec<View>, each: F) -> Result<Listing<R>, Status>
    where
        R: Message + 'static,
        F: Fn(&View, &mut dyn FnMut(R) -> ControlFlow<()>) -> io::Result<u64> + Send + 'static,
    {
        let place = self.place().await?;
        // The channel is unbounded, since the `room` semaphore limits the records in it. A final
        // error takes no room, so it can be queued even if the caller is not reading.
        let (reply, mut replies) = mpsc::unbounded_channel();
        let room = Arc::new(Semaphore::new(LISTING_AHEAD as usize));
        let runtime = Handle::current();
        task::spawn_blocking(move || {
            let _place = place;
            let (mut ended, mut wait_budget) = (None, LISTING_STALL);
            for view in views {
                let listed = each(&view, &mut |shown| {
                    ended = offer(&reply, &room, &runtime, &mut wait_budget, shown).err();
                    match ended {
                        None => ControlFlow::Continue(()),
                        Some(_) => ControlFlow::Break(()),
                    }
                });
                if let Err(error) = listed {
                    ended = Some(End::Told(Status::unavailable(error.to_string())));
                }
                if ended.is_some() {
                    break;
                }
            }
            if let Some(End::Told(status)) = ended {
                reply.send((Err(status), None)).ok();
            }
        });
        Ok(Box::pin(stream::poll_fn(move |context| {
            let next = ready!(replies.poll_recv(context));
            Poll::Ready(next.map(|(record, _room)| record))
        })))
    }

    async fn place(&self) -> Result<OwnedSemaphorePermit, Status> {
        let place = timeout(LISTING_WAIT, Arc::clone(&self.0).acquire_owned()).await;
        let place = place.map_err(|_| {
            Status::resource_exhausted(format!(
                "{LISTINGS_MAX} listings are running, the maximum, and none ended within \
                 {LISTING_WAIT:?}; read them to their end or cancel them, then ask again"
            ))
        })?;
        place.map_err(|_| Status::unavailable("the node is shutting down"))
    }

    #[cfg(test)]
    pub(super) fn running(&self) -> usize {
        LISTINGS_MAX - self.0.available_permits()
    }
}

/// Why a listing ends early.
enum End {
    /// The caller has left.
    Left,
    Told(Status),
}

/// A queued record, with the permit for its share of the read-ahead limit.
type Ahead<R> = (Result<R, Status>, Option<OwnedSemaphorePermit>);

/// Queues `record` for the caller, blocking until the read-ahead limit has room for it. Adds the
/// record's allowance to `wait_budget`, and subtracts the time waited. Fails if the wait times out
/// or the caller has left.
fn offer<R: Message>(
    reply: &mpsc::UnboundedSender<Ahead<R>>,
    room: &Arc<Semaphore>,
    runtime: &Handle,
    wait_budget: &mut Duration,
    record: R,
) -> Result<(), End> {
    let bytes = u32::try_from(record.encoded_len()).unwrap_or(u32::MAX);
    *wait_budget += LISTING_RECORD + LISTING_BYTE * bytes;
    let takes = bytes.clamp(RECORD_MIN, LISTING_AHEAD);
    let taken = match Arc::clone(room).try_acquire_many_owned(takes) {
        Ok(taken) => Some(taken),
        Err(_) => runtime.block_on(async {
            let (begin, longest) = (Instant::now(), LISTING_STALL.min(*wait_budget));
            // If the caller leaves, the queued records are dropped, which also ends this wait.
            let taken = timeout(longest, Arc::clone(room).acquire_many_owned(takes)).await;
            *wait_budget = wait_budget.saturating_sub(begin.elapsed());
            taken.ok()?.ok()
        }),
    };
    if taken.is_none() {
        return Err(End::Told(Status::aborted(format!(
            "the listing was aborted because the client read nothing for {LISTING_STALL:?}, or \
             read too slowly; retry, and read it as it arrives"
        ))));
    }
    reply.send((Ok(record), taken)).map_err(|_| End::Left)
}
