//! A node of a cluster: its groups, and the listener that its peers call.

use std::{collections::BTreeMap, fs, io, net::SocketAddr, path::Path, sync::Arc, time::Duration};

use ferry_base::{
    proto::cluster::{cluster_server::ClusterServer, replicas_server::ReplicasServer},
    store_settings::Timing,
    telemetry::Refusals,
    transport::{ACCEPT_PAUSE, BACKLOG, GracefulClose, PeerTls, TlsError, bind_tcp},
};
use futures_util::{Stream, StreamExt as _, TryStreamExt as _, future::join_all};
use openraft::async_runtime::watch::WatchReceiver as _;
use prometheus::Registry;
use tokio::{
    task::JoinHandle,
    time::{sleep, timeout},
};
use tonic::transport::{Server, server::TcpIncoming};

use super::{
    ClusterService, founding::Founding, identity_check::IdentityCheck, replicas::ReplicasService,
    server::RaftServer,
};
use crate::{
    disk::database::number_in,
    group::{GroupSettings, Groups, OpenError},
    network::{CONNECTION_WINDOW, PeerIdentity, Peers, WINDOW, secured},
};

/// The folder in the data directory for snapshots that are still being received.
const INCOMING: &str = "incoming";
/// The most calls of one peer that may be under way on a connection: its groups'
/// streams, and as many writes for the leader as it may have at once.
const STREAMS_MAX: u32 = 4096;

/// The settings with which a node of a cluster starts.
#[derive(Clone, Debug)]
pub struct MemberSettings {
    /// Its groups; their identity names cluster and node.
    pub groups: GroupSettings,
    /// The address at which its peers, and operators, call it.
    pub peer: SocketAddr,
    /// TLS between the nodes; `None` for connections without it.
    pub tls: Option<PeerTls>,
    /// The first members and their peer addresses; empty for a node that is to be added
    /// to an existing cluster.
    pub members: BTreeMap<u64, String>,
}

