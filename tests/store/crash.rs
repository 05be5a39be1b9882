//! Repeatedly crashes a process under load, and checks that every acknowledged session survives.
//!
//! `make crash CYCLES=200` runs many cycles, and `make test-all` a few. Half of the cycles use
//! `kill -9`. In the others the process is *armed*: it aborts when it reaches a random place from
//! `ferry_store::crash_point` for the nth time.
//!
//! Each cycle first checks every session that was acknowledged since the directory was created. The
//! check uses an unarmed process, because an armed one may die at any moment, even before it is
//! ready. The harness prints its seed, and how long the restarts took.

use std::{
    env,
    time::{Duration, Instant},
};

use ferry_proxy::telemetry::Metrics;
use ferry_store::{GroupSettings, Groups, crash_point};
use tempfile::TempDir;

use crate::support::{
    client::Line,
    load::{Loaded, Loading},
    process::Sidecar,
    served, until,
};

/// The number of cycles, unless [`CYCLES_VARIABLE`] is set.
const CYCLES: u32 = 4;
const CYCLES_VARIABLE: &str = "FERRY_CRASH_CYCLES";
const SEED_VARIABLE: &str = "FERRY_CRASH_SEED";
/// In a cycle that is not armed, the process is killed after at most this many sessions.
const SESSIONS: u64 = 1_500;
/// An armed process that has not died after this time, or after `ARMED_SESSIONS` sessions, is
/// killed. Both must be enough to reach a snapshot, which is made for every MiB of a group's log.
const ARMED: Duration = Duration::from_secs(40);
const ARMED_SESSIONS: u64 = 60_000;
/// Sessions to acknowledge once the log *lies*, that is, acknowledges writes without storing them.
/// This exceeds the number of callers, whose calls in flight may have been stored before the lie.
const LIES: u64 = 200;
/// The number of consecutive cycles that share a data directory.
const LIFE: u32 = 20;

/// Returns a policy with one proposal per call, two groups and an early log purge. That gives many
/// syncs, applies, snapshots and purges during which the process can crash.
fn policy() -> String {
    let any = ([127, 0, 0, 1], 0).into();
    let upstream = "  embedded: {data_dir: ferry-data, groups: 2, log_max: 1MiB}";
    let policy = served::policy_file(any, any, upstream);
    format!("{policy}    window: {{max_entries: 1}}\n")
}

fn variable(name: &str) -> Option<u64> {
    let value = env::var(name).ok()?;
    Some(value.parse().expect("the variable is a whole number"))
}

/// Picks a random crash point, as `PLACE@COUNT`. With `soon`, picks only among the places that any
/// load reaches.
fn place(random: &mut fastrand::Rng, soon: bool) -> String {
    // Votes are saved before the process listens, and only a cluster writes or installs snapshot
    // files: crates/store/src/tests/crash.rs has the tests for these.
    let places: Vec<_> = crash_point::PLACES
        .into_iter()
        .filter(|place| !place.starts_with("vote") && !place.starts_with("install"))
        .filter(|place| ![crash_point::SNAPSHOT_HALF, crash_point::SNAPSHOT_WHOLE].contains(place))
        .filter(|place| !soon || place.starts_with("log") || place.starts_with("apply"))
        .collect();
    let place = places[random.usize(..places.len())];
    let passings = match place.split_once('.') {
        Some(("log" | "apply", _)) => random.u64(20..400),
        // Rare places: an armed process does not live long enough to pass them twice.
        _ => 1,
    };
    format!("{place}@{passings}")
}

/// Loads the process until `sessions` are acknowledged, it dies, or `longest` has passed, and then
/// kills it. Returns the load's result, the home directory, and whether the process died by itself.
async fn die(
    mut sidecar: Sidecar,
    prefix: &str,
    sessions: u64,
    longest: Option<Duration>,
) -> (Loaded, TempDir, bool) {
    let loading = Loading::start(sidecar.address, prefix);
    let dead = until("it dies, or has acknowledged enough", async || {
        sidecar.is_dead() || loading.acknowledged() >= sessions
    });
    match longest {
        None => dead.await,
        // If the crash point is not reached in time, the cycle ends with an ordinary kill.
        Some(longest) => tokio::time::timeout(longest, dead).await.unwrap_or(()),
    }
    let by_itself = sidecar.is_dead();
    let home = sidecar.kill().await;
    (loading.stop(), home, by_itself)
}

