//! Tests that the data directory stays bounded in size, and that a damaged or incomplete one is
//! refused with an error that names the problem.

use std::{
    collections::BTreeSet,
    fs,
    path::{Path, PathBuf},
    sync::atomic::Ordering,
    time::Duration,
};

use ferry_base::command::Applied;
use futures_util::future::join_all;
use prometheus::Registry;
use tokio::time::timeout;

use super::{create, open_with};
use crate::group::{
    Group, GroupSettings, Groups,
    backup::{Moment, RestoreTarget, restore},
};

/// The text in `HEADER` that marks a data directory as completely created.
const WHOLE: &str = "\"layout\": \"whole\"";

fn size_of(path: &Path) -> u64 {
    let Ok(entries) = fs::read_dir(path) else {
        return 0;
    };
    // RocksDB may delete a file before its metadata is read.
    let sizes = entries.flatten().map(|entry| match entry.metadata() {
        Ok(found) if found.is_dir() => size_of(&entry.path()),
        Ok(found) => found.len(),
        Err(_) => 0,
    });
    sizes.sum()
}

#[tokio::test]
#[ignore = "slow"]
async fn the_disk_stays_bounded_under_endless_overwrites_of_the_same_keys() {
    const ROUNDS: usize = 400;
    const WIDTH: usize = 16;
    let home = tempfile::tempdir().unwrap();
    let group = open_with(home.path(), |settings| settings.log_bytes_max = 1 << 20).await;
    let session = "x".repeat(32 << 10);
    let (mut written, mut largest) = (0, 0);
    for _ in 0..ROUNDS {
        let proposals: Vec<_> = (0..WIDTH)
            .map(|n| group.propose(create(&[(&n.to_string(), &session)]), 1))
            .collect();
        for proposal in proposals {
            assert_eq!(proposal.await, Ok(Applied::Done));
        }
        written += WIDTH * session.len();
        largest = largest.max(size_of(home.path()));
    }
    assert_eq!(group.sessions().count().unwrap(), WIDTH as u64);
    group.shutdown().await.unwrap();
    // The disk holds the state of 0.5 MiB, and its flushes of up to 8 MiB each. It also holds about
    // 4 MiB of write-ahead files, the log entries that a purge keeps, and data that awaits
    // compaction. The total is a small fraction of the 200 MiB written.
    let written = written as u64;
    assert!(
        largest * 3 < written,
        "{largest} bytes on disk for {written} written over {WIDTH} keys"
    );
}

#[tokio::test]
async fn a_snapshot_is_made_when_the_log_weighs_enough_however_few_entries_it_has() {
    let home = tempfile::tempdir().unwrap();
    let group = open_with(home.path(), |settings| settings.log_bytes_max = 4 << 20).await;
    let session = "x".repeat(256 << 10);
    // Write twice `log_bytes_max`.
    for _ in 0..32 {
        let applied = group.propose(create(&[("a", &session)]), 1).await;
        assert_eq!(applied, Ok(Applied::Done));
    }
    let mut ends = group.store().snapshot_ends.subscribe();
    let made = ends.wait_for(|[_, last]| *last > 0);
    let is_made = timeout(Duration::from_secs(30), made).await.is_ok();
    assert!(is_made, "no snapshot was made");
    group.shutdown().await.unwrap();
}

#[tokio::test]
async fn what_the_log_held_before_a_start_counts_towards_the_next_snapshot() {
    let home = tempfile::tempdir().unwrap();
    let group = super::open(home.path()).await;
    let session = "x".repeat(8 << 10);
    let writes = (0..100).map(|_| group.propose(create(&[("a", &session)]), 1));
    for written in join_all(writes).await {
        assert_eq!(written, Ok(Applied::Done));
    }
    group.shutdown().await.unwrap();
    let group = super::open(home.path()).await;
    let counted = group.store().bytes_since_snapshot.load(Ordering::Relaxed);
    assert!(counted > 400 << 10, "{counted} bytes of 800 KiB");
    group.shutdown().await.unwrap();
}

