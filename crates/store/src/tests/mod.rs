//! The store's tests that span several modules and use a real disk. This file has their shared
//! helpers.

use std::{
    collections::BTreeMap,
    fs, io,
    ops::ControlFlow,
    path::{Path, PathBuf},
    sync::Arc,
    thread,
    time::{Duration, SystemTime},
};

use bytes::Bytes;
use ferry_base::{
    command::{Applied, Command, Kind},
    proto::mqtt::{CreateSessionRaw, CreateSessionRequest, DeleteSessionRaw, DeleteSessionRequest},
    store_settings::Timing,
};
use openraft::{BasicNode, impls::leader_id_adv::LeaderId};
use prometheus::Registry;
use prost::Message as _;

use crate::{
    group::{Group, GroupSettings, Groups, OpenError},
    metrics::{LogMetrics, RaftMetrics},
    network::Peers,
    state::StateStore,
    state_machine::StateMachine,
    types::LogId,
};

mod backup;
mod behind;
mod cluster;
mod crash;
mod disk;
mod group;
mod groups;
mod once;
mod peers;
mod reads;
mod recovery;
pub(super) mod sent;
mod snapshots;
mod store;
mod suite;
mod tables;

/// Returns the log id for `index` in term 1, with node 1 as the leader.
pub(crate) fn log_id(index: u64) -> LogId {
    LogId::new(
        LeaderId {
            term: 1,
            node_id: 1,
        },
        index,
    )
}

/// Short timeouts, with which an election starts within 200 ms.
const HASTY: Timing = Timing {
    heartbeat: Duration::from_millis(20),
    election_min: Duration::from_millis(100),
    election_max: Duration::from_millis(200),
};

/// Opens the state in `home`, and starts a state machine for it with an unlimited `log_bytes_max`.
fn machine(home: &Path) -> (Arc<StateStore>, StateMachine) {
    let store = Arc::new(StateStore::open(home).unwrap());
    let (machine, _gone) =
        StateMachine::start(Arc::clone(&store), Arc::new(metrics()), u64::MAX).unwrap();
    (store, machine)
}

pub(crate) fn metrics() -> RaftMetrics {
    RaftMetrics::register(&Registry::new(), 0).unwrap()
}

pub(crate) fn log_metrics() -> LogMetrics {
    LogMetrics::register(&Registry::new()).unwrap()
}

pub(crate) fn create(sessions: &[(&str, &str)]) -> Command {
    let sessions = sessions
        .iter()
        .map(|&(client_id, session)| CreateSessionRaw {
            client_id: client_id.into(),
            session: Bytes::copy_from_slice(session.as_bytes()),
        })
        .collect();
    encoded(
        Kind::CreateSession,
        &CreateSessionRequest { sessions }.encode_to_vec(),
    )
}

pub(crate) fn delete(client_id: &str) -> Command {
    let session = DeleteSessionRaw {
        client_id: client_id.into(),
        ..DeleteSessionRaw::default()
    };
    let message = DeleteSessionRequest {
        sessions: vec![session],
        ..DeleteSessionRequest::default()
    };
    encoded(Kind::DeleteSession, &message.encode_to_vec())
}

pub(crate) fn encoded(kind: Kind, message: &[u8]) -> Command {
    Command::from_encoded([&Command::header(kind)[..], message].concat().into())
}

impl Group {
    /// Opens the only group of a directory.
    async fn open(settings: GroupSettings, registry: &Registry) -> Result<Self, OpenError> {
        let groups = Groups::open(settings, registry).await?;
        assert_eq!(groups.count().get(), 1);
        Ok(groups.at(0).clone())
    }
}

pub(crate) async fn open(path: &Path) -> Group {
    open_with(path, |_| {}).await
}

/// Opens the only group at `path`, after `change` has altered the default settings.
async fn open_with(path: &Path, change: impl FnOnce(&mut GroupSettings)) -> Group {
    let mut settings = GroupSettings::new(path);
    change(&mut settings);
    Group::open(settings, &Registry::new()).await.unwrap()
}

/// Opens the only member of a cluster. Unlike a standalone node, it writes snapshot files.
async fn open_member(path: &Path, log_bytes_max: u64) -> Group {
    let group = open_with(path, |settings| {
        settings.log_bytes_max = log_bytes_max;
        settings.peers = Some(Peers::none("ferry", 1, settings.timing));
    })
    .await;
    let members = BTreeMap::from([(1, BasicNode::default())]);
    // Ignore the error, which occurs if an earlier start has initialized the group.
    group.raft().initialize(members).await.ok();
    let recovered = group
        .raft()
        .wait_for_recovery(Some(Duration::from_secs(60)));
    recovered.await.unwrap();
    while !group.is_ready() {
        tokio::time::sleep(Duration::from_millis(5)).await;
    }
    group
}

/// Writes the given number of `sessions` concurrently, and asserts that each is acknowledged.
async fn fill(group: &Group, sessions: u64) {
    let proposals: Vec<_> = (0..sessions)
        .map(|n| group.propose(create(&[(&n.to_string(), "session")]), 1))
        .collect();
    for proposal in proposals {
        assert_eq!(proposal.await, Ok(Applied::Done));
    }
}

/// Returns all client ids and their sessions as text, in key order.
pub(crate) fn listed(group: &Group) -> Vec<(String, String)> {
    let mut all = Vec::new();
    let text = |bytes: &[u8]| String::from_utf8(bytes.to_vec()).unwrap();
    group
        .sessions()
        .for_each(|client_id, session| {
            all.push((text(client_id), text(session)));
            ControlFlow::Continue(())
        })
        .unwrap();
    all
}

/// Copies a data directory while its databases are open, which gives the files that a crash would
/// leave. Retries until no file changes during the copy, since a purge or a compaction may still be
/// running.
pub(crate) fn crash_image(from: &Path, to: &Path) {
    for _ in 0..600 {
        let before = files(from);
        let copied = before.is_ok() && copy(from, to).is_ok();
        if copied && before.ok() == files(from).ok() {
            return;
        }
        fs::remove_dir_all(to).ok();
        thread::sleep(Duration::from_millis(100));
    }
    panic!("{} was still written to after a minute", from.display());
}

/// Returns the length and modification time of every file below a directory.
fn files(below: &Path) -> io::Result<BTreeMap<PathBuf, (u64, SystemTime)>> {
    let mut found = BTreeMap::new();
    for entry in fs::read_dir(below)? {
        let entry = entry?;
        let about = entry.metadata()?;
        if about.is_dir() {
            found.append(&mut files(&entry.path())?);
        } else {
            found.insert(entry.path(), (about.len(), about.modified()?));
        }
    }
    Ok(found)
}

fn copy(from: &Path, to: &Path) -> io::Result<()> {
    fs::create_dir_all(to)?;
    for entry in fs::read_dir(from)? {
        let entry = entry?;
        let target = to.join(entry.file_name());
        if entry.file_type()?.is_dir() {
            copy(&entry.path(), &target)?;
        } else {
            fs::copy(entry.path(), target)?;
        }
    }
    Ok(())
}
