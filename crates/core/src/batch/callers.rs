//! Which of a batch's callers are still waiting.
//!
//! A batch carries the requests of everybody who was waiting when it was sealed. A service
//! below may hold it for long, because it retries after a pause. Before it sends the batch
//! again it can look here, and leave out the requests of callers who have left meanwhile. If it
//! sends them in parts, it can answer here whoever need not wait for the others.

use std::{
    any::Any,
    fmt,
    sync::{Arc, Mutex, Weak},
};

use super::reply::{Outcome, Reply};
use crate::lock::lock;

/// The replies of one batch: its task answers them, and the services below ask about them. `None`
/// stands for a caller who was answered before the others.
pub(super) type Replies<P, E> = Arc<Mutex<Vec<Option<Reply<P, E>>>>>;

/// The callers of one batch, in the order of its requests. Clones share their state.
#[derive(Clone, Default)]
pub struct Callers {
    has_left: Option<Arc<dyn Fn(usize) -> bool + Send + Sync>>,
    /// Their [`Replies`].
    replies: Option<Weak<dyn Any + Send + Sync>>,
}

impl Callers {
    /// Callers of which `has_left` says, by their position in the batch, whether they have left.
    #[must_use]
    pub fn new(has_left: impl Fn(usize) -> bool + Send + Sync + 'static) -> Self {
        Self {
            has_left: Some(Arc::new(has_left)),
            replies: None,
        }
    }

    pub(super) fn of<P: Send + 'static, E: Send + 'static>(replies: &Replies<P, E>) -> Self {
        // Weak, since whoever keeps a batch must not keep its callers waiting: if the
        // batch's task is lost, the replies are dropped, and that answers the callers.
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

    /// Answers the first callers with these `parts`, each with its own, before the batch itself is
    /// answered. Whoever has been answered or has left is passed over.
    ///
    /// `P` and `E` must be those of the batch's own answer, or nobody is answered.
    pub fn answer<P, E>(&self, parts: &[Outcome<P, E>])
    where
        P: Clone + Send + 'static,
        E: Clone + Send + 'static,
    {
        self.answer_from(0, parts);
    }

    /// Like `answer`, but `parts` go to the callers from index `first` on.
    #[doc(hidden)]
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

    /// Whether the caller of the request at `place` has left or has been answered already;
    /// `false` if that is unknown.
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