#[tokio::test]
async fn a_state_database_with_a_damaged_file_is_refused_by_name() {
    let home = tempfile::tempdir().unwrap();
    let group = super::open(home.path()).await;
    let session = "x".repeat(1 << 10);
    for n in 0..100 {
        let applied = group
            .propose(create(&[(&n.to_string(), &session)]), 1)
            .await;
        assert_eq!(applied, Ok(Applied::Done));
    }
    group.shutdown().await.unwrap();
    let state = home.path().join("group-0/state-1");
    let tables = fs::read_dir(&state)
        .unwrap()
        .map(|entry| entry.unwrap().path());
    let mut tables = tables.filter(|path| path.extension().is_some_and(|kind| kind == "sst"));
    let table = tables.next().expect("a shutdown flushes");
    let mut bytes = fs::read(&table).unwrap();
    // Damage the middle of the records, which RocksDB need not read to open the database.
    let middle = bytes.len() / 2;
    bytes[middle] ^= 0xff;
    fs::write(&table, bytes).unwrap();
    let told = match Group::open(GroupSettings::new(home.path()), &Registry::new()).await {
        Err(error) => error.to_string(),
        Ok(group) => {
            let listed = group.sessions().count();
            let told = listed.expect_err("damage is never skipped").to_string();
            group.shutdown().await.ok();
            told
        }
    };
    assert!(told.contains(&state.display().to_string()), "{told}");
}

/// Creates a data directory with one acknowledged session, and closes it.
async fn written(path: &Path) {
    let group = super::open(path).await;
    let applied = group.propose(create(&[("a", "1")]), 1).await;
    assert_eq!(applied, Ok(Applied::Done));
    group.shutdown().await.unwrap();
}

/// Returns the paths of all files and folders below a directory.
fn names(below: &Path) -> BTreeSet<PathBuf> {
    let mut found = BTreeSet::new();
    for entry in fs::read_dir(below).unwrap() {
        let path = entry.unwrap().path();
        if path.is_dir() {
            found.append(&mut names(&path));
        }
        found.insert(path);
    }
    found
}

async fn refused(path: &Path) -> String {
    let opened = Group::open(GroupSettings::new(path), &Registry::new()).await;
    opened.unwrap_err().to_string()
}

/// Rewrites the header to say that the creation of the directory has not finished.
fn unmark(home: &Path) {
    let header = home.join("HEADER");
    let text = fs::read_to_string(&header).unwrap();
    assert!(text.contains(WHOLE), "{text}");
    fs::write(&header, text.replace(WHOLE, "\"layout\": \"begun\"")).unwrap();
}

#[tokio::test]
async fn a_directory_that_lost_its_log_or_a_state_is_refused_by_name_and_nothing_of_it_is_deleted()
{
    for (lost, told_of) in [
        ("log", "log/CURRENT is missing"),
        ("log/CURRENT", "log/CURRENT is missing"),
        ("group-0", "group-0/CURRENT is missing"),
        ("group-0/CURRENT", "group-0/CURRENT is missing"),
    ] {
        let (home, aside) = (tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap());
        written(home.path()).await;
        let aside = aside.path().join("lost");
        fs::rename(home.path().join(lost), &aside).unwrap();
        let before = names(home.path());
        let told = refused(home.path()).await;
        assert!(told.contains(told_of), "{lost}: {told}");
        assert!(told.contains("restore a backup"), "{lost}: {told}");
        assert_eq!(names(home.path()), before, "{lost}");
        fs::rename(&aside, home.path().join(lost)).unwrap();
        let group = super::open(home.path()).await;
        assert_eq!(super::listed(&group).len(), 1, "{lost}: put back");
        group.shutdown().await.unwrap();
    }
}

/// Copies a directory tree, except for the files with the extension `kind`.
fn copied_without(kind: &str, from: &Path, to: &Path) {
    for path in names(from) {
        let target = to.join(path.strip_prefix(from).unwrap());
        if path.is_dir() {
            fs::create_dir_all(target).unwrap();
        } else if path.extension().is_none_or(|found| found != kind) {
            fs::create_dir_all(target.parent().unwrap()).unwrap();
            fs::copy(path, target).unwrap();
        }
    }
}

