//! Lets the services below the batch layer see which of a batch's callers still wait, and answer
//! some of them early.
//!
//! A service may hold a batch for a long time, for example to back off before a retry. It can then
//! omit the requests of callers who have left meanwhile. A service that sends the batch in parts
//! can answer the callers of each part without waiting for the other parts.

use std::{
    any::Any,
    fmt,
    sync::{Arc, Mutex, Weak},
};

use super::reply::{Outcome, Reply};
use crate::lock::lock;

/// The reply channels of one batch, shared between the batch's task and [`Callers`]. A slot is
/// `None` if its caller was answered early.
pub(super) type Replies<P, E> = Arc<Mutex<Vec<Option<Reply<P, E>>>>>;

/// The callers of one batch, in the order of its requests. Clones share their state.
#[derive(Clone, Default)]
pub struct Callers {
    has_left: Option<Arc<dyn Fn(usize) -> bool + Send + Sync>>,
    /// The batch's [`Replies`], with their type erased.
    replies: Option<Weak<dyn Any + Send + Sync>>,
}

impl Callers {
    /// Creates a set of callers from a function that returns whether the caller at an index has
    /// left.
    #[must_use]
    pub fn new(has_left: impl Fn(usize) -> bool + Send + Sync + 'static) -> Self {
        Self {
            has_left: Some(Arc::new(has_left)),
            replies: None,
        }
    }

    pub(super) fn of<P: Send + 'static, E: Send + 'static>(replies: &Replies<P, E>) -> Self {
        // A weak reference, so that a service that keeps the batch cannot keep its callers waiting.
        // If the batch's task is lost, the replies are dropped, which fails the calls.
        let replies = Arc::downgrade(replies);
        let all: Weak<dyn Any + Send + Sync> = replies.clone();
        let asked = Self::new(move |place| {
            let Some(replies) = replies.upgrade() else {
                return true;
            };
            let replies = lock(&replies);
            // The list is empty once the batch has been answered.
            let reply = replies.get(place).and_then(Option::as_ref);
            reply.is_none_or(Reply::has_left)
        });
        Self {
            replies: Some(all),
            ..asked
        }
    }

    /// Answers the first `parts.len()` callers early, each with its own part. Skips callers that
    /// have already been answered or have left.
    ///
    /// `P` and `E` must be the part and error types of the batch's answer. Otherwise this does
    /// nothing.
    pub fn answer<P, E>(&self, parts: &[Outcome<P, E>])
    where
        P: Clone + Send + 'static,
        E: Clone + Send + 'static,
    {
        self.answer_from(0, parts);
    }

    /// Answers callers like `answer`, but starts with the caller at index `first`.
    pub fn answer_from<P, E>(&self, first: usize, parts: &[Outcome<P, E>])
    where
        P: Clone + Send + 'static,
        E: Clone + Send + 'static,
    {
        let replies = self.replies.as_ref().and_then(Weak::upgrade);
        let replies = replies.map(|all| all.downcast::<Mutex<Vec<Option<Reply<P, E>>>>>());
        let Some(Ok(replies)) = replies else { return };
        for (reply, part) in lock(&replies).iter_mut().skip(first).zip(parts) {
            if let Some(reply) = reply.take_if(|reply| !reply.has_left()) {
                reply.send(part.clone());
            }
        }
    }

    /// Returns whether the caller of the request at index `place` has left or has already been
    /// answered; `false` if that is unknown.
    #[must_use]
    pub fn has_left(&self, place: usize) -> bool {
        let has_left = self.has_left.as_ref();
        has_left.is_some_and(|has_left| has_left(place))
    }
}

impl fmt::Debug for Callers {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Callers").finish_non_exhaustive()
    }
}

#[cfg(test)]
mod tests {
    use super::{super::reply::channel, *};

    #[test]
    fn who_has_left_is_known_by_place_and_who_was_answered_counts_as_left() {
        let (first, waits) = channel::<(), ()>();
        let (second, leaves) = channel::<(), ()>();
        let replies = Arc::new(Mutex::new(vec![Some(first), Some(second)]));
        let callers = Callers::of(&replies);
        assert_eq!([0, 1].map(|place| callers.has_left(place)), [false; 2]);
        drop(leaves);
        assert_eq!([0, 1].map(|place| callers.has_left(place)), [false, true]);
        replies.lock().unwrap().clear();
        assert!(callers.has_left(0), "it was answered");
        drop(waits);
        assert!(!Callers::default().has_left(0), "nobody knows");
    }
}
