//! The entry point for batching: [`BatchLayer`], and the [`Batcher`] service that it builds. Both
//! the proxy and users of the library submit their requests here.
//!
//! A `Batcher` is always ready. Its `call` admits or sheds a request at once, judging by what is
//! already queued. An admitted request goes through a channel, the *intake*, to the *worker*, which
//! is the task that forms batches (`worker.rs`). The returned [`Answer`] owns the receiving end of
//! the reply, so dropping the `Answer` is enough to cancel the request.
//!
//! The *rules* are the user's implementation of [`Coalesce`](super::Coalesce). They put requests that may share a
//! batch into the same *partition*, whose queue is a *window*. A *kind* is a set of partitions with
//! common settings; in the proxy, a kind is a method.

use std::{
    future::Future,
    panic::RefUnwindSafe,
    pin::Pin,
    sync::Arc,
    task::{Context, Poll, ready},
    time::{Duration, Instant},
};

use tokio::{sync::mpsc, time::Sleep};
use tower::{Layer, Service};

use super::{
    Batch, BatchError, Entry, Held, KindSettings, PartOf, Reservation, Scheduling, Split, Waiter,
    admit::queue::Queue,
    admit::reservation::Admitted,
    reply::{self, Outcome, Receiver},
    wakeup::Arrival,
    weight::Scale,
    worker::{SortKey, Worker},
};
use crate::{clock::now, internal::shed_error};

/// Schedulings single requests into batches for the service below.
///
/// Building the service spawns one task, so it needs a tokio runtime, with timers
/// (`enable_time`). The task ends when every clone of the service is gone and the last batch has
/// been answered.
///
/// If the service below fails, each of the batch's callers gets the error, so the error must be
/// `Clone`. Wrap a [`tower::BoxError`] in an [`Arc`] for that, and use
/// [`WithCause`](super::WithCause) to make the result fit the layers above:
///
/// ```
/// # use std::{convert::Infallible, sync::Arc};
/// # use ferry_layers::batch::{Batch, BatchLayer, Coalesce, WithCause};
/// # use tower::{ServiceBuilder, ServiceExt, service_fn};
/// # struct Together;
/// # impl Coalesce<u64> for Together {
/// #     type Partition = ();
/// #     fn partition(&self, _: &u64) {}
/// # }
/// # tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap().block_on(async {
/// # let client = service_fn(async |batch: Batch<u64>| Ok::<_, Infallible>(batch.requests.to_vec()));
/// let batched = ServiceBuilder::new()
///     .map_err(WithCause)
///     .layer(BatchLayer::new(Arc::new(Together)))
///     .map_err(Arc::new)
///     .buffer(1) // its error is a `BoxError`; a `LimitLayer` goes above it
///     .service(client);
/// # assert_eq!(batched.oneshot(7).await.unwrap(), 7);
/// # });
/// ```
pub struct BatchLayer<Req, C> {
    rules: Arc<C>,
    beside: Option<Arc<Queue>>,
    kinds: Vec<KindSettings>,
    sort_key: Option<SortKey<Req>>,
}

impl<Req, C: Scheduling<Req>> BatchLayer<Req, C> {
    /// Creates a layer that forms batches by these `rules`.
    #[must_use]
    pub fn new(rules: Arc<C>) -> Self {
        Self {
            rules,
            beside: None,
            kinds: Vec::new(),
            sort_key: None,
        }
    }
}

/// The settings of a [`BatchLayer`] that only the proxy uses.
pub trait BatchLayerExt<Req> {
    /// Shares the counts of waiting requests with `queue`, so that one bound holds for all services
    /// that queue for the same upstream.
    ///
    /// If a panic in the rules ends this service's worker, the waiting callers get an error. But
    /// their requests stay in the shared counts, and so use up room of the other services.
    #[must_use]
    fn beside(self, queue: &Arc<Queue>) -> Self;

    /// Sorts the requests of each batch by `key`. The sort is stable. A batch stays unsorted if any
    /// request has several entries, or if the first request has no key.
    #[must_use]
    fn sorting_by(
        self,
        key: impl Fn(&Req) -> Option<Vec<Vec<u8>>> + Send + Sync + RefUnwindSafe + 'static,
    ) -> Self;

