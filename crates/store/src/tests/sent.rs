//! Tests the snapshots and heartbeats that a leader sends to another node over a real connection.
//! Also has `Log`, with which other tests capture log messages.

use std::{
    collections::BTreeMap,
    fs,
    path::Path,
    sync::{Arc, LazyLock},
};

use ferry_base::{command::Applied, store_settings::Timing};
use futures_util::{StreamExt as _, stream};
use openraft::{
    BasicNode, Config, EntryPayload, Membership, RaftNetworkFactory, RaftNetworkV2 as _,
    RaftSnapshotBuilder as _,
    impls::leader_id_adv::LeaderId,
    network::RPCOption,
    raft::{AppendEntriesRequest, AppendError},
    storage::{RaftStateMachine as _, Snapshot},
};
use tempfile::NamedTempFile;
use tonic::transport::{Server, server::TcpIncoming};
use tracing::{Dispatch, Level, subscriber::DefaultGuard};
use tracing_subscriber::filter::LevelFilter;

use super::{create, log_id, metrics, open};
use crate::{
    cluster::{IdentityCheck, RaftServer},
    group::{Group, Groups},
    network::{LagLimit, NetworkFactory, PeerIdentity, Peers},
    snapshot::SnapshotFile,
    state::StateStore,
    state_machine::StateMachine,
    types::{Entry, LogId, Types, Vote},
};

/// Makes a snapshot file of many blocks, as of log entry 900.
async fn snapshot(home: &Path) -> std::path::PathBuf {
    let store = Arc::new(StateStore::open(home).unwrap());
    let (mut sending, _gone) =
        StateMachine::start(Arc::clone(&store), Arc::new(metrics()), u64::MAX).unwrap();
    let large = "x".repeat(100_000);
    let nodes = [1, 2].map(|node| (node, BasicNode::default()));
    let members = Membership::new(vec![[1, 2].into()], BTreeMap::from(nodes)).unwrap();
    for index in 879..=900 {
        let payload = match index {
            879 => EntryPayload::Membership(members.clone()),
            _ => EntryPayload::Normal(create(&[(&format!("sent-{index}"), &large)])),
        };
        let entry = Entry {
            log_id: LogId::new(
                LeaderId {
                    term: 900,
                    node_id: 2,
                },
                index,
            ),
            payload,
        };
        let entries = stream::iter([Ok((entry, None))]);
        sending.apply(entries).await.unwrap();
    }
    let mut builder = sending.try_create_snapshot_builder(true).await.unwrap();
    builder.build_snapshot().await.unwrap();
    store.snapshot_path()
}

type PeerNetwork = <NetworkFactory as RaftNetworkFactory<Types>>::Network;

/// Node 1, which is the only member of its group, and the clients with which node 2 calls it.
pub(crate) struct Receiver {
    group: Group,
    network: PeerNetwork,
    heartbeats: PeerNetwork,
    _homes: [tempfile::TempDir; 2],
}

pub(crate) async fn receiver() -> Receiver {
    let homes = [tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap()];
    let [identity, sender] = [1, 2].map(|node| {
        let identity = PeerIdentity::open(homes[1].path(), "ferry", node).unwrap();
        identity.adopt("id").unwrap();
        Arc::new(identity)
    });
    let group = open(homes[0].path()).await;
    let groups = Groups::of_one(group.clone());
    let any = ([127, 0, 0, 1], 0).into();
    let listener = TcpIncoming::bind(any).unwrap();
    let address = listener.local_addr().unwrap();
    let server = RaftServer::new(Arc::clone(&identity), groups, homes[1].path());
    let serving = Server::builder().add_service(IdentityCheck::new(identity, server));
    tokio::spawn(serving.serve_with_incoming(listener));
    let peers = Peers::new(sender, None, Timing::default(), any).unwrap();
    let lag_limit = LagLimit::new(&group.store(), &Config::default());
    let (mut factory, node) = (
        NetworkFactory::new(peers, 0, lag_limit),
        BasicNode::new(address),
    );
    Receiver {
        group,
        network: factory.new_client(1, &node).await,
        heartbeats: factory.new_heartbeat_client(1, &node).await,
        _homes: homes,
    }
}