#[tokio::test]
async fn a_copy_that_left_out_the_end_of_the_log_is_refused_by_name() {
    let (home, copy) = (tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap());
    written(home.path()).await;
    // This imitates `rsync --exclude '*.log'`.
    copied_without("log", home.path(), copy.path());
    let before = names(copy.path());
    let told = refused(copy.path()).await;
    assert!(told.contains("log/*.log is missing"), "{told}");
    assert_eq!(names(copy.path()), before);
    copied_without("none", home.path(), copy.path());
    let group = super::open(copy.path()).await;
    assert_eq!(super::listed(&group).len(), 1);
    group.shutdown().await.unwrap();
}

#[tokio::test]
async fn a_whole_directory_without_its_mark_is_marked_when_it_opens_and_refused_without_its_log() {
    let home = tempfile::tempdir().unwrap();
    written(home.path()).await;
    unmark(home.path());
    let (log, aside) = (home.path().join("log"), home.path().join("aside"));
    fs::rename(&log, &aside).unwrap();
    assert!(
        refused(home.path())
            .await
            .contains("log/CURRENT is missing")
    );
    fs::rename(&aside, &log).unwrap();
    super::open(home.path()).await.shutdown().await.unwrap();
    let header = fs::read_to_string(home.path().join("HEADER")).unwrap();
    assert!(header.contains(WHOLE), "{header}");
}

#[tokio::test]
async fn a_state_whose_current_file_is_gone_is_never_begun_again_nor_deleted() {
    let home = tempfile::tempdir().unwrap();
    written(home.path()).await;
    // Without the mark, the header's check passes, so the group itself must notice the loss.
    unmark(home.path());
    let group = home.path().join("group-0");
    fs::remove_file(group.join("CURRENT")).unwrap();
    fs::rename(group.join("state-1"), group.join("state-2")).unwrap();
    let before = names(&group);
    let told = refused(home.path()).await;
    assert!(told.contains("although state-2 is there"), "{told}");
    assert_eq!(names(&group), before);
}

#[tokio::test]
async fn a_directory_whose_layout_did_not_end_is_laid_out_to_its_end() {
    // The parts are created in this order. Each case simulates a crash after `made`, by removing
    // the parts from `from` on.
    for (made, from) in [("HEADER", "log"), ("log", "group-0"), ("group-0", "none")] {
        let home = tempfile::tempdir().unwrap();
        super::open(home.path()).await.shutdown().await.unwrap();
        unmark(home.path());
        for lost in ["log", "group-0"]
            .into_iter()
            .skip_while(|lost| *lost != from)
        {
            fs::remove_dir_all(home.path().join(lost)).unwrap();
        }
        written(home.path()).await;
        let header = fs::read_to_string(home.path().join("HEADER")).unwrap();
        assert!(header.contains("whole"), "up to {made}: {header}");
    }
}

#[tokio::test]
async fn a_restored_directory_begins_its_log_once_and_never_again() {
    let home = tempfile::tempdir().unwrap();
    let (from, into) = (home.path().join("from"), home.path().join("into"));
    let group = super::open(&from).await;
    group.propose(create(&[("a", "1")]), 1).await.unwrap();
    let backup = home.path().join("backup");
    let saved = Groups::of_one(group.clone());
    let file = fs::File::create(&backup).unwrap();
    saved.save(Moment::Now, file).await.unwrap();
    group.shutdown().await.unwrap();
    let target = RestoreTarget {
        identity: crate::group::Identity::alone(),
        peer: None,
    };
    restore(&backup, &into, &target).unwrap();
    let current = into.join("group-0/CURRENT");
    let text = fs::read(&current).unwrap();
    fs::remove_file(&current).unwrap();
    assert!(refused(&into).await.contains("group-0/CURRENT is missing"));
    fs::write(&current, text).unwrap();
    super::open(&into).await.shutdown().await.unwrap();
    fs::remove_dir_all(into.join("log")).unwrap();
    assert!(refused(&into).await.contains("log/CURRENT is missing"));
}