    /// Gives each of the [kinds](Scheduling::kinds) its settings.
    #[must_use]
    fn with_kinds(self, kinds: impl IntoIterator<Item = KindSettings>) -> Self;
}

impl<Req, C> BatchLayerExt<Req> for BatchLayer<Req, C> {
    fn beside(mut self, queue: &Arc<Queue>) -> Self {
        self.beside = Some(Arc::clone(queue));
        self
    }

    fn sorting_by(
        mut self,
        key: impl Fn(&Req) -> Option<Vec<Vec<u8>>> + Send + Sync + RefUnwindSafe + 'static,
    ) -> Self {
        self.sort_key = Some(Arc::new(key));
        self
    }

    fn with_kinds(mut self, kinds: impl IntoIterator<Item = KindSettings>) -> Self {
        self.kinds = kinds.into_iter().collect();
        self
    }
}

impl<Req, C, S> Layer<S> for BatchLayer<Req, C>
where
    C: Scheduling<Req>,
    S: Service<Batch<Req>, Error: Clone + Send + Sync>,
    S: Clone + Send + 'static,
    S::Response: Split<S::Error, Part: Send> + Send,
    S::Future: Send + 'static,
    Req: Send + Sync + 'static,
{
    type Service = Batcher<Req, C, PartOf<S, Req>, S::Error>;

    fn layer(&self, below: S) -> Self::Service {
        let (intake, entries) = mpsc::unbounded_channel();
        let rules = Arc::clone(&self.rules);
        let mut queue = match &self.beside {
            Some(queue) => queue.beside(rules.kinds()),
            None => Queue::new(rules.kinds()),
        };
        queue.settings.clone_from(&self.kinds);
        let queue = Arc::new(queue);
        let mut worker = Worker::new(below, Arc::clone(&rules), Arc::clone(&queue), entries);
        worker.sort_key.clone_from(&self.sort_key);
        // Panics if the runtime has no timers. Otherwise the worker would panic much later, when a
        // call first has to wait.
        drop(tokio::time::sleep(Duration::ZERO));
        tokio::spawn(worker.run());
        Batcher {
            intake,
            wake_on_drop: Arc::new(WakeOnDrop(Arc::clone(&queue))),
            queue,
            rules,
        }
    }
}

/// An admitted request on its way to the worker, with its partition `K`. The partition is not part
/// of the entry, because a window stores it only once for all its entries.
pub(super) type Submitted<Req, K, P, E> = (K, Held<Entry<Req, P, E>>);

/// A `Service<Req>` that sends its requests in batches.
pub struct Batcher<Req, C: Scheduling<Req>, P, E> {
    intake: mpsc::UnboundedSender<Submitted<Req, C::Partition, P, E>>,
    queue: Arc<Queue>,
    rules: Arc<C>,
    /// Must be declared after `intake`, so that the channel is closed before the worker wakes.
    wake_on_drop: Arc<WakeOnDrop>,
}

/// Wakes the worker when the last clone of a `Batcher` is dropped. The worker then finds the intake
/// closed, sends what is still queued, and ends.
struct WakeOnDrop(Arc<Queue>);

impl Drop for WakeOnDrop {
    fn drop(&mut self) {
        self.0.wakeup().wake();
    }
}

impl<Req, C: Scheduling<Req>, P, E> Clone for Batcher<Req, C, P, E> {
    fn clone(&self) -> Self {
        Self {
            intake: self.intake.clone(),
            queue: Arc::clone(&self.queue),
            rules: Arc::clone(&self.rules),
            wake_on_drop: Arc::clone(&self.wake_on_drop),
        }
    }
}

impl<Req, C: Scheduling<Req>, P, E> std::fmt::Debug for Batcher<Req, C, P, E> {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Batcher")
            .field("queue", &self.queue)
            .finish_non_exhaustive()
    }
}

