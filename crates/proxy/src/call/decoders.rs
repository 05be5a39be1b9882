//! Runs slow decompression and compression without stalling other calls. Routing, the pipeline and
//! forwarding to local services use it.
//!
//! A bound on the decompressed size does not bound the time. An empty deflate block has ten bits,
//! yet the decoder builds the same tables for it as for a full one. A few megabytes may therefore
//! take seconds, and decompress to nothing.
//!
//! The work runs in `block_in_place`, which moves the thread's other tasks to another thread. tokio
//! has 512 threads for that, and no task runs once all are taken. A call therefore waits for its
//! *place*, a semaphore permit for the work, asynchronously if it can. At most `THREADS` calls may
//! block a thread while they wait.

use std::{
    future::poll_fn, num::NonZero, pin::pin, sync::LazyLock, task::ready,
    thread::available_parallelism,
};

use tokio::{
    runtime::{Handle, RuntimeFlavor},
    sync::Semaphore,
    task::block_in_place,
};

/// The most threads that `Decoders::run` may block at once: half of tokio's blocking threads.
const THREADS: usize = 256;

/// The process-wide instance. It has only one place per processor, since each decoder may hold a
/// whole message in memory.
pub(crate) static DECODERS: LazyLock<Decoders> =
    LazyLock::new(|| Decoders::new(available_parallelism().map_or(1, NonZero::get), THREADS));

/// Limits how much slow work runs at once. Places are granted in FIFO order.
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

    /// Blocks the thread until a place is free, and runs `work`. Returns `None`, without running
    /// it, if too many threads are blocked already.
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

    /// Awaits `work`, any poll of which may be slow. Each poll first waits for a place, without
    /// blocking a thread.
    pub(crate) async fn run_future<F: Future>(&self, work: F) -> F::Output {
        let (mut work, mut turn) = (pin!(work), pin!(self.places.acquire()));
        poll_fn(|cx| {
            let _place = ready!(turn.as_mut().poll(cx));
            // The new acquisition joins the semaphore's queue only at the next poll, when `work`
            // can make progress.
            turn.set(self.places.acquire());
            match has_threads() {
                true => block_in_place(|| work.as_mut().poll(cx)),
                false => work.as_mut().poll(cx),
            }
        })
        .await
    }
}

/// Returns whether this thread belongs to a multi-threaded runtime, in which another thread can
/// take over its tasks.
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
                // Simulate a message that takes 50 ms to decode.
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
