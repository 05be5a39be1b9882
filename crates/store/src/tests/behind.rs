//! Tests nodes that lag behind their cluster: how they catch up, when they are ready, and how much
//! log the leader keeps for them.

use std::{collections::BTreeMap, fs, ops::Range, path::Path, time::Duration};

use ferry_base::{
    proto::raft::{Learner, change_request::Change},
    store_settings::Timing,
};
use openraft::{
    BasicNode, EntryPayload, Membership, alias::PayloadOf,
    async_runtime::watch::WatchReceiver as _, raft::AppendEntriesRequest,
};
use tokio::{
    net::TcpListener,
    time::{sleep, timeout},
};
use tracing::Level;

use super::{HASTY, crash_image, create, log_id};
use crate::{
    cluster::Member,
    disk::keys,
    group::{GroupSettings, ProposeError},
    leadership::Leader,
    network::PeerIdentity,
    snapshot::SnapshotFile,
    tests::{
        cluster::{NOWHERE, WITHIN, add, node, service, soon, started},
        sent::Log,
    },
    types::{Entry, Types, Vote},
};

/// The number of sessions after which a founder's first group has purged its log exactly once.
const PURGED: usize = 160;

/// Starts a single-node cluster, writes `PURGED` sessions to its first group, and waits until that
/// group has purged its log.
async fn purged(home: &Path) -> Member {
    let mut settings = GroupSettings::new(home);
    settings.log_bytes_max = 1 << 20;
    let founder = started(settings, 1, BTreeMap::from([(1, NOWHERE.to_owned())])).await;
    soon(|| founder.groups().is_ready()).await;
    write(&founder, 0..PURGED).await;
    founder.groups().at(0).wait_until_purged().await;
    founder
}

async fn write(founder: &Member, sessions: Range<usize>) {
    let large = "x".repeat(8 << 10);
    for session in sessions {
        let create = create(&[(&session.to_string(), &large)]);
        founder.groups().at(0).propose(create, 1).await.unwrap();
    }
}

#[tokio::test]
async fn a_node_is_ready_though_its_log_never_is_without_an_entry_that_is_not_committed_yet() {
    let home = tempfile::tempdir().unwrap();
    let follower = node(home.path(), 2, BTreeMap::new()).await;
    let group = follower.groups().at(0);
    let route = group.leader_route().unwrap();
    let entry = |index| Entry {
        log_id: log_id(index),
        payload: EntryPayload::Blank,
    };
    let led = async {
        let mut next = 0;
        while !route.has_recovered() {
            // As under load, each append commits only the previous log entry.
            let before = (next > 0).then(|| log_id(next - 1));
            let append = AppendEntriesRequest {
                vote: Vote::new_committed(1, 1),
                prev_log_id: before,
                entries: vec![entry(next)],
                leader_commit: before,
            };
            group.raft().append_entries(append).await.unwrap().unwrap();
            next += 1;
        }
    };
    timeout(WITHIN, led).await.expect("it is ready");
    follower.shutdown().await.unwrap();
}

/// Returns the first append of the first leader, which holds one log entry with `payload`.
fn first(payload: PayloadOf<Types>) -> AppendEntriesRequest<Types> {
    AppendEntriesRequest {
        vote: Vote::new_committed(1, 1),
        prev_log_id: None,
        entries: vec![Entry {
            log_id: log_id(0),
            payload,
        }],
        leader_commit: None,
    }
}

#[tokio::test]
async fn a_founder_that_lost_its_groups_does_not_found_them_again() {
    let (log, _kept) = Log::kept(Level::ERROR);
    let (one, two) = (tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap());
    // The founder has lost everything except the cluster's id.
    let identity = PeerIdentity::open(one.path(), "ferry", 1).unwrap();
    let id = identity.generate_id().unwrap().unwrap();
    let other = node(two.path(), 2, BTreeMap::new()).await;
    service(&other).peers.identity().adopt(&id).unwrap();
    let raft = other.groups().at(0).raft();
    let append = first(EntryPayload::Blank);
    raft.append_entries(append).await.unwrap().unwrap();
    let members = [(1, NOWHERE.to_owned()), (2, other.peer_addr().to_string())];
    let blank = node(one.path(), 1, BTreeMap::from(members)).await;
    soon(|| log.text().contains("which has lost its data")).await;
    assert!(blank.groups().at(0).members().is_empty());
    blank.shutdown().await.unwrap();
    other.shutdown().await.unwrap();
}

