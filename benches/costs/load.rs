//! Generates the load for the benchmark of costs: a closed loop of gRPC calls, whose messages and
//! metadata vary from call to call. `h2load` can only repeat one request.

use std::{
    io::Write as _,
    iter::repeat_with,
    net::SocketAddr,
    sync::{
        Arc,
        atomic::{AtomicUsize, Ordering::Relaxed},
    },
    time::{Duration, Instant},
};

use anyhow::{Context, Result, ensure};
use bytes::Bytes;
use ferry_wire::frame::framed;
use flate2::{Compression, write::GzEncoder};
use h2::client::SendRequest;
use http::{HeaderMap, HeaderName, Request, Uri};
use rustls::{
    ClientConfig, RootCertStore,
    client::Resumption,
    crypto::{CryptoProvider, ring::kx_group},
    pki_types::CertificateDer,
};
use tokio::{
    io::{AsyncRead, AsyncWrite},
    net::TcpStream,
    task::JoinSet,
    time::timeout,
};
use tokio_rustls::TlsConnector;

use super::setup::{Metadata, Setup};

/// The total size of the distinct messages. For small ones, that gives far more keys than there are
/// calls in flight.
const MESSAGES_BYTES: usize = 4 << 20;
/// The number of distinct words in the messages' values, which lets them compress as text does.
const WORDS: usize = 500;
/// How long the calls in flight may take once the load has ended.
const PATIENCE: Duration = Duration::from_secs(30);
/// The receive window of a connection, which is large enough to hold no reply back.
const WINDOW: u32 = 1 << 30;

/// The calls of one setup.
pub(super) struct Load {
    setup: Setup,
    address: SocketAddr,
    uri: Uri,
    tls: Option<TlsConnector>,
    /// The calls take turns with `heads`, and with `bodies`.
    heads: Vec<HeaderMap>,
    bodies: Vec<Bytes>,
    calls: AtomicUsize,
}

impl Load {
    /// Prepares the calls for the proxy at `address`, which presents `certificate` if it uses TLS.
    pub(super) fn new(
        setup: Setup,
        address: SocketAddr,
        certificate: &CertificateDer<'static>,
    ) -> Result<Arc<Self>> {
        let mut random = fastrand::Rng::with_seed(1);
        let scheme = if setup.uses_tls { "https" } else { "http" };
        Ok(Arc::new(Self {
            setup,
            address,
            uri: format!("{scheme}://localhost/{}", setup.method()).parse()?,
            tls: setup.uses_tls.then(|| connector(certificate)).transpose()?,
            heads: heads(&setup, &mut random)?,
            bodies: bodies(&setup, &mut random)?,
            calls: AtomicUsize::new(0),
        }))
    }

    /// Opens the connections that stay open, which are none if each call has its own.
    pub(super) async fn open(&self) -> Result<Vec<SendRequest<Bytes>>> {
        let mut clients = Vec::new();
        while !self.setup.reconnects && clients.len() < self.setup.connections {
            clients.push(self.connect().await?);
        }
        Ok(clients)
    }

    /// Makes calls for `duration` on the `clients` from [`open`](Self::open), and returns their
    /// number. Fails unless all succeed.
    pub(super) async fn run(
        self: &Arc<Self>,
        clients: &[SendRequest<Bytes>],
        duration: Duration,
    ) -> Result<usize> {
        let (before, until) = (self.calls.load(Relaxed), Instant::now() + duration);
        let mut callers = JoinSet::new();
        for caller in 0..self.setup.connections * self.setup.streams {
            let client = clients.get(caller / self.setup.streams).cloned();
            let load = Arc::clone(self);
            callers.spawn(async move {
                while Instant::now() < until {
                    match &client {
                        Some(client) => load.call(client.clone()).await?,
                        None => load.call(load.connect().await?).await?,
                    }
                }
                anyhow::Ok(())
            });
        }
        let ended = timeout(duration + PATIENCE, callers.join_all()).await;
        let ended = ended.context("calls hang")?;
        ended.into_iter().collect::<Result<()>>()?;
        Ok(self.calls.load(Relaxed) - before)
    }

    async fn connect(&self) -> Result<SendRequest<Bytes>> {
        let socket = TcpStream::connect(self.address).await?;
        socket.set_nodelay(true)?;
        match &self.tls {
            Some(tls) => handshake(tls.connect("localhost".try_into()?, socket).await?).await,
            None => handshake(socket).await,
        }
    }

