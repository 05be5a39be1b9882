//! Tests that snapshots take bounded memory, and do not block writes, reads or a shutdown. Also
//! tests how failed and damaged snapshots are handled.

use std::{
    fs,
    io::Read as _,
    path::Path,
    process::Command as Process,
    sync::{Arc, atomic::Ordering},
    time::Duration,
};

use futures_util::stream;
use openraft::{
    EntryPayload, RaftSnapshotBuilder as _,
    alias::SnapshotOf,
    storage::{RaftStateMachine as _, Snapshot},
};

use super::{create, fill, log_id, machine, open_member};
use crate::{
    disk::temporary,
    snapshot::{BLOCK_BYTES, Blocks, FileLabel, SnapshotFile},
    state::{StateStore, View},
    state_machine::StateMachine,
    types::{Entry, Types},
};

/// The timeout for events that must happen. Only a failing test waits this long.
const WITHIN: Duration = Duration::from_secs(60);

async fn apply(machine: &mut StateMachine, index: u64, session: &str) {
    let entry = Entry {
        log_id: log_id(index),
        payload: EntryPayload::Normal(create(&[(&index.to_string(), session)])),
    };
    let applying = machine.apply(stream::iter([Ok((entry, None))]));
    tokio::time::timeout(WITHIN, applying)
        .await
        .expect("nothing is in its way")
        .unwrap();
}

#[tokio::test]
async fn a_snapshot_is_written_and_read_a_block_at_a_time() {
    const RECORD: usize = 50_000;
    let home = tempfile::tempdir().unwrap();
    let (store, mut machine) = machine(home.path());
    let session = "x".repeat(RECORD);
    for index in 1..=60 {
        apply(&mut machine, index, &session).await;
    }
    let mut builder = machine.try_create_snapshot_builder(true).await.unwrap();
    builder.build_snapshot().await.unwrap();

    let path = store.snapshot_path();
    let written = fs::read(&path).unwrap();
    let label = FileLabel {
        what: "snapshot",
        path: &path,
        remedy: "",
    };
    let mut blocks = Blocks::begin(label, &written[..], *b"FERRYSN1").unwrap();
    blocks.position().unwrap();
    let mut sizes = Vec::new();
    let count = blocks.records(|batch| {
        sizes.push(batch.size_in_bytes());
        Ok(())
    });
    assert_eq!(count.unwrap(), 60);
    // A block ends with the record that fills it.
    let bound = BLOCK_BYTES + RECORD + 1_000;
    assert!(sizes.iter().all(|size| *size <= bound), "{sizes:?}");
    assert!(sizes.len() >= 60 * RECORD / bound, "{sizes:?}");
}

#[tokio::test]
async fn writes_go_on_while_a_snapshot_is_being_written() {
    let home = tempfile::tempdir().unwrap();
    let (store, mut machine) = machine(home.path());
    apply(&mut machine, 1, "before").await;
    // Make the snapshot's temporary file a FIFO, so that the snapshot blocks until the test reads
    // it.
    let pipe = home.path().join("snapshot.new");
    let made = Process::new("mkfifo").arg(&pipe).status();
    assert!(made.unwrap().success());
    let building = machine.try_create_snapshot_builder(true);
    let building = tokio::time::timeout(WITHIN, building).await;
    if building.is_ok() {
        apply(&mut machine, 2, "while it is stuck").await;
    }
    let reader = std::thread::spawn(move || {
        let mut written = Vec::new();
        let mut pipe = fs::File::open(pipe).unwrap();
        pipe.read_to_end(&mut written).unwrap();
        written
    });
    let builder = building.expect("whoever builds a snapshot does not wait for its file");
    // The snapshot finally fails, because a FIFO cannot be synced.
    builder.unwrap().build_snapshot().await.unwrap_err();
    let written = reader.join().unwrap();
    assert!(written.starts_with(b"FERRYSN1"));
    assert!(!written.windows(5).any(|bytes| bytes == b"stuck"));
    assert_eq!(store.position().applied, Some(log_id(2)));
}

#[tokio::test]
async fn a_snapshot_that_is_being_written_is_given_up_when_its_group_is_closed() {
    let home = tempfile::tempdir().unwrap();
    let (store, mut machine) = machine(home.path());
    apply(&mut machine, 1, "before").await;
    // The FIFO blocks the snapshot until the test reads it.
    let pipe = home.path().join("snapshot.new");
    let made = Process::new("mkfifo").arg(&pipe).status();
    assert!(made.unwrap().success());
    let builder = machine.try_create_snapshot_builder(true).await;
    store.is_closing.store(true, Ordering::Relaxed);
    let reader = std::thread::spawn(move || fs::read(pipe).unwrap());
    let given_up = builder.unwrap().build_snapshot().await.unwrap_err();
    assert!(given_up.to_string().contains("aborted"), "{given_up}");
    assert_eq!(reader.join().unwrap(), b"");
    // The aborted snapshot has released the database, so closing it succeeds.
    store.database.close().unwrap();
}