#[tokio::test]
async fn a_voter_that_hears_nobody_stays_in_its_term() {
    let home = tempfile::tempdir().unwrap();
    let mut settings = GroupSettings::new(home.path());
    settings.timing = Timing {
        heartbeat: Duration::from_millis(10),
        election_min: Duration::from_millis(30),
        election_max: Duration::from_millis(60),
    };
    let cut_off = started(settings, 2, BTreeMap::new()).await;
    let group = cut_off.groups().at(0);
    let nodes = [1, 2].map(|node| (node, BasicNode::new(NOWHERE)));
    let members = Membership::new(vec![[1, 2].into()], BTreeMap::from(nodes)).unwrap();
    let append = first(EntryPayload::Membership(members));
    group.raft().append_entries(append).await.unwrap().unwrap();
    // Wait for several election timeouts. If the node raised its term, it would depose the other
    // nodes' leader when it reconnects.
    sleep(Duration::from_millis(500)).await;
    assert_eq!(group.status(0).term, 1);
    cut_off.shutdown().await.unwrap();
}

#[tokio::test]
async fn a_write_is_in_doubt_if_the_leader_is_lost_after_it_was_sent_there() {
    let leader = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = leader.local_addr().unwrap().to_string();
    tokio::spawn(async move {
        while let Ok((called, _)) = leader.accept().await {
            // Close the connection as soon as a call arrives.
            if let Ok(mut connection) = h2::server::handshake(called).await {
                connection.accept().await;
            }
        }
    });
    let home = tempfile::tempdir().unwrap();
    let mut settings = GroupSettings::new(home.path());
    // The timeouts are long enough that no election starts during the test.
    settings.timing = Timing {
        heartbeat: Duration::from_millis(100),
        election_min: Duration::from_secs(30),
        election_max: Duration::from_secs(40),
    };
    let follower = started(settings, 2, BTreeMap::new()).await;
    let group = follower.groups().at(0);
    let nodes = [(1, &*address), (2, NOWHERE)].map(|(node, at)| (node, BasicNode::new(at)));
    let members = Membership::new(vec![[1, 2].into()], BTreeMap::from(nodes)).unwrap();
    let append = AppendEntriesRequest {
        leader_commit: Some(log_id(0)),
        ..first(EntryPayload::Membership(members))
    };
    group.raft().append_entries(append).await.unwrap().unwrap();
    let route = group.leader_route().unwrap();
    soon(|| route.has_recovered()).await;
    // Send the first heartbeat of a new term, in which nothing is committed yet.
    let elected = AppendEntriesRequest {
        vote: Vote::new_committed(2, 1),
        prev_log_id: Some(log_id(0)),
        entries: Vec::new(),
        leader_commit: None,
    };
    group.raft().append_entries(elected).await.unwrap().unwrap();
    let metrics = group.raft().metrics();
    soon(|| metrics.borrow_watched().cluster_committed.is_none()).await;
    assert!(matches!(route.leader(), Leader::Remote(..)));
    // The write may be in the leader's log, so a retry could overwrite a later write.
    let answer = group.propose(create(&[("a", "1")]), 1).await;
    let is_unknown = matches!(answer, Err(ProposeError::Unknown(_)));
    assert!(is_unknown, "{answer:?}");
    follower.shutdown().await.unwrap();
}

#[tokio::test]
async fn a_follower_that_gets_none_of_what_is_committed_is_not_ready_until_it_does() {
    let home = tempfile::tempdir().unwrap();
    let mut settings = GroupSettings::new(home.path());
    settings.timing = HASTY;
    let follower = started(settings, 2, BTreeMap::new()).await;
    let group = follower.groups().at(0);
    let nodes = [1, 2].map(|node| (node, BasicNode::new(NOWHERE)));
    // The node is a learner, so it never starts an election.
    let members = Membership::new(vec![[1].into()], BTreeMap::from(nodes)).unwrap();
    let blank = |index| Entry {
        log_id: log_id(index),
        payload: EntryPayload::Blank,
    };
    // Each step has the number of log entries to send, the commit index, and the expected reason
    // why the node is not ready. The reason is empty if the node is ready.
    for (sent, committed, told) in [(1, 0, ""), (1, 9, "has applied nothing"), (10, 9, "")] {
        let led = async {
            loop {
                let why = group.obstacle().unwrap_or_default();
                if why.contains(told) && why.is_empty() == told.is_empty() {
                    return;
                }
                let mut append = first(EntryPayload::Membership(members.clone()));
                append.entries.extend((1..sent).map(blank));
                append.leader_commit = Some(log_id(committed));
                group.raft().append_entries(append).await.unwrap().unwrap();
                sleep(Duration::from_millis(10)).await;
            }
        };
        let led = timeout(WITHIN, led).await;
        assert!(led.is_ok(), "{told:?}: {:?}", group.obstacle());
    }
    follower.shutdown().await.unwrap();
}