    async fn call(&self, client: SendRequest<Bytes>) -> Result<()> {
        let number = self.calls.fetch_add(1, Relaxed);
        let mut request = Request::post(self.uri.clone()).body(())?;
        *request.headers_mut() = self.heads[number % self.heads.len()].clone();
        let (response, mut upload) = client.ready().await?.send_request(request, false)?;
        upload.send_data(self.bodies[number % self.bodies.len()].clone(), true)?;
        let (head, mut body) = response.await?.into_parts();
        while let Some(data) = body.data().await {
            body.flow_control().release_capacity(data?.len())?;
        }
        let trailers = body.trailers().await?.unwrap_or(head.headers);
        let is_ok = trailers.get("grpc-status").is_some_and(|code| code == "0");
        ensure!(is_ok, "a call failed: {trailers:?}");
        Ok(())
    }
}

async fn handshake(
    socket: impl AsyncRead + AsyncWrite + Send + Unpin + 'static,
) -> Result<SendRequest<Bytes>> {
    let mut builder = h2::client::Builder::new();
    builder.initial_connection_window_size(WINDOW);
    let (client, connection) = builder.handshake(socket).await?;
    // If the connection fails, its calls report that.
    tokio::spawn(connection);
    Ok(client)
}

/// Returns a TLS client that never resumes a session. It offers the key exchanges in the order that
/// gRPC's clients use.
#[allow(deprecated, reason = "ring is the only provider here")]
fn connector(certificate: &CertificateDer<'static>) -> Result<TlsConnector> {
    let provider = CryptoProvider {
        kx_groups: vec![kx_group::X25519, kx_group::SECP256R1, kx_group::SECP384R1],
        ..rustls::crypto::ring::default_provider()
    };
    let mut roots = RootCertStore::empty();
    roots.add(certificate.clone())?;
    let mut config = ClientConfig::builder_with_provider(Arc::new(provider))
        .with_safe_default_protocol_versions()?
        .with_root_certificates(roots)
        .with_no_client_auth();
    config.alpn_protocols = vec![b"h2".to_vec()];
    config.resumption = Resumption::disabled();
    Ok(Arc::new(config).into())
}

fn word(random: &mut fastrand::Rng, length: usize) -> String {
    repeat_with(|| random.alphanumeric()).take(length).collect()
}

fn heads(setup: &Setup, random: &mut fastrand::Rng) -> Result<Vec<HeaderMap>> {
    let mut common = HeaderMap::new();
    common.insert("content-type", "application/grpc".parse()?);
    common.insert("te", "trailers".parse()?);
    if setup.is_compressed {
        common.insert("grpc-encoding", "gzip".parse()?);
    }
    let (name, values) = match setup.metadata {
        Metadata::None => return Ok(vec![common]),
        Metadata::Headers(count) => {
            for number in 0..count {
                let name = HeaderName::try_from(format!("x-costs-{number}"))?;
                common.insert(name, word(random, 32).parse()?);
            }
            return Ok(vec![common]);
        }
        Metadata::Tokens { count, bytes } => {
            let tokens = repeat_with(|| format!("Bearer {}", word(random, bytes)));
            ("authorization", Vec::from_iter(tokens.take(count)))
        }
        Metadata::Deadline => {
            let timeouts = (20_000..21_000).map(|millis| format!("{millis}m"));
            ("grpc-timeout", Vec::from_iter(timeouts))
        }
    };
    let head = |value: String| {
        let mut head = common.clone();
        head.insert(name, value.parse()?);
        Ok(head)
    };
    values.into_iter().map(head).collect()
}

/// Returns the framed requests. Each has one item, with a key of its own.
fn bodies(setup: &Setup, random: &mut fastrand::Rng) -> Result<Vec<Bytes>> {
    let words = Vec::from_iter((0..WORDS).map(|number| word(random, 3 + number % 7) + " "));
    let body = |number: usize| {
        let mut item = Vec::new();
        prost::encoding::string::encode(1, &format!("key-{number:08}"), &mut item);
        let text = repeat_with(|| words[random.usize(..WORDS)].bytes()).flatten();
        let value = Vec::from_iter(text.take(setup.bytes - item.len()));
        prost::encoding::bytes::encode(2, &value, &mut item);
        let mut message = Vec::new();
        prost::encoding::bytes::encode(1, &item, &mut message);
        if !setup.is_compressed {
            return Ok(framed(&message));
        }
        let mut encoder = GzEncoder::new(Vec::new(), Compression::default());
        encoder.write_all(&message)?;
        let mut body = framed(&encoder.finish()?).to_vec();
        body[0] = 1; // the compressed flag
        Ok(body.into())
    };
    (0..MESSAGES_BYTES / setup.bytes).map(body).collect()
}
