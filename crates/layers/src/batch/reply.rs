//! The one-shot channel on which the batch layer answers a caller.
//!
//! Sending consumes the [`Reply`]. Dropping it instead closes the channel, and the caller gets
//! [`BatchError::Unanswered`]. Every caller therefore gets exactly one answer, even after a panic,
//! a lost batch or the end of the worker.

use std::{
    pin::Pin,
    task::{Context, Poll},
};

use tokio::sync::oneshot;

use crate::batch::BatchError;

/// A caller's result: its part of the batch's answer, or an error.
pub(super) type Outcome<P, E> = Result<P, BatchError<E>>;

/// An [`Outcome`] as the channel stores it. Every queued entry allocates space for one, so the
/// error, which is rare and usually the larger variant, is boxed.
type Carried<P, E> = Result<P, Box<BatchError<E>>>;

/// The sending end of one caller's answer.
#[derive(Debug)]
pub(super) struct Reply<P, E>(oneshot::Sender<Carried<P, E>>);

/// The receiving end: a future of the [`Outcome`]. Dropping it cancels the call.
#[derive(Debug)]
pub(super) struct Receiver<P, E>(oneshot::Receiver<Carried<P, E>>);

/// Creates a reply and the receiver on which its caller waits.
#[must_use]
pub(super) fn channel<P, E>() -> (Reply<P, E>, Receiver<P, E>) {
    let (sender, receiver) = oneshot::channel();
    (Reply(sender), Receiver(receiver))
}

impl<P, E> Reply<P, E> {
    /// Answers the caller. Returns `false` if the caller had already left.
    #[inline]
    pub(super) fn send(self, outcome: Outcome<P, E>) -> bool {
        self.0.send(outcome.map_err(Box::new)).is_ok()
    }

    pub(super) fn poll_caller_gone(&mut self, cx: &mut Context<'_>) -> Poll<()> {
        self.0.poll_closed(cx)
    }

    /// Returns whether the caller has left, that is, dropped its receiver.
    #[must_use]
    pub(super) fn has_left(&self) -> bool {
        self.0.is_closed()
    }
}

impl<P, E> Future for Receiver<P, E> {
    type Output = Outcome<P, E>;

    #[inline]
    fn poll(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Self::Output> {
        Pin::new(&mut self.0).poll(cx).map(|carried| match carried {
            Ok(carried) => carried.map_err(|error| *error),
            Err(_closed) => Err(BatchError::Unanswered),
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn a_reply_that_is_dropped_leaves_its_caller_unanswered() {
        let (reply, answer) = channel::<(), ()>();
        drop(reply);
        assert_eq!(answer.await, Err(BatchError::Unanswered));
    }

    #[test]
    fn a_reply_takes_one_word_of_what_waits() {
        assert_eq!(size_of::<Reply<u64, u64>>(), size_of::<usize>());
    }

    #[test]
    fn what_waits_keeps_no_room_for_a_large_error() {
        assert_eq!(size_of::<Carried<u64, [u8; 200]>>(), 2 * size_of::<u64>());
    }

    #[tokio::test]
    async fn a_reply_knows_that_its_caller_has_left() {
        let (reply, answer) = channel::<(), ()>();
        assert!(!reply.has_left());
        drop(answer);
        assert!(reply.has_left());
        assert!(!reply.send(Ok(())), "nobody was there to hear it");
    }
}
