//! Tests that a crash at any crash point loses no acknowledged write.
//!
//! The test binary runs itself as a child process. Each write of the child sets three sessions to
//! the same value. The child prints the acknowledged writes to stderr, and aborts at the crash
//! point in `FERRY_FAIL`. The parent then opens the data directory: every acknowledged write must
//! be there, and no write may be partly applied.

use std::{
    collections::BTreeMap,
    env,
    io::{self, Write as _},
    os::unix::process::ExitStatusExt as _,
    path::Path,
    process::{Command as Process, Output, Stdio},
};

use ferry_base::command::Applied;
use futures_util::stream;
use openraft::{
    EntryPayload, RaftSnapshotBuilder as _,
    storage::{RaftStateMachine as _, Snapshot},
};
use prometheus::Registry;

use super::{create, log_id, machine, open_member, open_with};
use crate::{
    disk::crash_point,
    group::{Group, GroupSettings},
    state::View,
    state_machine::StateMachine,
    types::Entry,
};

const DIRECTORY: &str = "FERRY_TEST_CHILD_DIRECTORY";
/// The number of keys that the child keeps overwriting. Each key has three sessions.
const KEYS: u64 = 40;
/// The number of concurrent writes.
const WIDTH: u64 = 16;
/// The number of writes after which a child exits if it has not crashed.
const WRITES: u64 = 20_000;
/// SIGABRT, the signal that ends the process at a crash point.
const ABORTED: i32 = 6;

/// Opens a group that can reach the crash point `place`. It has small log buffers, and a snapshot
/// is due about every 30 log entries.
async fn open(home: &Path, place: &str) -> Group {
    match writes_a_file(place) {
        true => open_member(home, 4 << 10).await,
        false => open_with(home, |settings| settings.log_bytes_max = 4 << 10).await,
    }
}

/// Returns whether the crash point `place` is in the writing of a snapshot file, which only a
/// member of a cluster does.
fn writes_a_file(place: &str) -> bool {
    let places = [crash_point::SNAPSHOT_HALF, crash_point::SNAPSHOT_WHOLE];
    places.iter().any(|known| place.starts_with(known))
}

fn value(group: &Group, id: &str) -> Option<u64> {
    let session = group.sessions().get(id.as_bytes()).unwrap()?;
    Some(std::str::from_utf8(&session).unwrap().parse().unwrap())
}

/// Returns the value of the three sessions of `key`. Panics if they differ.
fn whole(group: &Group, key: u64) -> Option<u64> {
    let three = ["a", "b", "c"].map(|part| value(group, &format!("{key}-{part}")));
    assert!(
        three.iter().all(|value| *value == three[0]),
        "half of a write of key {key} is there: {three:?}"
    );
    three[0]
}

/// Writes until the process aborts at its crash point. This is a child process, not a test.
#[tokio::test]
#[ignore = "run by the tests of this file"]
async fn write_until_the_place_has_come() {
    let Some(directory) = env::var_os(DIRECTORY) else {
        return;
    };
    let group = open(
        Path::new(&directory),
        &env::var(crash_point::VARIABLE).unwrap(),
    )
    .await;
    // Start above the numbers that the previous child wrote.
    let begin = (0..KEYS).filter_map(|key| whole(&group, key)).max();
    let begin = begin.map_or(0, |highest| highest + WIDTH);
    for round in 0..WRITES / WIDTH {
        let numbers = (0..WIDTH).map(|n| begin + round * WIDTH + n);
        let proposals: Vec<_> = numbers
            .map(|number| {
                let key = number % KEYS;
                let ids = ["a", "b", "c"].map(|part| format!("{key}-{part}"));
                let text = number.to_string();
                let sessions = ids.each_ref().map(|id| (id.as_str(), text.as_str()));
                (number, group.propose(create(&sessions), 3))
            })
            .collect();
        for (number, proposal) in proposals {
            assert_eq!(proposal.await, Ok(Applied::Done));
            writeln!(io::stderr(), "acknowledged {number}").unwrap();
        }
    }
}

fn child(test: &str, home: &Path, armed: &str) -> Output {
    Process::new(env::current_exe().unwrap())
        .args(["--ignored", "--exact", "--nocapture"])
        .arg(format!("tests::crash::{test}"))
        .env(DIRECTORY, home)
        .env(crash_point::VARIABLE, armed)
        .stdout(Stdio::null())
        .output()
        .unwrap()
}

