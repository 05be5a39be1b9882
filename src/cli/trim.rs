//! Returns the memory of an idle process. mimalloc keeps freed pages for each thread, and gives them
//! back only while that thread allocates.

use std::{
    cell::Cell,
    sync::atomic::{AtomicU64, Ordering::Relaxed},
    time::Duration,
};

const CHECK_EVERY: Duration = Duration::from_secs(2);
/// The process is idle if its threads work for less than this between two checks.
const IDLE_WORK: Duration = Duration::from_millis(20);
/// Trim on the 1st, 3rd, 8th and 32nd consecutive idle check. Calls that time out, and connections
/// that close, free their memory some time after the load.
const TRIMS: [u32; 4] = [1, 3, 8, 32];
/// How long a task keeps its thread, so that the next task wakes another.
const OCCUPY: Duration = Duration::from_millis(1);

/// Counts the times that the process has become idle.
static IDLE_SPELLS: AtomicU64 = AtomicU64::new(0);

thread_local! {
    /// The spell in which this thread last gave its pages back.
    static TRIMMED: Cell<u64> = const { Cell::new(0) };
}

/// Runs whenever a thread of the runtime has nothing to do.
pub(super) fn on_park() {
    let spell = IDLE_SPELLS.load(Relaxed);
    if TRIMMED.replace(spell) != spell {
        mimalloc::collect(true);
    }
}

/// Has all `threads` park anew at each of the first checks that find the process idle.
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
