//! The pool of connections to the cluster's other nodes, with one connection for each address and
//! kind of [`Traffic`]. All of a node's groups share it.

use std::{
    collections::HashMap,
    fmt,
    net::{IpAddr, SocketAddr},
    sync::{Arc, Mutex},
    time::Duration,
};

use ferry_base::{
    proto::raft::raft_client::RaftClient,
    store_settings::Timing,
    transport::{ClientFiles, PeerTls, ReloadingTls, TlsError},
};
use ferry_layers::internal::lock;
use rustls::ClientConfig;
use tokio::time::Instant;
use tonic::{
    Status,
    transport::{Channel, Endpoint},
};
use tower::service_fn;

use super::{
    connect_backoff::{ConnectBackoff, ConnectFailures},
    dial::Dial,
    peer_identity::PeerIdentity,
};

/// The largest message between two nodes, in bytes. Clients' requests have a separate limit, and
/// one message between nodes holds several of them.
pub(crate) const MESSAGE_MAX: usize = 256 << 20;
/// The HTTP/2 receive window of a stream, in bytes. It limits how much of a stream of appends, or
/// of a snapshot, may be in flight to a slow node. The receiving node's value is the one that
/// applies.
pub(crate) const WINDOW: u32 = 4 << 20;
/// The HTTP/2 receive window of a whole connection, in bytes.
pub(crate) const CONNECTION_WINDOW: u32 = 4 * WINDOW;
/// The timeout of a request to a peer, as a multiple of `election_max`. By then the group has had
/// time to elect another leader.
const ELECTIONS: u32 = 2;
/// A peer that rejects calls does so many times a second, so each rejection message is logged only
/// once. It is logged again if it recurs after a pause of this length.
const REFUSAL_LOG_INTERVAL: Duration = Duration::from_secs(60);
/// The minimum interval between two reconnects to a peer that rejects calls.
const RENEW_AFTER: Duration = Duration::from_secs(1);

/// The kind of calls that a connection carries.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(crate) enum Traffic {
    /// Votes, heartbeats and other short requests.
    Control,
    /// The streams of appends, and writes that are forwarded to the leader.
    Append,
    /// Snapshots.
    Snapshot,
}

/// The connections to every other node of the cluster. Clones share them.
#[derive(Clone)]
pub struct Peers(Arc<Shared>);

struct Shared {
    identity: Arc<PeerIdentity>,
    tls: Option<Arc<ReloadingTls<ClientFiles, ClientConfig>>>,
    timing: Timing,
    /// The IP address that this node listens on, or `None` if it listens on all addresses. Outgoing
    /// connections use it too, so that a firewall between the nodes can identify the caller.
    own: Option<IpAddr>,
    channels: Mutex<HashMap<(String, Traffic), Channel>>,
    failures: ConnectFailures,
    /// The last rejection message from each address, and when it was last received.
    refusals: Mutex<HashMap<String, (String, Instant)>>,
    /// When the connections to each address were last dropped because the peer rejected a call.
    renewed: Mutex<HashMap<String, Instant>>,
}

impl fmt::Debug for Peers {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("Peers").field(&self.0.identity).finish()
    }
}

impl Peers {
    pub(crate) fn new(
        identity: Arc<PeerIdentity>,
        tls: Option<&PeerTls>,
        timing: Timing,
        listens: SocketAddr,
    ) -> Result<Self, TlsError> {
        Ok(Self(Arc::new(Shared {
            identity,
            own: Some(listens.ip()).filter(|ip| !ip.is_unspecified()),
            tls: tls.map(PeerTls::client).transpose()?.map(Arc::new),
            timing,
            channels: Mutex::default(),
            failures: ConnectFailures::default(),
            refusals: Mutex::default(),
            renewed: Mutex::default(),
        })))
    }

    /// Returns the pool for a standalone node, which has no peers to call.
    pub(crate) fn none(cluster: &str, node: u64, timing: Timing) -> Self {
        let identity = Arc::new(PeerIdentity::blank(cluster, node));
        let own = ([0, 0, 0, 0], 0).into();
        Self::new(identity, None, timing, own).expect("only TLS can fail")
    }

    /// Returns the TLS configuration with which this node calls its peers, if it uses TLS.
    pub(crate) fn tls(&self) -> Option<Arc<ReloadingTls<ClientFiles, ClientConfig>>> {
        self.0.tls.clone()
    }

    pub(crate) fn identity(&self) -> &Arc<PeerIdentity> {
        &self.0.identity
    }