impl<Req, C, P, E> Batcher<Req, C, P, E>
where
    C: Scheduling<Req>,
{
    /// Does what [`Service::call`] does, but needs only a shared reference.
    pub fn submit(&self, request: Req) -> Answer<P, E> {
        let admitted = match self.admit(&request, true) {
            Ok(admitted) => admitted,
            Err(refused) => return Answer::refused(refused),
        };
        let Admitted {
            partition,
            kind,
            weight,
            amount,
            deadline,
            arrival,
        } = admitted;
        let (reply, answer) = reply::channel();
        self.queue.enqueued(kind, amount);
        let held = Held {
            entry: Entry { request, reply },
            weight,
            arrived: arrival.at,
            deadline,
        };
        let arrived = self.queue.wakeup().count(weight.entries);
        if self.intake.send((partition, held)).is_err() {
            self.queue.dequeued(kind, amount);
            return Answer::refused(BatchError::Closed);
        }
        self.queue.wakeup().sent(arrived, &arrival);
        let mut answer = Answer::waiting(answer, deadline);
        if deadline.is_none() {
            answer.waiter = Some(self.queue.waiter(kind, arrival.at));
        }
        answer
    }

    /// Checks the request against its deadline and the queue's bounds. `enters` is true if the
    /// request joins a window now, and false if it only reserves a place.
    fn admit(&self, request: &Req, enters: bool) -> Result<Admitted<C::Partition>, BatchError<E>> {
        let now = now();
        let partition = self.rules.partition(request);
        let weight = self.rules.weight(request);
        let deadline = self.rules.deadline(request);
        let slack = deadline.map(|deadline| deadline.saturating_duration_since(now));
        if slack.is_some_and(|slack| slack.is_zero()) {
            return Err(BatchError::DeadlineExceeded);
        }
        let kind = self.rules.kind(&partition);
        let window = self.rules.window(&partition);
        let bounds = self.rules.queue(&partition);
        let scale = Scale::of(&window);
        let share = self.queue.share(kind, self.rules.flow(&partition));
        let amount = scale.amount(weight).of_flow(share.flow);
        let admitted = self.queue.admit_amount(kind, amount, slack, enters, bounds);
        let max_wait = admitted.map_err(|(reason, retry_after)| {
            // If the worker has ended, the requests that it held are never subtracted from the
            // queue's counts. Report `Closed`, because a retry could never succeed.
            if self.intake.is_closed() {
                return BatchError::Closed;
            }
            self.rules.shed(&partition, weight.entries, reason);
            shed_error(reason, retry_after)
        })?;
        let arrival = Arrival {
            at: now,
            window,
            is_large: scale.is_large(weight),
            slack,
            max_wait,
        };
        Ok(Admitted {
            partition,
            kind,
            weight,
            amount,
            deadline,
            arrival,
        })
    }
}

/// Gives the proxy access to a [`Batcher`]'s queue.
pub trait BatcherExt<Req, C: Scheduling<Req>, E> {
    /// Returns the counts of the requests that wait to be sent upstream.
    #[must_use]
    fn queue(&self) -> &Arc<Queue>;

    /// Reserves a place in the queue for a request that has to wait for something else before it
    /// can be submitted. The queue's bounds apply to the request from now on.
    ///
    /// # Errors
    /// The [`BatchError`] with which [`submit`](Batcher::submit) would refuse the request.
    fn reserve(&self, request: &Req) -> Result<Reservation<Req, C>, BatchError<E>>;
}

impl<Req, C: Scheduling<Req>, P, E> BatcherExt<Req, C, E> for Batcher<Req, C, P, E> {
    fn queue(&self) -> &Arc<Queue> {
        &self.queue
    }

    fn reserve(&self, request: &Req) -> Result<Reservation<Req, C>, BatchError<E>> {
        let admitted = self.admit(request, false)?;
        Ok(Reservation::new(&self.rules, &self.queue, admitted))
    }
}

impl<Req, C, P, E> Service<Req> for Batcher<Req, C, P, E>
where
    C: Scheduling<Req>,
{
    type Response = P;
    type Error = BatchError<E>;
    type Future = Answer<P, E>;

    /// Always ready: a request that cannot be accepted is refused by `call`, with a reason.
    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<Result<(), Self::Error>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, request: Req) -> Self::Future {
        self.submit(request)
    }
}