/// Why a node does not start.
#[derive(Debug, thiserror::Error)]
pub enum MemberError {
    /// Its groups cannot be opened.
    #[error(transparent)]
    Open(#[from] OpenError),
    /// Its certificates cannot be read.
    #[error("between nodes: {0}")]
    Tls(#[from] TlsError),
    /// The peer address is in use, forbidden, or not on this machine.
    #[error("peer address {address}: {reason}; free it or choose another")]
    Listen {
        /// The address.
        address: SocketAddr,
        /// What the system said.
        reason: String,
    },
    /// The cluster id or the folder for snapshots, both in its data directory, cannot
    /// be used.
    #[error("data directory {path}: {source}")]
    DataDir {
        /// The directory.
        path: String,
        /// What is wrong.
        source: io::Error,
    },
}

/// A running node of a cluster.
#[derive(Debug)]
pub struct Member {
    groups: Groups,
    address: SocketAddr,
    /// The longest election timeout.
    election_max: Duration,
    /// Answers its peers.
    server: RaftServer,
    serving: JoinHandle<()>,
    founding: JoinHandle<()>,
}

impl Member {
    /// Opens the groups, listens for peers, and founds the cluster if that is this
    /// node's part. Does not wait for a leader: [`Groups::is_ready`] tells whether
    /// there is one.
    ///
    /// # Errors
    /// One clear line, as for [`Groups::open`], or if the peer address cannot be
    /// listened on.
    pub async fn start(settings: MemberSettings, registry: &Registry) -> Result<Self, MemberError> {
        let MemberSettings {
            mut groups,
            peer,
            tls,
            members,
        } = settings;
        let (data_dir, timing) = (groups.data_dir.clone(), groups.timing);
        let peer_identity = open_identity(&groups)?;
        let peers = Peers::new(Arc::clone(&peer_identity), tls.as_ref(), timing, peer)?;
        let taken = |error: io::Error| MemberError::Listen {
            address: peer,
            reason: error.to_string(),
        };
        // Listening begins once the groups are open. Until then callers are refused,
        // and know that nothing was taken; a call that was accepted and had to wait
        // could end in doubt.
        let socket = bind_tcp(peer).map_err(taken)?;
        let address = socket.local_addr().map_err(taken)?;
        let mut server = server(timing);
        let tls = tls.as_ref().map(PeerTls::server).transpose()?;
        groups.peers = Some(peers.clone());
        let groups = Groups::open(groups, registry).await?;
        let incoming = data_dir.join(INCOMING);
        let listening = match prepare_incoming(&incoming) {
            Err(source) => Err(unusable(&incoming, source)),
            Ok(()) if peer_identity.id().is_none() && has_members(&groups).await => {
                Err(unusable(&data_dir, peer_identity.missing_error()))
            }
            Ok(()) => socket.listen(BACKLOG).map_err(taken),
        };
        let listener = match listening {
            Ok(listener) => {
                let listener = TcpIncoming::from(listener).with_nodelay(Some(true));
                pause_after_errors(listener, address)
            }
            Err(fault) => {
                groups.shutdown().await.ok();
                return Err(fault);
            }
        };
        let answering = RaftServer::new(Arc::clone(&peer_identity), groups.clone(), &incoming);
        let raft = IdentityCheck::new(peer_identity, answering.clone());
        let operators = ClusterServer::new(ClusterService {
            peers: peers.clone(),
            groups: groups.clone(),
        });
        let replicas = ReplicasServer::new(ReplicasService(groups.clone()));
        let router = server
            .add_service(raft)
            .add_service(operators)
            .add_service(replicas);
        let ended = answering.streams_ended();
        // A live peer hangs up within a round trip. The wait for a dead one must be
        // shorter than an election timeout: meanwhile this node hears from no leader,
        // and would stand itself.
        let close_timeout = timing.election_min / 2;
        let serving = tokio::spawn(async move {
            let served = match tls {
                None => {
                    let listener =
                        listener.map_ok(move |socket| GracefulClose::new(socket, close_timeout));
                    router.serve_with_incoming_shutdown(listener, ended).await
                }
                Some(tls) => {
                    let listener = secured(listener, tls);
                    let listener =
                        listener.map_ok(move |socket| GracefulClose::new(socket, close_timeout));
                    router.serve_with_incoming_shutdown(listener, ended).await
                }
            };
            if let Err(error) = served {
                tracing::error!("the peer listener stopped: {error}");
            }
        });
        let founding = Founding {
            peers,
            groups: groups.clone(),
            members,
            heartbeat: timing.heartbeat,
        };
        Ok(Self {
            groups,
            address,
            election_max: timing.election_max,
            server: answering,
            serving,
            founding: tokio::spawn(founding.run()),
        })
    }

    /// Its groups.
    #[must_use]
    pub const fn groups(&self) -> &Groups {
        &self.groups
    }

    /// The address at which its peers call it.
    #[must_use]
    pub const fn peer_addr(&self) -> SocketAddr {
        self.address
    }

    /// Waits until a snapshot that a group needs cannot be stored, and returns the
    /// reason. That group does not go on until it can be; the others do, and can be
    /// drained.
    pub async fn lacks_room(&self) -> String {
        self.server.storage_failed().await
    }

    /// Hands leadership on, answers the writes that other nodes have sent here, stops
    /// the listener and the groups, and closes the directory.
    ///
    /// # Errors
    /// As [`Groups::shutdown`].
    pub async fn shutdown(mut self) -> io::Result<()> {
        self.founding.abort();
        let groups = self.groups.all().iter();
        join_all(groups.map(async |group| {
            group.transfer_leadership().await;
            group.catch_up(self.election_max).await;
            // A core that has stopped by itself may still be ending, and its answers to peers
            // wait for that. openraft panics later if they are cut off meanwhile.
            let core = group.raft().metrics();
            if core.borrow_watched().running_state.is_err() {
                group.end_core().await;
            }
        }))
        .await;
        // Before the cores end: nobody can tell what becomes of a write that is on its
        // way to a core that ends.
        self.server.end_streams();
        if timeout(self.election_max, &mut self.serving).await.is_err() {
            self.serving.abort();
        }
        self.groups.shutdown().await
    }
}

fn open_identity(groups: &GroupSettings) -> Result<Arc<PeerIdentity>, MemberError> {
    let (path, identity) = (&groups.data_dir, &groups.identity);
    let peer_identity = PeerIdentity::open(path, &identity.cluster, identity.node);
    Ok(Arc::new(
        peer_identity.map_err(|source| unusable(path, source))?,
    ))
}

/// Whether it has taken part in a cluster, which no node does without the cluster's id.
async fn has_members(groups: &Groups) -> bool {
    for group in groups.all() {
        if group.raft().is_initialized().await.unwrap_or(false) {
            return true;
        }
    }
    false
}

fn unusable(path: &Path, source: io::Error) -> MemberError {
    MemberError::DataDir {
        path: path.display().to_string(),
        source,
    }
}

fn server(timing: Timing) -> Server {
    Server::builder()
        .max_concurrent_streams(STREAMS_MAX)
        // While this node stands still, its peers give up heartbeats and reads. With h2's own
        // bound, 20 of them would end the connection, and with it every other call.
        .http2_max_pending_accept_reset_streams(Some(STREAMS_MAX as usize))
        .initial_stream_window_size(WINDOW)
        // A stream that is not read must leave the others their share.
        .initial_connection_window_size(CONNECTION_WINDOW)
        // The peers do the same from their end. The calls of a silent peer are dropped.
        .http2_keepalive_interval(Some(timing.election_min / 2))
        .http2_keepalive_timeout(Some(timing.election_min))
}

/// Logs each failed accept at `address`, and pauses after it. tonic says nothing and tries again at
/// once: while the process can open no more files, that would take a whole processor core.
fn pause_after_errors<S>(
    incoming: impl Stream<Item = io::Result<S>>,
    address: SocketAddr,
) -> impl Stream<Item = io::Result<S>> {
    // Only for its log lines: the counters in the metrics are those of the callers' listeners.
    let refusals = Refusals::default();
    incoming.then(move |accepted| {
        if let Err(error) = &accepted {
            refusals.record_accept_error(&address, error);
        }
        async move {
            if accepted.is_err() {
                sleep(ACCEPT_PAUSE).await;
            }
            accepted
        }
    })
}

/// Creates the folder, and removes the snapshots that were still being received when the process
/// ended. Any other file is somebody else's.
fn prepare_incoming(folder: &Path) -> io::Result<()> {
    fs::create_dir_all(folder)?;
    for entry in fs::read_dir(folder)? {
        let entry = entry?;
        let name = entry.file_name();
        let number = number_in(&name.to_string_lossy(), "incoming-", ".new");
        if number.is_some() && entry.file_type()?.is_file() {
            fs::remove_file(entry.path())?;
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use std::pin::pin;

    use futures_util::stream;
    use tokio::time::Instant;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn after_a_failed_accept_there_is_a_pause_and_then_the_next_peer_is_let_in() {
        let full = || Err(io::Error::other("too many open files"));
        let incoming = stream::iter([full(), full(), Ok("a peer")]);
        let mut accepted = pin!(pause_after_errors(incoming, ([127, 0, 0, 1], 0).into()));
        let begun = Instant::now();
        while accepted.next().await.expect("a peer comes").is_err() {}
        assert!(begun.elapsed() >= 2 * ACCEPT_PAUSE);
    }
}
