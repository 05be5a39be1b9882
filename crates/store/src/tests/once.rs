//! Tests that a write with a `WriteId` is applied only once. Also tests commands that expand into
//! very large keys: a new one is refused, and one that is already in the log is applied in pieces.

use std::{ops::Range, sync::Arc};

use ferry_base::{
    command::{Applied, Command, HEADER_LEN, Kind, WriteId},
    proto::meta::{SaveOffsetData, SaveOffsetDataRequest, SaveOffsetDataRequestOffset},
};
use futures_util::stream;
use openraft::{
    EntryPayload, Snapshot,
    storage::{RaftSnapshotBuilder as _, RaftStateMachine as _},
};
use prost::Message as _;

use super::{crash_image, create, encoded, listed, log_id, machine, open};
use crate::{
    disk::keys,
    group::{Groups, ProposeError, backup::Moment},
    snapshot::SnapshotFile,
    state::{self, SESSIONS_MAX, StateStore, View},
    state_machine::StateMachine,
    types::Entry,
};

/// Returns a command that creates the MQTT `sessions`. `session` and `calls` make up its `WriteId`.
fn attempt(session: u128, calls: Range<u64>, sessions: &[(&str, &str)]) -> Command {
    let header = Command::header_with(Kind::CreateSession, Some(&WriteId { session, calls }));
    let plain = create(sessions);
    Command::from_encoded([&header, &plain.encoded()[HEADER_LEN..]].concat().into())
}

async fn apply(machine: &mut StateMachine, first: u64, commands: Vec<Command>) {
    let entries = (first..).zip(commands).map(|(index, command)| {
        let (log_id, payload) = (log_id(index), EntryPayload::Normal(command));
        Ok((Entry { log_id, payload }, None))
    });
    machine.apply(stream::iter(entries)).await.unwrap();
}

fn stored(store: &Arc<StateStore>, client_id: &str) -> Option<String> {
    let sessions = View::new(Arc::clone(store)).sessions();
    let found = sessions.get(client_id.as_bytes()).unwrap();
    found.map(|session| String::from_utf8(session.to_vec()).unwrap())
}

#[tokio::test]
async fn no_attempt_takes_back_a_later_write_however_its_batch_was_cut() {
    let whole = || attempt(1, 10..12, &[("a", "old"), ("b", "old")]);
    let pruned = || attempt(1, 10..12, &[("a", "old")]);
    let left = || attempt(1, 10..11, &[("a", "old")]);
    let right = || attempt(1, 11..12, &[("b", "old")]);
    let later = || create(&[("a", "new")]);
    let next = || attempt(1, 12..13, &[("a", "new")]);
    for (commands, b) in [
        (vec![whole(), later(), whole()], Some("old")),
        (vec![whole(), later(), pruned()], Some("old")),
        (vec![pruned(), later(), whole()], None),
        (vec![whole(), later(), left(), right()], Some("old")),
        (vec![left(), later(), whole(), right()], Some("old")),
        (vec![next(), whole()], None),
    ] {
        let home = tempfile::tempdir().unwrap();
        let (store, mut machine) = machine(home.path());
        apply(&mut machine, 1, commands).await;
        assert_eq!(stored(&store, "a").as_deref(), Some("new"));
        assert_eq!(stored(&store, "b").as_deref(), b);
    }
}

#[tokio::test]
async fn a_retry_is_acknowledged_and_skipped_after_a_restart_and_after_a_crash() {
    let (home, image) = (tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap());
    let write = || attempt(7, 1..2, &[("a", "old")]);
    let group = open(home.path()).await;
    for command in [write(), create(&[("a", "new")])] {
        assert_eq!(group.propose(command, 1).await, Ok(Applied::Done));
    }
    crash_image(home.path(), image.path());
    let groups = Groups::of_one(group.clone());
    let saved = groups.save(Moment::Now, std::io::sink()).await.unwrap();
    assert_eq!(saved.records, [1], "a backup holds no write sessions");
    group.shutdown().await.unwrap();
    for path in [home.path(), image.path()] {
        let group = open(path).await;
        assert_eq!(group.propose(write(), 1).await, Ok(Applied::Done));
        assert_eq!(listed(&group), [("a".into(), "new".into())]);
        group.shutdown().await.unwrap();
    }
}