    /// Returns the timeout for a request to a peer.
    pub(crate) fn request_timeout(&self) -> Duration {
        self.0.timing.election_max * ELECTIONS
    }

    /// Returns a client for the node at `address`, on the connection for `traffic`. The connection
    /// is opened on first use.
    pub(crate) fn client(
        &self,
        address: &str,
        traffic: Traffic,
    ) -> Result<RaftClient<Channel>, Status> {
        let mut channels = lock(&self.0.channels);
        let key = (address.to_owned(), traffic);
        let channel = match channels.get(&key) {
            Some(channel) => channel.clone(),
            None => {
                let channel = self.channel(address, traffic)?;
                channels.insert(key, channel.clone());
                channel
            }
        };
        Ok(RaftClient::new(channel)
            .max_decoding_message_size(MESSAGE_MAX)
            .max_encoding_message_size(MESSAGE_MAX))
    }

    fn channel(&self, address: &str, traffic: Traffic) -> Result<Channel, Status> {
        let timing = &self.0.timing;
        let unusable = |error: tonic::transport::Error| {
            Status::invalid_argument(format!("address {address}: {error}; it must be HOST:PORT"))
        };
        let endpoint = Endpoint::from_shared(format!("http://{address}"))
            .map_err(unusable)?
            // Detect a peer that has silently vanished in about the time after which its silence
            // would start an election.
            .http2_keep_alive_interval(timing.election_min / 2)
            .keep_alive_timeout(match traffic {
                Traffic::Control => timing.election_min,
                // These connections carry bulk data, so a ping waits behind all the bytes that are
                // in flight.
                Traffic::Append => timing.election_max,
                Traffic::Snapshot => self.request_timeout(),
            })
            .keep_alive_while_idle(true)
            // A read waits only for a majority, and cancels its calls to the other nodes. h2 counts
            // late replies to those calls as stream errors, and by default would close the
            // connection after about a thousand.
            .http2_max_local_error_reset_streams(None)
            .initial_stream_window_size(WINDOW)
            .initial_connection_window_size(CONNECTION_WINDOW);
        let dial = Dial::new(self.0.own, self.0.tls.clone(), timing.election_min);
        let backoff = ConnectBackoff::new(timing, Arc::clone(&self.0.failures));
        let connect = move |to| {
            let dial = dial.clone();
            backoff.clone().connect(to, |to| dial.dial(to))
        };
        Ok(endpoint.connect_with_connector_lazy(service_fn(connect)))
    }

    /// Returns whether a new connection shows, within two heartbeat intervals, that nothing listens
    /// at `address`.
    pub(crate) async fn is_closed(&self, address: &str) -> bool {
        let Ok(to) = format!("http://{address}").parse() else {
            return false;
        };
        let round_trip = self.0.timing.heartbeat;
        let dial = Dial::new(self.0.own, None, round_trip);
        tokio::time::timeout(2 * round_trip, dial.is_closed(to))
            .await
            .unwrap_or(false)
    }

    /// Returns the root cause of the last failed attempt to connect to `address`, or `None` if the
    /// last attempt succeeded or there was none.
    pub(crate) fn connect_failure(&self, address: &str) -> Option<String> {
        let failures = lock(&self.0.failures);
        let (_, failure) = failures.get(address)?;
        let failure: &(dyn std::error::Error + 'static) = failure;
        let causes = std::iter::successors(Some(failure), |error| error.source());
        causes.last().map(ToString::to_string)
    }

    /// Handles a failed call to `address`. If the peer rejected it with FAILED_PRECONDITION, logs
    /// that once and drops the connections, at most once per `RENEW_AFTER`. They may lead to
    /// another node that had the address for a while.
    pub(crate) fn on_refused(&self, address: &str, status: &Status) {
        if status.code() != tonic::Code::FailedPrecondition {
            return;
        }
        let now = Instant::now();
        if self.is_new(address, status.message(), now) {
            tracing::warn!(peer = address, "refused by a peer: {}", status.message());
        }
        let mut renewed = lock(&self.0.renewed);
        if renewed
            .get(address)
            .is_none_or(|at| now - *at > RENEW_AFTER)
        {
            renewed.insert(address.to_owned(), now);
            lock(&self.0.channels).retain(|(at, _), _| at != address);
        }
    }

    /// Records a rejection from `address`, and returns whether it should be logged.
    fn is_new(&self, address: &str, refusal: &str, now: Instant) -> bool {
        let mut refusals = lock(&self.0.refusals);
        let before = refusals.insert(address.to_owned(), (refusal.to_owned(), now));
        before.is_none_or(|(before, at)| before != refusal || now - at > REFUSAL_LOG_INTERVAL)
    }
}

/// Returns whether a call that failed with `status` certainly never reached the peer's service, and
/// so had no effect.
pub fn never_sent(status: &Status) -> bool {
    let mut causes =
        std::iter::successors(std::error::Error::source(status), |error| error.source());
    let unsent = causes.any(|error| {
        error.is::<tonic::ConnectError>()
            // The call was still queued locally when the connection ended.
            || error.downcast_ref().is_some_and(hyper::Error::is_canceled)
            || error.downcast_ref().is_some_and(is_unprocessed)
    });
    // A peer rejects a wrong identity with this code, before it reads the message.
    unsent || status.code() == tonic::Code::FailedPrecondition
}

/// Returns whether `error` is a GOAWAY from the peer, which says that the peer never began to
/// process the call.
fn is_unprocessed(error: &h2::Error) -> bool {
    error.is_go_away() && error.is_remote()
}

#[cfg(test)]
mod tests {
    use ferry_base::proto::raft::GreetRequest;
    use tokio::{
        io::{AsyncReadExt as _, AsyncWriteExt as _},
        net::TcpListener,
    };

