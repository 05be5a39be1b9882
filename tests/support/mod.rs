//! What the tests of the running system share: a client and an upstream that can be as odd
//! as a test needs, and waiting for events with a bound.

// Much of it serves the tests of the store alone.
#![cfg_attr(not(feature = "store"), allow(dead_code))]

pub(crate) mod admin;
pub(crate) mod authority;
pub(crate) mod client;
pub(crate) mod described;
pub(crate) mod etcd;
pub(crate) mod faults;
pub(crate) mod frames;
pub(crate) mod hostile;
pub(crate) mod hot;
pub(crate) mod load;
pub(crate) mod nodes;
pub(crate) mod policies;
pub(crate) mod ports;
pub(crate) mod process;
pub(crate) mod robustmq;
pub(crate) mod robustmq_values;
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

/// The checkout that is tested, as cargo names it at run time. When several checkouts share
/// a target directory, this binary may have been built in another one.
pub(crate) fn root() -> &'static Path {
    static ROOT: OnceLock<String> = OnceLock::new();
    let built_in = || env!("CARGO_MANIFEST_DIR").to_owned();
    Path::new(ROOT.get_or_init(|| env::var("CARGO_MANIFEST_DIR").unwrap_or_else(|_| built_in())))
}

/// Long enough for a machine that compiles at the same time; only a failure waits this long.
pub(crate) const WITHIN: Duration = Duration::from_secs(60);

/// The pause between two looks at a condition that nothing announces.
const LOOK_AGAIN: Duration = Duration::from_millis(5);

/// Sends a signal to a process: TERM, or STOP and CONT.
pub(crate) async fn signal(process: &Child, signal: &str) {
    let id = process.id().expect("it was not waited for");
    // The shell's own `kill`, so that no other has to be installed.
    let kill = ["-c", &format!("kill -{signal} {id}")];
    let sent = Command::new("sh").args(kill).status().await;
    assert!(sent.expect("there is a shell").success());
}

/// Waits until `condition` holds; `what` names it if it never does.
pub(crate) async fn until(what: &str, mut condition: impl AsyncFnMut() -> bool) {
    let held = async {
        while !condition().await {
            time::sleep(LOOK_AGAIN).await;
        }
    };
    soon(what, held).await;
}

/// Waits until a `count` reaches `enough`. The bound is on each step, so that a stall fails the
/// test and a slow machine does not.
pub(crate) async fn until_counted(what: &str, enough: u64, count: impl Fn() -> u64) {
    const STEP: u64 = 100;
    while count() < enough {
        let next = enough.min(count() + STEP);
        until(what, async || count() >= next).await;
    }
}

/// Waits for `event`, and returns the longest time for which the machine stood still meanwhile:
/// this process got no turn, or the disk wrote nothing. ferry got no further then either.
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

/// The longest time that an action took which is repeated all the time.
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

    /// An action that has not ended yet counts as well.
    fn so_far(&self) -> Duration {
        let begun = self.begun.get();
        let lasts = begun.map_or(Duration::ZERO, |at| at.elapsed());
        self.ended.get().max(lasts)
    }
}

/// Waits for `event` and returns its outcome; `what` names it if it never happens.
pub(crate) async fn soon<T>(what: &str, event: impl Future<Output = T>) -> T {
    time::timeout(WITHIN, event)
        .await
        .unwrap_or_else(|_| panic!("not within {WITHIN:?}: {what}"))
}