/// The future of one request's reply. Dropping it cancels the request, unless the request's batch
/// has already been sent.
#[derive(Debug)]
pub struct Answer<P, E> {
    outcome: Receiver<P, E>,
    /// Boxed, and allocated only for callers that have a deadline.
    deadline: Option<Pin<Box<Sleep>>>,
    /// For a caller without a deadline: records how long the caller waited, if it gives up.
    waiter: Option<Waiter>,
}

impl<P, E> Answer<P, E> {
    fn refused(error: BatchError<E>) -> Self {
        let (reply, outcome) = reply::channel();
        reply.send(Err(error));
        Self::waiting(outcome, None)
    }

    fn waiting(outcome: Receiver<P, E>, deadline: Option<Instant>) -> Self {
        let deadline = deadline.map(|at| Box::pin(tokio::time::sleep_until(at.into())));
        Self {
            outcome,
            deadline,
            waiter: None,
        }
    }
}

/// Lets the proxy wait for something else in place of an [`Answer`].
pub trait AnswerExt {
    /// Takes the guard that records when a caller without a deadline gives up. Use it if the caller
    /// stops polling this future but goes on waiting for something else.
    fn take_waiter(&mut self) -> Option<Waiter>;
}

impl<P, E> AnswerExt for Answer<P, E> {
    fn take_waiter(&mut self) -> Option<Waiter> {
        self.waiter.take()
    }
}

impl<P, E> Future for Answer<P, E> {
    type Output = Outcome<P, E>;

    fn poll(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Self::Output> {
        if let Poll::Ready(outcome) = Pin::new(&mut self.outcome).poll(cx) {
            if let Some(waiter) = self.waiter.take() {
                waiter.answered();
            }
            return Poll::Ready(outcome);
        }
        let Some(deadline) = &mut self.deadline else {
            return Poll::Pending;
        };
        ready!(deadline.as_mut().poll(cx));
        Poll::Ready(Err(BatchError::DeadlineExceeded))
    }
}

#[cfg(test)]
mod tests {
    use std::{
        sync::{
            Mutex,
            atomic::{AtomicBool, AtomicU32, Ordering},
        },
        task::{Wake, Waker},
    };

    use super::*;
    use crate::batch::wakeup::{Sleep as Asleep, SleepHistory};

    struct Together;

    impl Scheduling<u32> for Together {
        type Partition = ();

        fn partition(&self, _: &u32) {}
    }

    /// A waker that stands in for the worker. It counts wakeups, and records whether the intake was
    /// closed at the latest one.
    struct Looks {
        intake: Mutex<mpsc::UnboundedReceiver<Submitted<u32, (), u32, ()>>>,
        times: AtomicU32,
        ended: AtomicBool,
    }

    impl Wake for Looks {
        fn wake(self: Arc<Self>) {
            let intake = self.intake.lock().expect("no test panics under it");
            self.ended.store(intake.is_closed(), Ordering::Relaxed);
            self.times.fetch_add(1, Ordering::Relaxed);
        }
    }

    #[tokio::test]
    async fn the_last_handle_wakes_the_worker_once_it_is_gone_and_no_other_does() {
        let (intake, entries) = mpsc::unbounded_channel();
        let queue = Arc::new(Queue::new(Together.kinds()));
        let front = Batcher {
            intake,
            queue: Arc::clone(&queue),
            rules: Arc::new(Together),
            wake_on_drop: Arc::new(WakeOnDrop(Arc::clone(&queue))),
        };
        let looks = Arc::new(Looks {
            intake: Mutex::new(entries),
            times: AtomicU32::new(0),
            ended: AtomicBool::new(false),
        });
        let asleep = Asleep {
            seen: 0,
            room: None,
            awaits_permit: true,
            timer: None,
            is_adaptive: false,
        };
        let mut history = SleepHistory::default();
        let mut woken = std::pin::pin!(queue.wakeup().wait(&mut history, asleep));
        let waker = Waker::from(Arc::clone(&looks));
        let woken = woken.as_mut().poll(&mut Context::from_waker(&waker));
        assert!(woken.is_pending());
        drop(front.clone());
        assert_eq!(looks.times.load(Ordering::Relaxed), 0, "others are left");
        drop(front);
        assert_eq!(looks.times.load(Ordering::Relaxed), 1);
        assert!(looks.ended.load(Ordering::Relaxed), "it was the last");
    }
}