#[tokio::test]
async fn a_snapshot_that_has_filled_the_disk_is_not_left_in_the_way_of_the_next_start() {
    let home = tempfile::tempdir().unwrap();
    let (store, mut machine) = machine(home.path());
    apply(&mut machine, 1, "before").await;
    let unfinished = temporary(&store.snapshot_path());
    std::os::unix::fs::symlink("/dev/full", &unfinished).unwrap();
    let mut builder = machine.try_create_snapshot_builder(true).await.unwrap();
    let failed = builder.build_snapshot().await.unwrap_err();
    assert_eq!(failed.kind(), std::io::ErrorKind::StorageFull, "{failed}");
    assert!(!unfinished.exists());
}

/// Returns a snapshot as another node would send it: one session, as of log entry 900.
async fn sent(home: &Path) -> SnapshotOf<Types, SnapshotFile> {
    let (_, mut sending) = machine(home);
    apply(&mut sending, 900, "sent").await;
    let mut builder = sending.try_create_snapshot_builder(true).await.unwrap();
    builder.build_snapshot().await.unwrap()
}

#[tokio::test]
async fn a_snapshot_that_is_being_installed_is_given_up_when_its_group_is_closed() {
    let (from, to) = (tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap());
    let Snapshot { meta, snapshot } = sent(from.path()).await;
    let (store, mut receiving) = machine(to.path());
    apply(&mut receiving, 1, "old").await;
    store.is_closing.store(true, Ordering::Relaxed);
    let given_up = receiving.install_snapshot(&meta, snapshot).await;
    let given_up = given_up.unwrap_err();
    assert!(given_up.to_string().contains("aborted"), "{given_up}");
    assert_eq!(store.position().applied, Some(log_id(1)));
}

#[tokio::test]
async fn a_snapshot_is_installed_while_the_old_state_is_still_read() {
    let (from, to) = (tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap());
    let Snapshot { meta, snapshot } = sent(from.path()).await;
    let (store, mut receiving) = machine(to.path());
    for index in 1..=600 {
        apply(&mut receiving, index, "old").await;
    }
    let (reached, is_reached) = std::sync::mpsc::channel();
    let (go_on, may_go_on) = std::sync::mpsc::channel::<()>();
    let sessions = View::new(Arc::clone(&store)).sessions();
    let listing = std::thread::spawn(move || {
        let mut seen = 0;
        let listed = sessions.for_each(|_, _| {
            seen += 1;
            if seen == 1 {
                reached.send(()).unwrap();
                may_go_on.recv().unwrap();
            }
            std::ops::ControlFlow::Continue(())
        });
        (seen, listed)
    });
    is_reached.recv().unwrap();
    receiving.install_snapshot(&meta, snapshot).await.unwrap();
    assert_eq!(store.position().applied, Some(log_id(900)));
    assert!(to.path().join("state-1").exists(), "it is being read");
    go_on.send(()).unwrap();
    let (seen, listed) = listing.join().unwrap();
    let told = listed.unwrap_err().to_string();
    assert!(seen < 600 && told.contains("try again"), "{seen}: {told}");
    assert!(!to.path().join("state-1").exists(), "nobody reads it");
    apply(&mut receiving, 901, "new").await;
}

#[tokio::test]
async fn a_snapshot_that_is_being_written_gives_way_to_one_that_is_installed() {
    let (from, to) = (tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap());
    let Snapshot { meta, snapshot } = sent(from.path()).await;
    let (store, mut machine) = machine(to.path());
    apply(&mut machine, 1, "old").await;
    // The FIFO blocks the snapshot until the test reads it.
    let pipe = temporary(&store.snapshot_path());
    let made = Process::new("mkfifo").arg(&pipe).status();
    assert!(made.unwrap().success());
    let mut builder = machine.try_create_snapshot_builder(true).await.unwrap();
    let installed = machine.install_snapshot(&meta, snapshot).await;
    let reader = std::thread::spawn(move || fs::read(pipe).unwrap());
    installed.unwrap();
    // The superseded build must still succeed, since openraft treats an error as fatal for the
    // group.
    let built = builder.build_snapshot().await.unwrap();
    assert_eq!(reader.join().unwrap(), b"", "it was given up");
    assert_eq!(built.meta, meta);
    let current = machine.get_current_snapshot().await.unwrap().unwrap();
    assert_eq!(current.meta, meta);
    assert!(!to.path().join("state-1").exists(), "nobody reads it");
}

/// Returns the number of SST files of the database in `folder`.
fn tables(folder: &Path) -> usize {
    let files = fs::read_dir(folder)
        .unwrap()
        .map(|file| file.unwrap().path());
    files
        .filter(|path| path.extension().is_some_and(|end| end == "sst"))
        .count()
}