#[tokio::test]
async fn a_full_table_forgets_its_oldest_session_and_keeps_out_its_retries_after_a_snapshot_too() {
    let (from, to) = (tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap());
    let (_, mut sending) = machine(from.path());
    let of = |n: u64| attempt(n.into(), n..n + 1, &[("a", "old")]);
    let last = SESSIONS_MAX as u64 + 1;
    let commands = (1..=last).map(of).chain([create(&[("a", "new")])]);
    apply(&mut sending, 1, commands.collect()).await;
    let mut builder = sending.try_create_snapshot_builder(true).await.unwrap();
    let Snapshot { meta, snapshot } = builder.build_snapshot().await.unwrap();
    let (store, mut machine) = machine(to.path());
    machine.install_snapshot(&meta, snapshot).await.unwrap();

    let view = View::new(Arc::clone(&store));
    let kept = view.each(keys::HORIZON, |_, _| std::ops::ControlFlow::Continue(()));
    assert_eq!(kept.unwrap(), SESSIONS_MAX as u64 + 1, "and the horizon");
    let fresh = attempt(1, last..last + 1, &[("b", "fresh")]);
    apply(&mut machine, last + 2, vec![of(1), of(2), of(last), fresh]).await;
    assert_eq!(stored(&store, "a").as_deref(), Some("new"));
    assert_eq!(stored(&store, "b").as_deref(), Some("fresh"));
}

/// The length of the consumer group's name in bytes. Every offset's key repeats the name.
const NAME: usize = 60_000;

/// Returns a command that saves `offset` in the given number of `partitions`, for a consumer group
/// with a long name.
fn offsets(partitions: u32, offset: u64, expected_offset: Option<u64>) -> Command {
    let record = |partition| SaveOffsetDataRequestOffset {
        partition,
        offset,
        expected_offset,
        ..SaveOffsetDataRequestOffset::default()
    };
    let offsets = vec![SaveOffsetData {
        group: "g".repeat(NAME),
        offsets: (0..partitions).map(record).collect(),
        tenant: String::new(),
    }];
    let request = SaveOffsetDataRequest { offsets };
    encoded(Kind::SaveOffsetData, &request.encode_to_vec())
}

fn saved(store: &Arc<StateStore>) -> Vec<u64> {
    let mut all = Vec::new();
    let view = View::new(Arc::clone(store));
    let shown = view.offsets(b"", &[b'g'; NAME], |_, offset| {
        all.push(offset);
        std::ops::ControlFlow::Continue(())
    });
    shown.unwrap();
    all
}

#[tokio::test]
async fn a_command_that_expands_too_much_never_enters_the_log() {
    let home = tempfile::tempdir().unwrap();
    let group = open(home.path()).await;
    let refused = group.propose(offsets(30_000, 1, None), 1).await;
    assert!(matches!(refused, Err(ProposeError::Refused(why)) if why.contains("100 times")));
    assert_eq!(group.proposals(), 0);
    let applied = group.propose(offsets(100, 1, None), 1).await;
    assert_eq!(applied, Ok(Applied::Done));
}

#[tokio::test]
async fn such_a_command_in_an_old_log_is_applied_whole_also_after_a_crash_between_its_pieces() {
    let home = tempfile::tempdir().unwrap();
    let (store, mut machine) = machine(home.path());
    let commands = vec![offsets(600, 1, None), offsets(600, 2, Some(7))];
    apply(&mut machine, 1, commands).await;
    assert_eq!(saved(&store), [1; 600], "the second one expected another");

    // Recreate the state after a crash that followed the first piece of log entry 4.
    apply(&mut machine, 3, vec![offsets(30, 3, None)]).await;
    let mut begun = rocksdb::WriteBatch::default();
    begun.put(keys::IN_PIECES, 4_u64.to_be_bytes());
    state::write(&store.database.get().unwrap(), begun).unwrap();
    apply(&mut machine, 4, vec![offsets(600, 3, Some(1))]).await;
    assert_eq!(saved(&store), [3; 600]);
}

#[tokio::test]
async fn a_snapshot_of_format_1_installs_and_one_of_a_later_format_is_not_called_damaged() {
    let released = include_bytes!("../../../../tests/stored/format-1/snapshot");
    let (files, home) = (tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap());
    let path = files.path().join("snapshot");
    std::fs::write(&path, released).unwrap();
    let (meta, snapshot) = SnapshotFile::open(&path).unwrap().unwrap();
    let (store, mut machine) = machine(home.path());
    machine.install_snapshot(&meta, snapshot).await.unwrap();
    let view = View::new(store);
    for n in 0..20 {
        let value = view.value(format!("early-{n}").as_bytes()).unwrap();
        assert_eq!(value.unwrap(), n.to_string());
    }

    std::fs::write(&path, [b"FERRYSN2", &released[8..]].concat()).unwrap();
    let told = SnapshotFile::open(&path).unwrap_err().to_string();
    assert!(
        told.contains("written by another version") && !told.contains("corrupt"),
        "{told}"
    );
}
