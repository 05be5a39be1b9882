//! Where messages are decoded that may take long, so that other calls go on meanwhile.
//!
//! No bound on what a message decodes to bounds the time that it takes: an empty block has ten
//! bits, and the decoder makes the same tables for it as for a full one. So a few megabytes may
//! take seconds, and decode to nothing.
//!
//! For such work a thread hands its other tasks to another one (`block_in_place`). tokio has 512
//! threads for that, and once all of them are taken no task runs any more. So a call waits for its
//! place without a thread if it can, and of those that cannot only so many may wait.

use std::{
    future::poll_fn, num::NonZero, pin::pin, sync::LazyLock, task::ready,
    thread::available_parallelism,
};

use tokio::{
    runtime::{Handle, RuntimeFlavor},
    sync::Semaphore,
    task::block_in_place,
};

/// How many threads may wait for a place: half of tokio's.
const THREADS: usize = 256;

/// The decoders of this process. There is one place for each processor, since each decoder holds up
/// to a whole message in memory.
pub(crate) static DECODERS: LazyLock<Decoders> =
    LazyLock::new(|| Decoders::new(available_parallelism().map_or(1, NonZero::get), THREADS));

/// A few places for long work, given out in the order in which they are asked for.
pub(crate) struct Decoders {
    places: Semaphore,
    threads: Semaphore,
}

impl Decoders {
    const fn new(places: usize, threads: usize) -> Self {
        Self {
            places: Semaphore::const_new(places),
            threads: Semaphore::const_new(threads),
        }
    }

    /// Does `work` once a place is free, and keeps its thread until then. `None` if too many
    /// threads wait already.
    pub(crate) fn run<T>(&self, work: impl FnOnce() -> T) -> Option<T> {
        if !has_threads() {
            return Some(work());
        }
        let _thread = self.threads.try_acquire().ok()?;
        Some(block_in_place(|| {
            let _place = Handle::current().block_on(self.places.acquire());
            work()
        }))
    }

    /// Awaits `work`, any poll of which may take long. Each waits for a place, without a thread.
    pub(crate) async fn run_future<F: Future>(&self, work: F) -> F::Output {
        let (mut work, mut turn) = (pin!(work), pin!(self.places.acquire()));
        poll_fn(|cx| {
            let _place = ready!(turn.as_mut().poll(cx));
            // It joins the line only when it is polled, which is once `work` can go on.
            turn.set(self.places.acquire());
            match has_threads() {
                true => block_in_place(|| work.as_mut().poll(cx)),
                false => work.as_mut().poll(cx),
            }
        })
        .await
    }
}

/// Whether another thread can take over this one's tasks. Only in tests is there none.
fn has_threads() -> bool {
    Handle::try_current()
        .is_ok_and(|runtime| runtime.runtime_flavor() == RuntimeFlavor::MultiThread)
}

#[cfg(test)]
mod tests {
    use std::{
        sync::{
            Arc,
            atomic::{AtomicUsize, Ordering::SeqCst},
            mpsc,
        },
        time::Duration,
    };

    use tokio::{
        runtime::Builder,
        task::{JoinSet, yield_now},
    };

    use super::*;

    #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
    async fn no_more_messages_are_decoded_at_once_than_there_are_places() {
        static TWO: Decoders = Decoders::new(2, THREADS);
        let (decoding, most) = (Arc::<AtomicUsize>::default(), Arc::<AtomicUsize>::default());
        let mut tasks = JoinSet::new();
        for call in 0..8 {
            let (decoding, most) = (Arc::clone(&decoding), Arc::clone(&most));
            let decode = move || {
                most.fetch_max(decoding.fetch_add(1, SeqCst) + 1, SeqCst);
                // Stands for a message that takes as long.
                let (_open, never) = mpsc::channel::<()>();
                let _ = never.recv_timeout(Duration::from_millis(50));
                decoding.fetch_sub(1, SeqCst);
            };
            match call % 2 {
                0 => tasks.spawn(async { TWO.run(decode).expect("few wait") }),
                _ => tasks.spawn(TWO.run_future(async move { decode() })),
            };
        }
        tasks.join_all().await;
        assert!(most.load(SeqCst) <= 2);
    }

    #[test]
    fn other_tasks_go_on_however_many_messages_wait_to_be_decoded() {
        const CALLS: usize = 100;
        static ONE: Decoders = Decoders::new(1, 2);
        let mut runtime = Builder::new_multi_thread();
        let runtime = runtime.worker_threads(1).max_blocking_threads(4).build();
        let runtime = runtime.expect("a runtime");
        let taken = ONE.places.try_acquire().expect("it is free");
        let (say, said) = mpsc::channel();
        for _ in 0..CALLS {
            let (decoded, refused) = (say.clone(), say.clone());
            runtime.spawn(ONE.run_future(async move { decoded.send("decoded") }));
            runtime.spawn(async move { refused.send(ONE.run(|| "decoded").unwrap_or("refused")) });
        }
        let count = |word, times| {
            for _ in 0..times {
                assert_eq!(said.recv_timeout(Duration::from_secs(60)), Ok(word));
            }
        };
        count("refused", CALLS - 2);
        drop(taken);
        count("decoded", CALLS + 2);
    }

    #[tokio::test]
    async fn a_call_that_waits_for_something_else_holds_no_place() {
        let one = Decoders::new(1, 1);
        let free = async {
            yield_now().await;
            one.places.available_permits()
        };
        tokio::select! {
            () = one.run_future(std::future::pending()) => unreachable!("it never ends"),
            free = free => assert_eq!(free, 1),
        }
    }
}