/// Records the highest acknowledged number of each key in `into`. Ignores an incomplete last line
/// of the child's output.
fn acknowledged(output: &Output, into: &mut BTreeMap<u64, u64>) {
    let told = String::from_utf8_lossy(&output.stderr).into_owned();
    let whole_lines = told.rsplit_once('\n').map_or("", |(lines, _)| lines);
    let numbers = whole_lines
        .lines()
        .filter_map(|line| line.strip_prefix("acknowledged ")?.parse::<u64>().ok());
    for number in numbers {
        let highest = into.entry(number % KEYS).or_default();
        *highest = number.max(*highest);
    }
}

/// Returns the numbers of the lost writes. An acknowledged write is lost if its key has neither
/// that value nor a later one.
fn lost(group: &Group, acknowledged: &BTreeMap<u64, u64>) -> Vec<u64> {
    let mut lost = Vec::new();
    for key in 0..KEYS {
        let found = whole(group, key);
        if let Some(&number) = acknowledged.get(&key)
            && found.is_none_or(|found| found < number)
        {
            lost.push(number);
        }
    }
    lost
}

#[tokio::test]
#[ignore = "slow"]
async fn wherever_the_process_dies_no_acknowledged_write_is_lost_and_none_is_half_there() {
    let home = tempfile::tempdir().unwrap();
    let seed = fastrand::u64(..);
    let mut random = fastrand::Rng::with_seed(seed);
    let mut written = BTreeMap::new();
    for place in crash_point::PLACES
        .iter()
        .filter(|p| !p.starts_with("install"))
    {
        // Vote crash points need a new directory, since a standalone node saves a vote only at its
        // first start.
        let new = tempfile::tempdir().unwrap();
        let mut own = BTreeMap::new();
        let (home, written) = match place.starts_with("vote") {
            true => (&new, &mut own),
            false => (&home, &mut written),
        };
        let passes = match place.split('.').next() {
            Some("log" | "apply") => random.u64(1..120),
            Some("vote") => 1,
            _ => random.u64(1..4),
        };
        let armed = format!("{place}@{passes}");
        let output = child("write_until_the_place_has_come", home.path(), &armed);
        let told = String::from_utf8_lossy(&output.stderr);
        assert_eq!(
            output.status.signal(),
            Some(ABORTED),
            "{armed}, seed {seed}: {told}"
        );
        acknowledged(&output, written);
        let group = open(home.path(), place).await;
        assert_eq!(
            lost(&group, written),
            Vec::<u64>::new(),
            "{armed}, seed {seed}"
        );
        group.shutdown().await.unwrap();
    }
    assert!(!written.is_empty(), "nothing was ever acknowledged");
}

#[tokio::test]
#[ignore = "slow"]
async fn the_harness_finds_a_log_that_acknowledges_what_it_does_not_write() {
    let home = tempfile::tempdir().unwrap();
    let armed = format!("{}@{}", crash_point::ACKNOWLEDGE, 20);
    let mut child = Process::new(env::current_exe().unwrap())
        .args(["--ignored", "--exact", "--nocapture"])
        .arg("tests::crash::lie_until_killed")
        .env(DIRECTORY, home.path())
        .env(crash_point::VARIABLE, &armed)
        .stdout(Stdio::null())
        .stderr(Stdio::piped())
        .spawn()
        .unwrap();
    let mut lines = io::BufRead::lines(io::BufReader::new(child.stderr.take().unwrap()));
    let (mut told, mut count) = (Vec::new(), 0);
    while count < 400 {
        let line = lines.next().expect("it writes until it is killed").unwrap();
        count += u32::from(line.starts_with("acknowledged "));
        writeln!(told, "{line}").unwrap();
    }
    child.kill().unwrap();
    child.wait().unwrap();
    let output = Output {
        status: Default::default(),
        stdout: Vec::new(),
        stderr: told,
    };
    let mut written = BTreeMap::new();
    acknowledged(&output, &mut written);
    let group = Group::open(GroupSettings::new(home.path()), &Registry::new())
        .await
        .unwrap();
    assert_ne!(
        lost(&group, &written),
        Vec::<u64>::new(),
        "the lie was not found out"
    );
}

