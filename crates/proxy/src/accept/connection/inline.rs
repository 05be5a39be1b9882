//! Polls an HTTP/2 connection and all its streams in one task. `lifecycle.rs` drives the resulting
//! future, [`Inline`].
//!
//! A task for each stream would cost a small unary call more than everything else that ferry does
//! with it: two trips through the scheduler, and a socket write of its own. Instead, the *machine*,
//! which is the future that drives h2, hands each new stream's future to `Inline`. All replies that
//! become ready together are then sent in one write.
//!
//! A *round* polls the machine and then the streams. A *turn* is one poll of `Inline`. It repeats
//! rounds until nothing makes progress, or until other tasks should get the thread.

use std::{
    future::Future,
    panic::AssertUnwindSafe,
    pin::Pin,
    sync::{
        Arc, Mutex,
        atomic::{AtomicBool, Ordering},
    },
    task::{Context, Poll, Wake, Waker},
};

use ferry_layers::internal::lock;
use futures_util::{
    FutureExt, StreamExt, future::CatchUnwind, stream::FuturesUnordered, task::AtomicWaker,
};

use crate::clients::ReadBudget;

/// Maximum number of rounds in one turn.
const ROUNDS: usize = 32;
/// A turn ends once this many streams have arrived or ended in it. `ROUNDS` alone does not bound a
/// turn, since one round can poll every open stream.
///
/// Turns must be short because a task that a stream has woken, such as a batch worker, cannot run
/// until the turn ends. tokio keeps the most recently woken task in a slot from which no other
/// thread can steal it.
const STREAMS: usize = 512;

/// The queue through which the machine hands the futures of new streams to [`Inline`].
pub(super) struct Streams<S> {
    arrived: Arc<Mutex<Vec<S>>>,
}

impl<S> Default for Streams<S> {
    fn default() -> Self {
        Self {
            arrived: Arc::default(),
        }
    }
}

impl<S> Clone for Streams<S> {
    fn clone(&self) -> Self {
        Self {
            arrived: Arc::clone(&self.arrived),
        }
    }
}

impl<S> Streams<S> {
    pub(super) fn execute(&self, stream: S) {
        self.lock().push(stream);
    }

    fn lock(&self) -> std::sync::MutexGuard<'_, Vec<S>> {
        // The lock is never contended, because only the connection's task uses it. It exists to
        // make `Streams` `Sync`.
        lock(&self.arrived)
    }
}

/// A future that polls a connection's machine and its streams, and ends when the machine does.
pub(super) struct Inline<C, S> {
    connection: Pin<Box<C>>,
    arrived: Streams<S>,
    /// The futures of the open streams. Panics are caught, so that only the stream that panicked is
    /// reset.
    running: FuturesUnordered<CatchUnwind<AssertUnwindSafe<S>>>,
    turn: Arc<Turn>,
    /// Records wake-ups of the machine, as `streams` does for the streams. Only the side that was
    /// woken is polled, because a needless poll of the machine takes a dozen locks.
    machine: Relay,
    streams: Relay,
    budget: ReadBudget,
    /// The total number of streams that have arrived.
    opened: u64,
}

impl<C: Future, S: Future> Inline<C, S> {
    /// Creates the future. `budget` must be the one to which the connection's socket charges its
    /// reads. It is refilled at the start of each turn.
    pub(super) fn new(connection: C, arrived: Streams<S>, budget: ReadBudget) -> Self {
        let turn = Arc::new(Turn::default());
        Self {
            connection: Box::pin(connection),
            arrived,
            running: FuturesUnordered::new(),
            machine: Relay::new(&turn),
            streams: Relay::new(&turn),
            turn,
            budget,
            opened: 0,
        }
    }

    /// Returns the number of streams whose futures have not finished.
    pub(super) fn open(&self) -> usize {
        self.running.len()
    }

    /// Returns the total number of streams that have arrived.
    pub(super) fn opened(&self) -> u64 {
        self.opened
    }

    /// Returns the machine, so that the caller can send a PING or a GOAWAY. Those actions trigger
    /// no wake-up, so this also marks the machine as woken.
    pub(super) fn connection(&mut self) -> Pin<&mut C> {
        self.machine.set_woken();
        self.connection.as_mut()
    }

    /// Marks the machine as woken, so that the next round polls it.
    pub(super) fn wake_machine(&self) {
        self.machine.set_woken();
    }

    fn is_woken(&self) -> bool {
        self.machine.is_woken() || self.streams.is_woken()
    }

    /// Runs one round. Returns how many streams arrived or ended, and the result of polling the
    /// machine.
    fn poll_round(&mut self) -> (usize, Poll<C::Output>) {
        let mut done = Poll::Pending;
        if self.machine.take_wake() {
            let mut cx = Context::from_waker(&self.machine.waker);
            done = self.connection.as_mut().poll(&mut cx);
        }
        let mut moved = 0;
        {
            let mut arrived = self.arrived.lock();
            moved += arrived.len();
            self.opened += arrived.len() as u64;
            let arrived = arrived.drain(..);
            self.running
                .extend(arrived.map(|stream| AssertUnwindSafe(stream).catch_unwind()));
        }
        if self.streams.take_wake() || moved > 0 {
            let mut cx = Context::from_waker(&self.streams.waker);
            while let Poll::Ready(Some(_)) = self.running.poll_next_unpin(&mut cx) {
                moved += 1;
            }
        }
        (moved, done)
    }
}

