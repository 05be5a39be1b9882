//! One task for each connection, which polls the connection's streams itself.
//!
//! The obvious other way is to spawn a task for each stream. That costs a small unary call
//! more than everything else that ferry does with it: a trip through the scheduler there and
//! one back, and a write to the socket for each call. Here the futures of streams are handed
//! to their connection, which polls the HTTP/2 machine and the streams in turn until nothing
//! moves. So it answers all calls that became ready with one write.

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

use ferry_layers::lock::lock;
use futures_util::{
    FutureExt, StreamExt, future::CatchUnwind, stream::FuturesUnordered, task::AtomicWaker,
};

use crate::clients::ReadBudget;

/// Rounds of polling before other connections of this thread have their turn.
const ROUNDS: usize = 32;
/// Streams that may arrive or end in one turn. Rounds alone do not bound a turn, since a
/// single round polls every stream that a client has open. Tasks that a stream woke on this
/// thread, above all a batch worker, wait until the turn ends: tokio keeps the task that was
/// woken last where no other thread can take it.
const STREAMS: usize = 512;

/// Hands the futures of streams from the HTTP/2 machine to their connection.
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
        // Only ever contended if a connection moved threads in mid-poll,
        // which it does not: the lock is there to make the executor `Sync`.
        lock(&self.arrived)
    }
}

/// A connection and the streams it carries, as one future.
pub(super) struct Inline<C, S> {
    connection: Pin<Box<C>>,
    arrived: Streams<S>,
    /// A stream that panics is reset; the connection's others go on.
    running: FuturesUnordered<CatchUnwind<AssertUnwindSafe<S>>>,
    turn: Arc<Turn>,
    /// Who woke the HTTP/2 machine, and who woke streams. Only what was woken is polled: a poll
    /// of the machine that has nothing to do costs a dozen locks.
    machine: Relay,
    streams: Relay,
    budget: ReadBudget,
    /// How many streams have ever arrived.
    opened: u64,
}

impl<C: Future, S: Future> Inline<C, S> {
    /// `budget` is what the connection's socket counts its reads in.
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

    /// How many streams are open.
    pub(super) fn open(&self) -> usize {
        self.running.len()
    }

    /// How many streams were ever opened.
    pub(super) fn opened(&self) -> u64 {
        self.opened
    }

    /// The HTTP/2 machine, to ask it to shut down gracefully. It is polled next, since it wakes
    /// nobody for that.
    pub(super) fn connection(&mut self) -> Pin<&mut C> {
        self.machine.set_woken();
        self.connection.as_mut()
    }

    /// Has the HTTP/2 machine polled next, though nothing woke it.
    pub(super) fn wake_machine(&self) {
        self.machine.set_woken();
    }

    fn is_woken(&self) -> bool {
        self.machine.is_woken() || self.streams.is_woken()
    }

    /// Polls once what was woken. Returns how many streams arrived or ended.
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
                // There is more to read, but others go first. The socket wakes nobody for it.
                self.machine.set_woken();
                break;
            }
            if moved > 0 || self.is_woken() {
                continue;
            }
            // From here on, a wake reaches the task. One that came between the check above and
            // this line has only set a flag, so check again.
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

/// Whether the task polls at the moment, and how it is woken.
#[derive(Default)]
struct Turn {
    polling: AtomicBool,
    parent: AtomicWaker,
}

/// Passes wakes on to the task, except those that come while it polls, as when an answer wakes
/// the machine that is about to write it. For these a flag is enough, which saves a trip
/// through the scheduler.
struct Relay {
    wakes: Arc<Wakes>,
    waker: Waker,
}

struct Wakes {
    woken: AtomicBool,
    turn: Arc<Turn>,
}

impl Relay {
    /// It begins as woken, since nobody has been polled yet.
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
        // Mostly there is none, and then a look is enough.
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

    /// Streams that arrive each time the connection is polled.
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