    use super::{super::transport_error::transport_error, *};

    const SETTINGS: [u8; 9] = [0, 0, 0, 4, 0, 0, 0, 0, 0];
    /// A GOAWAY frame whose last stream id is 0, which means that no call was processed.
    const GOAWAY: [u8; 17] = [0, 0, 8, 7, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0];

    /// Returns whether the bytes that a client has `sent` include a HEADERS frame.
    fn has_begun(sent: &[u8]) -> bool {
        let mut frames = sent.get(24..).unwrap_or_default();
        while let [a, b, c, kind, ..] = *frames {
            if kind == 1 {
                return true;
            }
            let length = u32::from_be_bytes([0, a, b, c]) as usize;
            frames = frames.get(9 + length..).unwrap_or_default();
        }
        false
    }

    #[tokio::test]
    async fn a_call_that_a_peer_left_untouched_as_it_went_away_was_never_sent() {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = listener.local_addr().unwrap().to_string();
        tokio::spawn(async move {
            let (mut called, _) = listener.accept().await.unwrap();
            called.write_all(&SETTINGS).await.unwrap();
            let mut sent = Vec::new();
            while !has_begun(&sent) {
                called.read_buf(&mut sent).await.unwrap();
            }
            called.write_all(&GOAWAY).await.unwrap();
            called.read_to_end(&mut sent).await.unwrap();
        });
        let mut client = peers().client(&address, Traffic::Control).unwrap();
        let failed = client.greet(GreetRequest::default()).await.unwrap_err();
        assert!(never_sent(&failed), "{failed:?}");
    }

    fn peers() -> Peers {
        let home = tempfile::tempdir().unwrap();
        let identity = Arc::new(PeerIdentity::open(home.path(), "ferry", 1).unwrap());
        let own = ([127, 0, 0, 1], 0).into();
        Peers::new(identity, None, Timing::default(), own).unwrap()
    }

    #[tokio::test]
    async fn a_call_without_a_connection_was_never_sent_nor_are_those_soon_after() {
        // The socket reserves the port, but does not listen on it.
        let kept = ferry_base::transport::bind_tcp(([127, 0, 0, 1], 0).into()).unwrap();
        let address = kept.local_addr().unwrap().to_string();
        let peers = peers();
        for traffic in [Traffic::Control, Traffic::Append, Traffic::Control] {
            let mut client = peers.client(&address, traffic).unwrap();
            let failed = client.greet(GreetRequest::default()).await.unwrap_err();
            assert!(never_sent(&failed), "{failed:?}");
            let why = transport_error(&failed, "").unwrap();
            assert!(
                why.starts_with("cannot be reached: Connection refused"),
                "{why}"
            );
        }
    }

    #[test]
    fn a_peer_that_refuses_again_after_a_while_is_told_of_again() {
        let (peers, begun) = (peers(), Instant::now());
        let is_new =
            |second, refusal| peers.is_new("peer:1", refusal, begun + Duration::from_secs(second));
        assert!(is_new(0, "another cluster"));
        assert!(!is_new(50, "another cluster") && !is_new(100, "another cluster"));
        assert!(is_new(101, "another number"));
        assert!(is_new(200, "another number"));
    }
}