#[tokio::test(flavor = "multi_thread")]
async fn a_group_is_closed_in_the_midst_of_a_snapshot() {
    let home = tempfile::tempdir().unwrap();
    // `log_bytes_max` exceeds the log that founding the group writes, so no snapshot starts before
    // the FIFO exists.
    let group = open_member(home.path(), 64 << 10).await;
    let state = group.store();
    let pipe = temporary(&state.snapshot_path());
    // The FIFO blocks the snapshot until the test reads it.
    let made = Process::new("mkfifo").arg(&pipe).status();
    assert!(made.unwrap().success());
    let folder = state.database.get().unwrap().path().to_owned();
    fill(&group, 15_000).await;
    let begins = async {
        // A new database has no SST file, so the first one shows that the snapshot has started.
        while tables(&folder) == 0 {
            tokio::time::sleep(Duration::from_millis(1)).await;
        }
    };
    let begun = tokio::time::timeout(WITHIN, begins).await;
    begun.expect("the snapshot flushes the state");
    // Read the FIFO only once the group is closing. Then keep reading it, so that a snapshot that
    // was not aborted does not hang the test.
    let (read, was_read) = std::sync::mpsc::channel();
    std::thread::spawn(move || {
        for _ in 0..WITHIN.as_millis() {
            if state.is_closing.load(Ordering::Relaxed) {
                break;
            }
            std::thread::sleep(Duration::from_millis(1));
        }
        drop(state);
        while let Ok(bytes) = fs::read(&pipe) {
            read.send(bytes).ok();
        }
    });
    group.shutdown().await.unwrap();
    let first = was_read.recv_timeout(WITHIN).unwrap();
    assert_eq!(first.len(), 0, "it was given up");
}

#[test]
fn a_file_that_names_no_state_is_refused_by_name_and_nothing_is_removed() {
    let home = tempfile::tempdir().unwrap();
    drop(StateStore::open(home.path()).unwrap());
    for damaged in ["", "state-", "../state-1", "state-x"] {
        fs::write(home.path().join("CURRENT"), damaged).unwrap();
        let told = StateStore::open(home.path()).err().unwrap().to_string();
        assert!(told.contains("CURRENT"), "{told}");
        assert!(home.path().join("state-1").exists());
    }
}

#[tokio::test]
#[ignore = "slow"]
async fn a_snapshot_whose_head_is_damaged_is_made_anew_when_its_group_opens() {
    let home = tempfile::tempdir().unwrap();
    let group = open_member(home.path(), 1).await;
    for n in 0..200 {
        let create = create(&[(&n.to_string(), "session")]);
        group.propose(create, 1).await.unwrap();
    }
    group.wait_until_purged().await;
    let path = group.store().snapshot_path();
    group.shutdown().await.unwrap();
    let whole = fs::read(&path).unwrap();
    // Damage the magic bytes, the header's length and the header, and then truncate the file within
    // the header.
    for damaged in [0, 10, 20].map(Some).into_iter().chain([None]) {
        let mut bent = whole.clone();
        match damaged {
            Some(at) => bent[at] ^= 0x10,
            None => bent.truncate(20),
        }
        fs::write(&path, bent).unwrap();
        let group = super::open(home.path()).await;
        SnapshotFile::open_received(&path).expect("it is whole again");
        assert_eq!(group.sessions().count().unwrap(), 200);
        group.shutdown().await.unwrap();
    }
}

#[tokio::test]
#[ignore = "slow"]
async fn a_standalone_node_purges_its_log_without_a_snapshot_file_and_removes_an_old_one() {
    let home = tempfile::tempdir().unwrap();
    let group = open_member(home.path(), 1).await;
    fill(&group, 200).await;
    group.wait_until_purged().await;
    let path = group.store().snapshot_path();
    group.shutdown().await.unwrap();
    assert!(path.exists());

    // A standalone node makes a snapshot after 16 MiB of log, although `log_bytes_max` defaults to
    // 1 GiB.
    let group = super::open(home.path()).await;
    let mut ends = group.store().snapshot_ends.subscribe();
    let session = "x".repeat(1 << 20);
    for n in 0..40 {
        let create = create(&[(&format!("large-{n}"), &session)]);
        group.propose(create, 1).await.unwrap();
    }
    let made = tokio::time::timeout(WITHIN, ends.wait_for(|[_, last]| *last > 200));
    assert!(made.await.is_ok(), "no snapshot was made");
    group.shutdown().await.unwrap();
    assert!(!path.exists());

    let group = super::open(home.path()).await;
    assert_eq!(group.sessions().count().unwrap(), 240);
    assert!(!path.exists(), "a start copies nothing either");
    group.shutdown().await.unwrap();
}