/// Starts a mock of a node whose disk hangs, and returns its address. The mock keeps its
/// connections open and accepts every call, but never answers.
async fn mute() -> String {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap().to_string();
    tokio::spawn(async move {
        while let Ok((called, _)) = listener.accept().await {
            tokio::spawn(async move {
                let mut connection = h2::server::handshake(called).await?;
                let mut calls = Vec::new();
                while let Some(call) = connection.accept().await {
                    calls.push(call?);
                }
                Ok::<_, h2::Error>(())
            });
        }
    });
    address
}

#[tokio::test]
#[ignore = "slow"]
async fn a_peer_that_never_answers_does_not_have_the_leader_keep_all_of_its_log() {
    let home = tempfile::tempdir().unwrap();
    let founder = purged(home.path()).await;
    let group = founder.groups().at(0);
    let address = mute().await;
    let learner = Learner { node: 2, address };
    group.change_here(Change::Add(learner)).await.unwrap();
    let metrics = group.raft().metrics();
    let added = metrics.borrow_watched().last_log_index;
    let let_go = || metrics.borrow_watched().purged.map(|id| id.index) > added;
    let written = async {
        while !let_go() {
            write(&founder, 0..PURGED).await;
        }
    };
    timeout(WITHIN, written)
        .await
        .expect("the log is let go of");
    founder.shutdown().await.unwrap();
}

/// Adds a new node to the cluster, waits until its first group has the given number of `sessions`,
/// and shuts it down.
async fn catches_up(founder: &Member, sessions: usize) {
    let home = tempfile::tempdir().unwrap();
    let newcomer = node(home.path(), 2, BTreeMap::new()).await;
    add(founder, &newcomer).await;
    let here = newcomer.groups().at(0).sessions();
    soon(|| here.count().is_ok_and(|count| count == sessions as u64)).await;
    newcomer.shutdown().await.unwrap();
}

#[tokio::test]
#[ignore = "slow"]
async fn a_leader_whose_snapshot_is_damaged_makes_another_for_the_node_that_needs_it() {
    let home = tempfile::tempdir().unwrap();
    let founder = purged(home.path()).await;
    let path = founder.groups().at(0).store().snapshot_path();
    let mut bent = fs::read(&path).unwrap();
    let middle = bent.len() / 2;
    bent[middle] ^= 0x10;
    fs::write(&path, bent).unwrap();
    catches_up(&founder, PURGED).await;
    SnapshotFile::open_received(&path).expect("it is whole again");
    founder.shutdown().await.unwrap();
}

#[tokio::test]
#[ignore = "slow"]
async fn a_node_whose_state_was_ahead_of_its_log_sends_a_snapshot_of_that_state() {
    const LOST: u64 = 20;
    let (home, image) = (tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap());
    let founder = purged(home.path()).await;
    let all = PURGED + 2 * LOST as usize;
    write(&founder, PURGED..all).await;
    let store = founder.groups().at(0).store();
    store.flush().unwrap();
    let applied = store.position().applied.unwrap().index;
    crash_image(home.path(), image.path());
    founder.shutdown().await.unwrap();
    // Cut off the log's end, as if other nodes had committed log entries that this node's slow disk
    // had not written yet.
    let log = rocksdb::DB::open_default(image.path().join("log")).unwrap();
    for index in applied - LOST..=applied {
        log.delete(keys::entry(0, index)).unwrap();
    }
    log.delete(keys::hard_state(0, keys::HardState::Committed))
        .unwrap();
    drop(log);

    let members = BTreeMap::from([(1, NOWHERE.to_owned())]);
    let left = node(image.path(), 1, members).await;
    soon(|| left.groups().is_ready()).await;
    catches_up(&left, all).await;
    left.shutdown().await.unwrap();
}

#[tokio::test]
#[ignore = "slow"]
async fn a_node_whose_disk_does_not_take_the_snapshot_that_it_needs_says_so_and_ends() {
    let (one, two) = (tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap());
    let founder = purged(one.path()).await;
    let newcomer = node(two.path(), 2, BTreeMap::new()).await;
    let incoming = two.path().join("incoming");
    fs::remove_dir(&incoming).unwrap();
    fs::write(&incoming, "").unwrap();
    add(&founder, &newcomer).await;
    let why = timeout(WITHIN, newcomer.lacks_room()).await;
    let why = why.expect("it is of no use");
    for words in [incoming.to_str().unwrap(), "Not a directory"] {
        assert!(why.contains(words), "{words:?} is not in: {why}");
    }
    newcomer.shutdown().await.unwrap();
    founder.shutdown().await.unwrap();
}
