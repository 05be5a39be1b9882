//! Listings of everything, as streams.
//!
//! As many run at once as a node can bear. Each is no faster than its caller
//! reads, and ends when its caller stops reading: a caller that reads nothing,
//! or next to nothing, must not keep all others from their listings.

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

/// How many listings of everything may run at once. Each holds a thread and a
/// snapshot of the database for as long as its caller takes to read it.
pub(super) const LISTINGS_MAX: usize = 4;
/// How long a new listing waits for one of those to end.
pub(super) const LISTING_WAIT: Duration = Duration::from_secs(10);
/// How long a listing waits for its caller to take one more record.
pub(super) const LISTING_STALL: Duration = Duration::from_secs(60);
/// How much longer a listing waits for its caller in all, for each record that
/// was taken and for each byte of it. A caller that takes ten records a second,
/// or about 64 KiB of large ones, may go on for ever.
const LISTING_RECORD: Duration = Duration::from_millis(100);
const LISTING_BYTE: Duration = Duration::from_micros(16);
/// How many bytes a listing reads ahead of its caller. A record may be larger than that, and
/// is then the only one; a small one counts as `RECORD_MIN`.
const LISTING_AHEAD: u32 = 1 << 20;
const RECORD_MIN: u32 = 4 << 10;

/// A stream of replies.
pub(super) type Listing<R> = Pin<Box<dyn Stream<Item = Result<R, Status>> + Send>>;

/// The listings that are running. Clones share them.
#[derive(Clone)]
pub(super) struct Listings(Arc<Semaphore>);

impl Listings {
    pub(super) fn none() -> Self {
        Self(Arc::new(Semaphore::new(LISTINGS_MAX)))
    }

    /// Streams what `each` shows of every view, one view after another.
    pub(super) async fn begin<R, F>(&self, views: Vec<View>, each: F) -> Result<Listing<R>, Status>
    where
        R: Message + 'static,
        F: Fn(&View, &mut dyn FnMut(R) -> ControlFlow<()>) -> io::Result<u64> + Send + 'static,
    {
        let place = self.place().await?;
        // Unbounded, since each record in it takes room. What ended the listing takes none, so
        // that a caller that reads nothing yet can still be told.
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

/// A record on its way to the caller, with the room that it takes until then.
type Ahead<R> = (Result<R, Status>, Option<OwnedSemaphorePermit>);

/// Hands on a record as soon as the caller has made room for it by taking
/// earlier ones. `wait_budget` is how long the listing may still wait in all.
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
            // A caller that leaves makes room, too.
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
