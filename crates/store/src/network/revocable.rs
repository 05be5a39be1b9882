//! Wraps a stream so that its owner can drop it while a connection is still reading from it.
//! `raft_network` uses this for the stream of appends.
//!
//! A connection polls a request's stream only when the peer accepts more data, and does not drop
//! the stream in between. If the peer stalls, the stream would keep its resources, such as a lock,
//! for as long as the stall lasts.

use std::{
    pin::Pin,
    sync::{Arc, Mutex},
    task::{Context, Poll, Waker},
};

use ferry_layers::internal::lock;
use futures_util::{Stream, StreamExt};

/// Returns a wrapper of `stream` for the reader, and a guard. Dropping the guard drops `stream`,
/// and the reader then sees the end of the stream.
pub(super) fn revocable<S>(stream: S) -> (Revocable<S>, RevokeOnDrop<S>) {
    let held = Held {
        stream: Some(stream),
        reader: None,
    };
    let held = Arc::new(Mutex::new(held));
    (Revocable(Arc::clone(&held)), RevokeOnDrop(held))
}

struct Held<S> {
    stream: Option<S>,
    /// The waker of the task that waits for the next item.
    reader: Option<Waker>,
}

pub(super) struct Revocable<S>(Arc<Mutex<Held<S>>>);

pub(super) struct RevokeOnDrop<S>(Arc<Mutex<Held<S>>>);

impl<S: Stream + Unpin> Stream for Revocable<S> {
    type Item = S::Item;

    fn poll_next(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<S::Item>> {
        let mut held = lock(&self.0);
        let Some(stream) = &mut held.stream else {
            return Poll::Ready(None);
        };
        let next = stream.poll_next_unpin(cx);
        held.reader = next.is_pending().then(|| cx.waker().clone());
        next
    }
}

impl<S> Drop for RevokeOnDrop<S> {
    fn drop(&mut self) {
        let mut held = lock(&self.0);
        let (stream, reader) = (held.stream.take(), held.reader.take());
        // Release the lock before running the stream's destructor or waking the reader.
        drop(held);
        drop(stream);
        if let Some(reader) = reader {
            reader.wake();
        }
    }
}

#[cfg(test)]
mod tests {
    use futures_util::{poll, stream};

    use super::*;

    #[tokio::test]
    async fn what_a_stream_holds_is_free_once_it_is_revoked_whoever_reads_it() {
        let lock = Arc::new(());
        let held = Arc::clone(&lock);
        let items = stream::iter([1]).chain(stream::pending().map(move |item| {
            let _held = &held;
            item
        }));
        let (mut stream, guard) = revocable(items);
        assert_eq!(stream.next().await, Some(1));
        let mut waiting = tokio::spawn(async move {
            let next = stream.next().await;
            (next, stream)
        });
        assert!(poll!(&mut waiting).is_pending());
        tokio::task::yield_now().await;
        assert_eq!(Arc::strong_count(&lock), 2);
        drop(guard);
        assert_eq!(Arc::strong_count(&lock), 1, "while its reader still has it");
        let (next, _lent) = waiting.await.expect("it is woken");
        assert_eq!(next, None);
    }
}