/// Writes until it is killed, to a log that acknowledges writes without storing them. This is a
/// child process, not a test.
#[tokio::test]
#[ignore = "run by the_harness_finds_a_log_that_acknowledges_what_it_does_not_write"]
async fn lie_until_killed() {
    let Some(directory) = env::var_os(DIRECTORY) else {
        return;
    };
    // With the default settings, no snapshot flushes the state in time, so a write that the log
    // skips is lost.
    let settings = GroupSettings::new(Path::new(&directory));
    let group = Group::open(settings, &Registry::new()).await.unwrap();
    for number in 0.. {
        let key = number % KEYS;
        let ids = ["a", "b", "c"].map(|part| format!("{key}-{part}"));
        let text = number.to_string();
        let sessions = ids.each_ref().map(|id| (id.as_str(), text.as_str()));
        group.propose(create(&sessions), 3).await.unwrap();
        writeln!(io::stderr(), "acknowledged {number}").unwrap();
    }
}

/// The number of sessions in the installed snapshot, which is enough to fill several blocks.
const SENT: u64 = 100;

async fn apply(machine: &mut StateMachine, index: u64, id: &str, session: &str) {
    let entry = Entry {
        log_id: log_id(index),
        payload: EntryPayload::Normal(create(&[(id, session)])),
    };
    let entries = stream::iter([Ok((entry, None))]);
    machine.apply(entries).await.unwrap();
}

/// Installs a snapshot until the process aborts at its crash point. This is a child process, not a
/// test.
#[tokio::test]
#[ignore = "run by wherever_an_install_dies_the_state_is_the_old_or_the_new_one"]
async fn install_until_the_place_has_come() {
    let Some(directory) = env::var_os(DIRECTORY) else {
        return;
    };
    let home = Path::new(&directory);
    let (_sender, mut sending) = machine(&home.join("from"));
    let large = "x".repeat(10_000);
    for index in 1..=SENT {
        apply(&mut sending, index, &format!("sent-{index}"), &large).await;
    }
    let mut builder = sending.try_create_snapshot_builder(true).await.unwrap();
    let Snapshot { meta, snapshot } = builder.build_snapshot().await.unwrap();
    let (receiver, mut receiving) = machine(&home.join("to"));
    apply(&mut receiving, 1, "kept", "old").await;
    receiver.flush().unwrap();
    let mut builder = receiving.try_create_snapshot_builder(true).await.unwrap();
    builder.build_snapshot().await.unwrap();
    receiving.install_snapshot(&meta, snapshot).await.unwrap();
}

#[tokio::test]
async fn wherever_an_install_dies_the_state_is_the_old_or_the_new_one() {
    for place in [
        crash_point::INSTALL_HALF,
        crash_point::INSTALL_LOADED,
        crash_point::INSTALL_MOVED,
    ] {
        let home = tempfile::tempdir().unwrap();
        let armed = format!("{place}@1");
        let output = child("install_until_the_place_has_come", home.path(), &armed);
        let told = String::from_utf8_lossy(&output.stderr);
        assert_eq!(output.status.signal(), Some(ABORTED), "{armed}: {told}");
        let (left, mut receiving) = machine(&home.path().join("to"));
        let snapshot = receiving.get_current_snapshot().await.unwrap();
        assert!(
            snapshot.is_none_or(|found| found.meta.last_log_id == left.position().applied),
            "{armed}: the snapshot is of another state"
        );
        let (applied, sessions) = (left.position().applied, View::new(left).sessions());
        let (index, count) = (applied.unwrap().index, sessions.count().unwrap());
        let has_old = sessions.get(b"kept").unwrap().is_some();
        if place == crash_point::INSTALL_MOVED {
            assert_eq!((index, count, has_old), (SENT, SENT, false), "{armed}");
        } else {
            assert_eq!((index, count, has_old), (1, 1, true), "{armed}");
        }
        let states = std::fs::read_dir(home.path().join("to")).unwrap();
        let states = states.filter(|entry| {
            let name = entry.as_ref().unwrap().file_name();
            name.to_string_lossy().starts_with("state-")
        });
        assert_eq!(states.count(), 1, "{armed}: the other one is removed");
    }
}