#[tokio::test]
#[ignore = "slow"]
async fn killed_under_load_it_has_every_acknowledged_session() {
    let cycles = variable(CYCLES_VARIABLE).unwrap_or(u64::from(CYCLES));
    let seed = variable(SEED_VARIABLE).unwrap_or_else(|| fastrand::u64(..));
    let mut random = fastrand::Rng::with_seed(seed);
    let (mut restarts, mut places, mut total) = (Vec::new(), Vec::new(), 0);
    let mut home = new_home();
    let mut loads: Vec<Loaded> = Vec::new();
    for cycle in 0..cycles {
        if cycle % u64::from(LIFE) == 0 {
            home = new_home();
            loads.clear();
        }
        let begin = Instant::now();
        let mut sidecar = Sidecar::with_policy_again(home, &policy()).await;
        restarts.push(begin.elapsed());
        let line = Line::open(sidecar.address).await;
        for loaded in &loads {
            let missing = loaded.missing(&line).await;
            assert_eq!(missing, Vec::<String>::new(), "cycle {cycle}, seed {seed}");
        }
        drop(line);
        let armed = (cycle % 2 == 1).then(|| place(&mut random, cycle == 1));
        if let Some(place) = &armed {
            match Sidecar::armed(sidecar.kill().await, &policy(), place).await {
                Ok(armed) => sidecar = armed,
                Err(kept) => {
                    places.push(format!("{place}(starting)"));
                    home = kept;
                    continue;
                }
            }
        }
        let (sessions, longest) = match armed {
            None => (random.u64(50..SESSIONS), None),
            Some(_) => (ARMED_SESSIONS, Some(ARMED)),
        };
        let prefix = format!("cycle-{cycle}-");
        let (loaded, kept, by_itself) = die(sidecar, &prefix, sessions, longest).await;
        places.extend(armed.filter(|_| by_itself));
        total += loaded.acknowledged.total();
        loads.push(loaded);
        home = kept;
    }
    verify_in_the_groups_own_words(&home, &loads).await;
    report(seed, total, &places, restarts);
    assert!(total > 0, "nothing was ever acknowledged");
    let died = cycles < 2 || !places.is_empty();
    assert!(died, "no armed process ever died at its place, seed {seed}");
}

/// Opens the last data directory in this process, and compares each acknowledged session byte by
/// byte.
async fn verify_in_the_groups_own_words(home: &TempDir, loads: &[Loaded]) {
    let mut settings = GroupSettings::new(home.path().join("ferry-data"));
    settings.identity.groups = 2;
    let metrics = Metrics::default();
    let groups = Groups::open(settings, metrics.registry()).await;
    let groups = groups.expect("the directory is free again");
    for loaded in loads {
        for number in loaded.acknowledged.iter() {
            let client_id = loaded.sessions.client_id(number);
            let sessions = groups.of(&[client_id.as_bytes()]).sessions();
            let found = sessions.get(client_id.as_bytes());
            let found = found.expect("the group is open");
            let meant = loaded.sessions.value(number);
            assert_eq!(found.as_deref(), Some(&meant[..]), "{client_id}");
        }
    }
    groups.shutdown().await.expect("an orderly end");
}

#[tokio::test]
#[ignore = "slow"]
async fn the_crash_harness_finds_a_planted_lie() {
    let armed = format!("{}@50", crash_point::ACKNOWLEDGE);
    let sidecar = Sidecar::armed(new_home(), &policy(), &armed).await;
    let sidecar = sidecar.expect("a lie kills nobody");
    // How many sessions share a write depends on the machine. Only those that are
    // acknowledged once the log lies are certain to be in no log.
    let loading = Loading::start(sidecar.address, "lie-");
    sidecar.until_said(crash_point::ACKNOWLEDGE).await;
    let before = loading.acknowledged();
    loading.until_acknowledged(before + LIES).await;
    let home = sidecar.kill().await;
    let loaded = loading.stop();
    let sidecar = Sidecar::with_policy_again(home, &policy()).await;
    let line = Line::open(sidecar.address).await;
    let missing = loaded.missing(&line).await;
    assert!(
        !missing.is_empty(),
        "the log wrote nothing, and nothing is missed"
    );
}

fn new_home() -> TempDir {
    tempfile::tempdir().expect("a temporary directory can be made")
}

#[allow(clippy::print_stderr)] // people run `make crash` to see this
fn report(seed: u64, total: u64, places: &[String], mut restarts: Vec<Duration>) {
    restarts.sort_unstable();
    let (cycles, longest) = (restarts.len(), restarts.last().copied().unwrap_or_default());
    eprintln!(
        "crash: {cycles} cycles, {total} acknowledged sessions, none lost; seed {seed}; restart \
         to ready: median {:?}, longest {longest:?}; died by itself {} times: {}",
        restarts[cycles / 2],
        places.len(),
        places.join(" ")
    );
}