impl<C: Future, S: Future> Future for Inline<C, S> {
    type Output = C::Output;

    fn poll(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Self::Output> {
        self.turn.parent.register(cx.waker());
        self.turn.polling.store(true, Ordering::SeqCst);
        self.budget.refill();
        let (mut rounds, mut streams) = (0, 0);
        while rounds < ROUNDS && streams < STREAMS {
            rounds += 1;
            let (moved, done) = self.poll_round();
            if done.is_ready() {
                return done;
            }
            streams += moved;
            if self.budget.is_spent() {
                // Yield to other tasks. The socket stopped reading without registering a waker, so
                // mark the machine as woken for the next turn.
                self.machine.set_woken();
                break;
            }
            if moved > 0 || self.is_woken() {
                continue;
            }
            // Once `polling` is false, wake-ups reach the task again. A wake-up between the check
            // above and this store has only set its flag, so check the flags once more.
            self.turn.polling.store(false, Ordering::SeqCst);
            if !self.is_woken() {
                return Poll::Pending;
            }
            self.turn.polling.store(true, Ordering::SeqCst);
        }
        self.turn.polling.store(false, Ordering::SeqCst);
        cx.waker().wake_by_ref();
        Poll::Pending
    }
}

/// Whether a turn is in progress, and the waker of the connection's task.
#[derive(Default)]
struct Turn {
    polling: AtomicBool,
    parent: AtomicWaker,
}

/// A waker that sets a flag, and also wakes the task unless a turn is in progress. During a turn
/// the flag is enough, which saves a trip through the scheduler. That is the common case when a
/// reply wakes the machine that will write it.
struct Relay {
    wakes: Arc<Wakes>,
    waker: Waker,
}

struct Wakes {
    woken: AtomicBool,
    turn: Arc<Turn>,
}

impl Relay {
    /// Creates a relay that is already woken, so that the first round polls its future.
    fn new(turn: &Arc<Turn>) -> Self {
        let wakes = Arc::new(Wakes {
            woken: AtomicBool::new(true),
            turn: Arc::clone(turn),
        });
        Self {
            waker: Waker::from(Arc::clone(&wakes)),
            wakes,
        }
    }

    fn set_woken(&self) {
        self.wakes.woken.store(true, Ordering::SeqCst);
    }

    fn is_woken(&self) -> bool {
        self.wakes.woken.load(Ordering::SeqCst)
    }

    fn take_wake(&self) -> bool {
        // The flag is usually clear, and a load is cheaper than a swap.
        self.is_woken() && self.wakes.woken.swap(false, Ordering::SeqCst)
    }
}

impl Wake for Wakes {
    fn wake(self: Arc<Self>) {
        self.wake_by_ref();
    }

    fn wake_by_ref(self: &Arc<Self>) {
        self.woken.store(true, Ordering::SeqCst);
        if !self.turn.polling.load(Ordering::SeqCst) {
            self.turn.parent.wake();
        }
    }
}

#[cfg(test)]
mod tests {
    use std::{future::poll_fn, pin::pin, sync::atomic::AtomicUsize};

    use futures_util::poll;
    use tokio::sync::oneshot;

    use super::*;

    /// Number of streams that arrive each time the connection is polled.
    const ARRIVE: usize = 100;

    #[tokio::test]
    async fn a_connection_that_is_never_idle_lets_others_of_its_thread_have_a_turn() {
        let served = Arc::new(AtomicUsize::new(0));
        let streams = Streams::default();
        let (arrived, answered) = (streams.clone(), Arc::clone(&served));
        let connection = poll_fn(move |cx| {
            for _ in 0..ARRIVE {
                let answered = Arc::clone(&answered);
                arrived.execute(async move {
                    answered.fetch_add(1, Ordering::Relaxed);
                });
            }
            cx.waker().wake_by_ref();
            Poll::<()>::Pending
        });
        let mut busy = pin!(Inline::new(connection, streams, ReadBudget::default()));
        for _ in 0..10 {
            let before = served.load(Ordering::Relaxed);
            assert!(poll!(&mut busy).is_pending(), "it is never done");
            let turn = served.load(Ordering::Relaxed) - before;
            assert!((1..=STREAMS + ARRIVE).contains(&turn), "{turn} streams");
        }
    }

    #[tokio::test]
    async fn the_machine_is_not_polled_for_an_answer_that_says_nothing_to_it() {
        let (polls, streams) = (Arc::new(AtomicUsize::new(0)), Streams::default());
        let (answer, answered) = oneshot::channel::<()>();
        let (arrived, counted, mut stream) = (streams.clone(), Arc::clone(&polls), Some(answered));
        let connection = poll_fn(move |_| {
            counted.fetch_add(1, Ordering::Relaxed);
            if let Some(answered) = stream.take() {
                arrived.execute(answered.map(drop));
            }
            Poll::<()>::Pending
        });
        let mut inline = pin!(Inline::new(connection, streams, ReadBudget::default()));
        assert!(poll!(&mut inline).is_pending());
        assert_eq!(inline.open(), 1);
        answer.send(()).expect("it is awaited");
        assert!(poll!(&mut inline).is_pending());
        assert_eq!((inline.open(), polls.load(Ordering::Relaxed)), (0, 1));
        inline.connection();
        assert!(poll!(&mut inline).is_pending());
        assert_eq!(polls.load(Ordering::Relaxed), 2, "it is to shut down");
    }
}