impl Receiver {
    /// Sends the snapshot file at `path` as the leader of term 900, which the node must follow.
    async fn send(&mut self, path: &Path) -> Result<(), String> {
        let (meta, snapshot) = SnapshotFile::open(path).unwrap().unwrap();
        let option = RPCOption::new(std::time::Duration::from_secs(20));
        let vote = Vote::new_committed(900, 2);
        let snapshot = Snapshot { meta, snapshot };
        let sent = self
            .network
            .full_snapshot(vote, snapshot, std::future::pending(), option);
        sent.await.map(drop).map_err(|error| error.to_string())
    }
}

#[tokio::test]
async fn a_snapshot_that_is_damaged_where_it_comes_from_is_refused_and_its_receiver_goes_on() {
    let from = tempfile::tempdir().unwrap();
    let path = snapshot(from.path()).await;
    let whole = fs::read(&path).unwrap();
    let mut receiver = receiver().await;
    let mut bent = whole.clone();
    bent[whole.len() / 2] ^= 0x10;
    let cut = &whole[..whole.len() / 2];
    for (damaged, fault) in [(&bent[..], "checksum"), (cut, "truncated")] {
        fs::write(&path, damaged).unwrap();
        let told = receiver.send(&path).await.unwrap_err();
        for words in [fault, "group 0", "makes a new one"] {
            assert!(told.contains(words), "{words:?} is not in: {told}");
        }
        let written = receiver.group.propose(create(&[("own", "1")]), 1).await;
        assert_eq!(written, Ok(Applied::Done));
    }
    fs::write(&path, whole).unwrap();
    receiver.send(&path).await.unwrap();
    let sessions = receiver.group.sessions();
    assert_eq!(sessions.count().unwrap(), 21);
}

/// The captured log messages of the test's thread.
pub(crate) struct Log(NamedTempFile);

impl Log {
    /// Captures this thread's messages of `level` or more severe, until the guard is dropped.
    pub(super) fn kept(level: Level) -> (Self, DefaultGuard) {
        /// A second subscriber, which discards everything. With only one subscriber, `tracing`
        /// decides whether a callsite is enabled by asking the first thread that reaches it. That
        /// thread may belong to another test, which has no subscriber.
        static OTHER: LazyLock<Dispatch> = LazyLock::new(|| {
            let deaf = tracing_subscriber::fmt().with_max_level(LevelFilter::OFF);
            Dispatch::new(deaf.finish())
        });
        LazyLock::force(&OTHER);
        let log = NamedTempFile::new().unwrap();
        let subscriber = tracing_subscriber::fmt()
            .with_max_level(level)
            .with_writer(log.reopen().unwrap());
        let guard = tracing::subscriber::set_default(subscriber.finish());
        (Self(log), guard)
    }

    pub(super) fn text(&self) -> String {
        fs::read_to_string(&self.0).unwrap()
    }
}

// Use a single thread, since messages are captured per thread.
#[tokio::test(flavor = "current_thread")]
async fn a_node_that_lost_what_it_had_acknowledged_is_named_with_the_remedy() {
    let (log, _kept) = Log::kept(Level::ERROR);
    let mut receiver = receiver().await;
    // Skip term 901, in which the node may elect itself again.
    for term in [900, 902] {
        // In a heartbeat, openraft sets `prev_log_id` to the last log entry that the node
        // acknowledged to this leader.
        let heartbeat = AppendEntriesRequest {
            vote: Vote::new_committed(term, 2),
            prev_log_id: Some(log_id(500)),
            entries: Vec::new(),
            leader_commit: None,
        };
        let input = Box::pin(stream::iter([heartbeat]));
        let option = RPCOption::new(std::time::Duration::from_secs(20));
        let answers = receiver.heartbeats.stream_append(input, option).await;
        let answer = answers.unwrap().next().await.unwrap().unwrap();
        let conflicts = matches!(answer, Err(AppendError::Conflict { .. }));
        assert!(conflicts, "{answer:?}");
    }
    let told = log.text();
    let losses: Vec<_> = told
        .lines()
        .filter(|line| line.contains("has lost"))
        .collect();
    assert_eq!(losses.len(), 1, "{told}");
    for words in [
        "ERROR",
        "node 1",
        "log entry 500",
        "remove it from the cluster",
    ] {
        assert!(losses[0].contains(words), "{words:?} is not in: {told}");
    }
}
