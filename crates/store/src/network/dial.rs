//! Connects to another node, by TCP or, where the cluster has it, by TLS.
//!
//! HTTP/2 pings the other end on the connection itself, and the ping waits behind
//! everything that the system has taken but not sent. That may be megabytes of a
//! snapshot or of appends. Over a slow link the answer came too late each time: the
//! connection was cut, and everything began again, for ever. So the system is given
//! only a little more than it can send. The rest waits in HTTP/2, where the ping goes
//! first.

use std::{
    future::Future,
    io,
    net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr},
    pin::Pin,
    sync::Arc,
    task::{Context, Poll},
    time::Duration,
};

use ferry_base::transport::{ClientFiles, ReloadingTls, Stream};
use http::Uri;
use hyper_util::{
    client::legacy::connect::{HttpConnector, dns::Name},
    rt::TokioIo,
};
use rustls::{ClientConfig, pki_types::ServerName};
#[cfg(target_os = "linux")]
use socket2::SockRef;
use tokio::{
    net::{TcpStream, lookup_host},
    sync::Mutex,
    task::JoinHandle,
    time::{Instant, timeout},
};
use tokio_rustls::TlsConnector;
use tower::{BoxError, Service, ServiceExt as _};

/// How many bytes the system takes before it can send them. At 10 Mbit/s they last a
/// tenth of a second; a fast link asks for more long before they run out.
#[cfg(target_os = "linux")]
const UNSENT: u32 = 128 << 10;
/// How long a lookup is kept after an attempt to connect has last asked for its answer.
const KEPT: Duration = Duration::from_secs(60);

/// Connects to the addresses of other nodes.
#[derive(Clone)]
pub(super) struct Dial {
    tcp: HttpConnector<Lookup>,
    tls: Option<Arc<ReloadingTls<ClientFiles, ClientConfig>>>,
    connect_timeout: Duration,
}

impl Dial {
    /// Calls are made `from` this address; `None` leaves that to the system.
    /// Connecting to an address and the TLS handshake may each take as long as
    /// `connect_timeout`.
    pub(super) fn new(
        from: Option<IpAddr>,
        tls: Option<Arc<ReloadingTls<ClientFiles, ClientConfig>>>,
        connect_timeout: Duration,
    ) -> Self {
        let mut tcp = HttpConnector::new_with_resolver(Lookup::default());
        tcp.set_nodelay(true);
        tcp.set_connect_timeout(Some(connect_timeout));
        // A peer of the other address family is called from any address.
        match from {
            Some(IpAddr::V4(from)) => tcp.set_local_addresses(from, Ipv6Addr::UNSPECIFIED),
            Some(IpAddr::V6(from)) => tcp.set_local_addresses(Ipv4Addr::UNSPECIFIED, from),
            None => {}
        }
        Self {
            tcp,
            tls,
            connect_timeout,
        }
    }

    async fn connect(&self, to: Uri) -> Result<TcpStream, BoxError> {
        let socket = self.tcp.clone().oneshot(to).await?.into_inner();
        #[cfg(target_os = "linux")]
        SockRef::from(&socket).set_tcp_notsent_lowat(UNSENT)?;
        Ok(socket)
    }

    /// Whether the port at `to` refuses a connection, or closes it without a word, as a proxy before a closed
    /// port does. A server that waits for its client to speak keeps this pending.
    pub(super) async fn is_closed(&self, to: Uri) -> bool {
        match self.connect(to).await {
            Ok(socket) => !matches!(socket.peek(&mut [0]).await, Ok(1..)),
            Err(error) => std::iter::successors(error.source(), |cause| cause.source())
                .filter_map(|cause| cause.downcast_ref::<io::Error>())
                .any(|cause| cause.kind() == io::ErrorKind::ConnectionRefused),
        }
    }

