//! Tests the detection of damage by flipping bits, zeroing sectors and truncating a write-ahead
//! file that RocksDB wrote.

use std::sync::Arc;

use openraft::{
    EntryPayload,
    storage::{RaftLogReader as _, RaftLogStorage as _, RaftLogStorageExt as _},
};

use super::{
    super::{log_disk::BUFFER_BYTES, log_store::LogDatabase},
    *,
};
use crate::{
    tests::{create, log_id, log_metrics, metrics},
    types::Entry,
};

/// A closed log database, with the path and contents of its write-ahead file. `ends` has the offset
/// in that file at which each append ends.
struct Written {
    home: tempfile::TempDir,
    path: PathBuf,
    bytes: Vec<u8>,
    ends: Vec<usize>,
}

/// Writes a log with one log entry for each of the session `sizes`, and marks all but the last as
/// committed.
async fn written(sizes: &[usize]) -> Written {
    let home = tempfile::tempdir().unwrap();
    let log = LogDatabase::open(home.path(), BUFFER_BYTES, log_metrics()).unwrap();
    let mut store = log.group(0, Arc::new(metrics())).unwrap();
    let path = files(home.path()).unwrap().pop().unwrap();
    let mut ends = Vec::new();
    for (index, size) in (0..).zip(sizes) {
        if index > 0 {
            store.save_committed(Some(log_id(index - 1))).await.unwrap();
        }
        let entry = Entry {
            log_id: log_id(index),
            payload: EntryPayload::Normal(create(&[("client", &"x".repeat(*size))])),
        };
        store.blocking_append([entry]).await.unwrap();
        ends.push(fs::metadata(&path).unwrap().len() as usize);
    }
    log.close().unwrap();
    let bytes = fs::read(&path).unwrap();
    assert_eq!(condition(&bytes, None), Condition::Whole);
    Written {
        home,
        path,
        bytes,
        ends,
    }
}

impl Written {
    /// Replaces the write-ahead file with `bytes`, opens the log, and returns the number of its
    /// entries.
    async fn reopened(&self, bytes: &[u8]) -> io::Result<usize> {
        fs::write(&self.path, bytes)?;
        let log = LogDatabase::open(self.home.path(), BUFFER_BYTES, log_metrics())?;
        let mut store = log.group(0, Arc::new(metrics()))?;
        Ok(store.try_get_log_entries(..).await?.len())
    }
}

#[tokio::test]
#[ignore = "slow"]
async fn every_flipped_bit_is_damage() {
    let Written { mut bytes, .. } = written(&[30, 5, 600, 40, 1, 300]).await;
    let last = intact(&bytes[..bytes.len() - 1]).end;
    for bit in 0..bytes.len() * 8 {
        bytes[bit / 8] ^= 1 << (bit % 8);
        let found = condition(&bytes, None);
        // The last record may by chance have only zeros up to the end of a sector, which looks like
        // a torn write.
        let is_doubtful = bit / 8 >= last && lacks_sector(&bytes, last);
        assert!(
            matches!(found, Condition::Damaged(_)) || is_doubtful,
            "bit {bit}: {found:?}"
        );
        bytes[bit / 8] ^= 1 << (bit % 8);
    }
}

#[tokio::test]
#[ignore = "slow"]
async fn a_lost_sector_is_damage_if_a_later_write_is_there_and_torn_in_the_last_write() {
    let Written { bytes, ends, .. } = written(&[3_000, 700, 40_000, 900, 40_000]).await;
    let synced = ends[3];
    for start in (0..bytes.len()).step_by(SECTOR) {
        let (mut lost, end) = (bytes.clone(), bytes.len().min(start + SECTOR));
        if end <= synced {
            lost[start..end].fill(0);
            let found = condition(&lost, None);
            assert!(matches!(found, Condition::Damaged(_)), "{start}: {found:?}");
        } else {
            // A power failure does not lose the synced part of the sector.
            lost[start.max(synced)..end].fill(0);
            let found = condition(&lost, None);
            assert!(
                matches!(found, Condition::Torn(at) if at >= synced),
                "{start}: {found:?}"
            );
        }
    }
}

#[tokio::test]
#[ignore = "slow"]
async fn a_file_that_ends_anywhere_keeps_the_writes_before() {
    let Written { bytes, ends, .. } = written(&[100, 33_000]).await;
    let near_bounds = |len: &usize| (len + 64) % BLOCK < 512 || len.is_multiple_of(97);
    for len in (ends[0] + 1..bytes.len()).filter(near_bounds) {
        match condition(&bytes[..len], None) {
            Condition::Torn(at) => assert!(at >= ends[0], "{len}"),
            found => assert_eq!(found, Condition::Whole, "{len}"),
        }
    }
}

#[tokio::test]
async fn a_synced_write_that_is_lost_from_an_older_file_is_damage() {
    let Written { bytes, ends, .. } = written(&[100, 2_000]).await;
    let next = intact(&bytes).sequence;
    let cut = &bytes[..ends[1] - 10];
    assert!(matches!(condition(cut, None), Condition::Torn(_)));
    assert!(matches!(condition(cut, Some(next)), Condition::Damaged(_)));
}

#[tokio::test]
async fn damage_is_refused_with_the_file_and_the_remedy_and_a_torn_write_is_dropped() {
    let log = written(&[100, 100, 100, 40_000]).await;
    for (at, flip) in [(5, 0x40), (6, 4)] {
        let mut bent = log.bytes.clone();
        bent[log.ends[0] + at] ^= flip;
        let told = log.reopened(&bent).await.unwrap_err().to_string();
        assert!(told.contains(&log.path.display().to_string()), "{told}");
        assert!(told.contains("restore a backup"), "{told}");
        assert_eq!(fs::read(&log.path).unwrap(), bent);
    }
    let mut torn = log.bytes.clone();
    torn[log.ends[2]..4096].fill(0);
    assert_eq!(log.reopened(&torn).await.unwrap(), 3);
}
