//! The way back: exactly one answer for each entry.
//!
//! A [`Reply`] is consumed when it answers. If it is dropped instead, its channel closes, which
//! its caller hears as [`BatchError::Unanswered`]. So on no path (a panic, a lost batch, a worker
//! that ends) does a caller wait for ever or get two answers.

use tokio::sync::oneshot;

use crate::batch::BatchError;

/// What a caller gets: its part of the batch's answer, or an error.
pub type Outcome<P, E> = Result<P, BatchError<E>>;

/// The sending end of one caller's answer.
#[derive(Debug)]
pub struct Reply<P, E>(oneshot::Sender<Outcome<P, E>>);

/// Makes a reply and the receiver on which its caller waits.
#[must_use]
pub fn channel<P, E>() -> (Reply<P, E>, oneshot::Receiver<Outcome<P, E>>) {
    let (sender, receiver) = oneshot::channel();
    (Reply(sender), receiver)
}

impl<P, E> Reply<P, E> {
    /// Answers the caller. Returns `false` if the caller had already left.
    #[inline]
    pub fn send(self, outcome: Outcome<P, E>) -> bool {
        self.0.send(outcome).is_ok()
    }

    /// Whether the caller has left.
    #[must_use]
    pub fn has_left(&self) -> bool {
        self.0.is_closed()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn a_reply_that_is_dropped_closes_its_callers_channel() {
        let (reply, answer) = channel::<(), ()>();
        drop(reply);
        assert!(answer.await.is_err(), "the layer makes it `Unanswered`");
    }

    #[test]
    fn a_reply_takes_one_word_of_what_waits() {
        assert_eq!(size_of::<Reply<u64, u64>>(), size_of::<usize>());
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