    /// Connects to the node at `to`, which is a URL of its address.
    pub(super) async fn dial(self, to: Uri) -> Result<TokioIo<Box<dyn Stream>>, BoxError> {
        let Some(tls) = &self.tls else {
            let socket: Box<dyn Stream> = Box::new(self.connect(to).await?);
            return Ok(TokioIo::new(socket));
        };
        let host = to.host().unwrap_or("");
        let host = host.trim_start_matches('[').trim_end_matches(']');
        let name = ServerName::try_from(host.to_owned())?;
        let socket = self.connect(to).await?;
        let shaken = TlsConnector::from(tls.config()).connect(name, socket);
        let shaken = timeout(self.connect_timeout, shaken).await;
        let socket = shaken.map_err(|_| io::Error::from(io::ErrorKind::TimedOut))??;
        let socket: Box<dyn Stream> = Box::new(socket);
        Ok(TokioIo::new(socket))
    }
}

/// The addresses of a name, or why there are none.
type Found = io::Result<Vec<SocketAddr>>;

/// A lookup, and when an attempt to connect last asked for its answer.
type Asked = (JoinHandle<Found>, Instant);

/// Looks up the name of a peer. A lookup that outlasts an attempt to connect goes on, and the
/// next attempt takes its answer: where the first of two name servers is gone, each lookup takes
/// five seconds, and an attempt lasts less.
#[derive(Clone, Default)]
struct Lookup(Arc<Mutex<Option<Asked>>>);

async fn look_up(name: Name) -> Found {
    Ok(lookup_host((name.as_str(), 0)).await?.collect())
}

impl Service<Name> for Lookup {
    type Response = std::vec::IntoIter<SocketAddr>;
    type Error = io::Error;
    type Future = Pin<Box<dyn Future<Output = io::Result<Self::Response>> + Send>>;

    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, name: Name) -> Self::Future {
        let kept = Arc::clone(&self.0);
        Box::pin(async move {
            let mut under_way = kept.lock().await;
            // The peer may have moved since, and another node may be at its old address.
            under_way.take_if(|(_, asked)| asked.elapsed() > KEPT);
            let begin = || (tokio::spawn(look_up(name)), Instant::now());
            let (lookup, asked) = under_way.get_or_insert_with(begin);
            *asked = Instant::now();
            let found = lookup.await;
            *under_way = None;
            Ok(found??.into_iter())
        })
    }
}

#[cfg(test)]
mod tests {
    use tokio::time::sleep;

    use super::*;

    #[cfg(target_os = "linux")]
    #[tokio::test]
    async fn a_connection_to_a_node_takes_little_that_it_cannot_send() {
        let node = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = node.local_addr().unwrap();
        let dial = Dial::new(Some(address.ip()), None, Duration::from_secs(20));
        let to = format!("http://{address}").parse().unwrap();
        let socket = dial.connect(to).await.unwrap();
        let unsent = SockRef::from(&socket).tcp_notsent_lowat().unwrap();
        assert_eq!(unsent, UNSENT);
    }

    #[tokio::test(start_paused = true)]
    async fn a_peers_name_is_found_although_looking_it_up_outlasts_an_attempt_to_connect() {
        let peer = SocketAddr::from(([127, 0, 0, 1], 0));
        let mut lookup = Lookup::default();
        let slow = async move {
            sleep(Duration::from_secs(5)).await;
            Ok(vec![peer])
        };
        *lookup.0.lock().await = Some((tokio::spawn(slow), Instant::now()));
        let name: Name = "peer.example".parse().unwrap();
        for _ in 0..3 {
            let attempt = timeout(Duration::from_millis(1_500), lookup.call(name.clone()));
            assert!(attempt.await.is_err(), "it takes longer");
        }
        let attempt = timeout(Duration::from_millis(1_500), lookup.call(name));
        let found = attempt.await.expect("it is the same lookup").unwrap();
        assert_eq!(found.as_slice(), [peer]);
    }

    #[tokio::test(start_paused = true)]
    async fn an_answer_that_nobody_took_in_time_is_looked_up_anew() {
        let [old, new] = [9, 1].map(|n| SocketAddr::from(([127, 0, 0, n], 0)));
        let mut lookup = Lookup::default();
        let answered = tokio::spawn(async move { Ok(vec![old]) });
        *lookup.0.lock().await = Some((answered, Instant::now()));
        sleep(2 * KEPT).await;
        let name: Name = "127.0.0.1".parse().unwrap();
        assert_eq!(lookup.call(name).await.unwrap().as_slice(), [new]);
    }
}
