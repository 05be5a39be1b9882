//! Returns freed memory to the OS when the process is idle.
//!
//! mimalloc keeps freed pages for each thread, and releases them only while that thread allocates.
//! So when [`wake_idle_threads`] finds the process idle, it wakes every worker thread, and each
//! releases its pages in [`on_park`]. One such round is a *trim*.

use std::{
    cell::Cell,
    sync::atomic::{AtomicU64, Ordering::Relaxed},
    time::Duration,
};

const CHECK_EVERY: Duration = Duration::from_secs(2);
/// The process counts as idle if its worker threads together are busy for less than this between
/// two checks.
const IDLE_WORK: Duration = Duration::from_millis(20);
/// Trim on the 1st, 3rd, 8th and 32nd consecutive idle check. The later trims catch memory that is
/// freed some time after the load, when calls time out and connections close.
const TRIMS: [u32; 4] = [1, 3, 8, 32];
/// How long each wake-up task blocks its thread, so that the next task has to wake another thread.
const OCCUPY: Duration = Duration::from_millis(1);

/// The number of trims requested so far.
static IDLE_SPELLS: AtomicU64 = AtomicU64::new(0);

thread_local! {
    /// The value of `IDLE_SPELLS` when this thread last released its pages.
    static TRIMMED: Cell<u64> = const { Cell::new(0) };
}

/// Releases this thread's free pages if a trim has been requested since it last did. The runtime
/// calls this whenever a worker thread parks.
pub(super) fn on_park() {
    let spell = IDLE_SPELLS.load(Relaxed);
    if TRIMMED.replace(spell) != spell {
        mimalloc::collect(true);
    }
}

/// Watches for idleness, and requests a trim at each idle check in `TRIMS`. It then wakes all
/// `threads` workers, so that each parks again and runs [`on_park`]. Never returns.
pub(super) async fn wake_idle_threads(threads: usize) {
    let metrics = tokio::runtime::Handle::current().metrics();
    let of_thread = |thread| metrics.worker_total_busy_duration(thread);
    let work = || (0..threads).map(of_thread).sum::<Duration>();
    let mut idle_checks = 0_u32;
    loop {
        let before = work();
        tokio::time::sleep(CHECK_EVERY).await;
        let is_idle = work() - before < IDLE_WORK;
        idle_checks = if is_idle {
            idle_checks.saturating_add(1)
        } else {
            0
        };
        if TRIMS.contains(&idle_checks) {
            IDLE_SPELLS.fetch_add(1, Relaxed);
            for _ in 0..threads {
                #[expect(
                    clippy::disallowed_methods,
                    reason = "the thread must not take the next task"
                )]
                tokio::spawn(async { std::thread::sleep(OCCUPY) });
            }
        }
    }
}
