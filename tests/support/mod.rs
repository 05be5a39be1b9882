//! Helpers shared by the integration tests: clients and upstreams that can misbehave on demand,
//! ferry processes and clusters, and waits with a timeout.

// Many of the helpers are used only by the store's tests.
#![cfg_attr(not(feature = "store"), allow(dead_code))]

pub(crate) mod admin;
pub(crate) mod authority;
pub(crate) mod client;
pub(crate) mod described;
pub(crate) mod desk;
pub(crate) mod echo;
pub(crate) mod echo_sidecar;
pub(crate) mod etcd;
pub(crate) mod faults;
pub(crate) mod frames;
pub(crate) mod hostile;
pub(crate) mod hot;
pub(crate) mod load;
pub(crate) mod nodes;
pub(crate) mod notes;
pub(crate) mod policies;
pub(crate) mod ports;
pub(crate) mod process;
pub(crate) mod robustmq;
pub(crate) mod robustmq_values;
pub(crate) mod scripted;
pub(crate) mod served;
pub(crate) mod slow_disk;
pub(crate) mod upstream;

use std::{
    cell::Cell,
    env,
    io::Write,
    path::Path,
    sync::{Arc, OnceLock},
    time::Duration,
};

use tokio::{
    process::{Child, Command},
    task,
    time::{self, Instant},
};

/// Returns the root of the checkout under test. Prefers the path that cargo sets at run time: if
/// several checkouts share a target directory, this binary may have been built in another one.
pub(crate) fn root() -> &'static Path {
    static ROOT: OnceLock<String> = OnceLock::new();
    let built_in = || env!("CARGO_MANIFEST_DIR").to_owned();
    Path::new(ROOT.get_or_init(|| env::var("CARGO_MANIFEST_DIR").unwrap_or_else(|_| built_in())))
}

/// The timeout of a wait. It allows for a machine that is also compiling, and only a failing test
/// waits this long.
pub(crate) const WITHIN: Duration = Duration::from_secs(60);

/// The interval at which a condition is polled.
const LOOK_AGAIN: Duration = Duration::from_millis(5);

/// Sends `signal`, such as `TERM`, `STOP` or `CONT`, to a process.
pub(crate) async fn signal(process: &Child, signal: &str) {
    let id = process.id().expect("it was not waited for");
    // Use the shell's built-in `kill`, so that no `kill` program has to be installed.
    let kill = ["-c", &format!("kill -{signal} {id}")];
    let sent = Command::new("sh").args(kill).status().await;
    assert!(sent.expect("there is a shell").success());
}

/// Polls until `condition` holds. Panics after [`WITHIN`], with `what` in the message.
pub(crate) async fn until(what: &str, mut condition: impl AsyncFnMut() -> bool) {
    let held = async {
        while !condition().await {
            time::sleep(LOOK_AGAIN).await;
        }
    };
    soon(what, held).await;
}

/// Waits until `count` reaches `enough`. The timeout applies to each step of 100, so a stall fails
/// the test but a slow machine does not.
pub(crate) async fn until_counted(what: &str, enough: u64, count: impl Fn() -> u64) {
    const STEP: u64 = 100;
    while count() < enough {
        let next = enough.min(count() + STEP);
        until(what, async || count() >= next).await;
    }
}

/// Waits for `event`, and returns the machine's longest stall during that time: either this process
/// was not scheduled, or a disk sync did not finish. Such a stall also holds up ferry.
pub(crate) async fn standstill(event: impl Future<Output = ()>) -> Duration {
    let file = tempfile::tempfile().expect("a temporary file can be made");
    let file = Arc::new(file);
    let turn = async || time::sleep(LOOK_AGAIN).await;
    let sync = async || {
        let file = Arc::clone(&file);
        let synced = task::spawn_blocking(move || {
            (&*file).write_all(b"x")?;
            file.sync_data()
        });
        let synced = synced.await.expect("it does not panic");
        synced.expect("the disk has room");
        time::sleep(LOOK_AGAIN * 20).await;
    };
    let (turns, syncs) = (Longest::default(), Longest::default());
    tokio::select! {
        () = event => {}
        () = turns.of(turn) => {}
        () = syncs.of(sync) => {}
    }
    turns.so_far().max(syncs.so_far())
}

/// Tracks the longest duration of an action that is repeated continuously.
#[derive(Default)]
struct Longest {
    ended: Cell<Duration>,
    begun: Cell<Option<Instant>>,
}

impl Longest {
    async fn of(&self, mut what: impl AsyncFnMut()) {
        loop {
            self.begun.set(Some(Instant::now()));
            what().await;
            self.ended.set(self.so_far());
        }
    }

    /// Returns the longest duration so far, including that of the action in progress.
    fn so_far(&self) -> Duration {
        let begun = self.begun.get();
        let lasts = begun.map_or(Duration::ZERO, |at| at.elapsed());
        self.ended.get().max(lasts)
    }
}

/// Waits for `event`, and returns its output. Panics after [`WITHIN`], with `what` in the message.
pub(crate) async fn soon<T>(what: &str, event: impl Future<Output = T>) -> T {
    time::timeout(WITHIN, event)
        .await
        .unwrap_or_else(|_| panic!("not within {WITHIN:?}: {what}"))
}
