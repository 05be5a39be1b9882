//! TLS between the nodes of a cluster.
//!
//! Both ends show a certificate of the cluster's authority, unless
//! `verify_clients` is off. So a node without one can neither append nor vote,
//! and `ferry cluster` needs one too. Changed files are read again for the next
//! connection: a node whose certificate runs out needs no restart.

use std::{path::PathBuf, time::Duration};

use futures_util::{Stream, StreamExt as _};
use rustls::{ClientConfig, ServerConfig};
use tokio::{net::TcpStream, time::timeout};
use tokio_rustls::{TlsAcceptor, server};

pub use crate::transport::TlsError;
use crate::transport::{ClientFiles, ReloadingTls, ServerFiles};

/// How many handshakes may be under way at once, and how long each may take.
const HANDSHAKES_MAX: usize = 256;
const HANDSHAKE: Duration = Duration::from_secs(10);

/// The certificate files of a node, and the authority that it trusts, all in
/// PEM.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PeerTls {
    /// The node's certificate, followed by its chain up to the authority.
    pub cert: PathBuf,
    /// Its private key.
    pub key: PathBuf,
    /// The authority that signs every node's certificate.
    pub ca: PathBuf,
    /// Whether a caller has to show a certificate as well.
    pub verify_clients: bool,
}

impl PeerTls {
    /// The configuration of the end that listens.
    pub(crate) fn server(&self) -> Result<ReloadingTls<ServerFiles, ServerConfig>, TlsError> {
        ReloadingTls::new(ServerFiles {
            cert: self.cert.clone(),
            key: self.key.clone(),
            client_ca: self.verify_clients.then(|| self.ca.clone()),
        })
    }

    /// The configuration of the end that connects.
    pub(crate) fn client(&self) -> Result<ReloadingTls<ClientFiles, ClientConfig>, TlsError> {
        ReloadingTls::new(ClientFiles {
            ca: Some(self.ca.clone()),
            identity: Some((self.cert.clone(), self.key.clone())),
            server_name: None,
        })
    }
}

/// The callers of a listener whose TLS handshake succeeds; the others are
/// dropped.
pub(crate) fn secured<E>(
    incoming: impl Stream<Item = Result<TcpStream, E>>,
    tls: ReloadingTls<ServerFiles, ServerConfig>,
) -> impl Stream<Item = Result<server::TlsStream<TcpStream>, E>> {
    incoming
        .map(move |socket| {
            let tls = TlsAcceptor::from(tls.config());
            async move {
                let socket = match socket {
                    Ok(socket) => socket,
                    Err(error) => return Some(Err(error)),
                };
                match timeout(HANDSHAKE, tls.accept(socket)).await {
                    Ok(Ok(socket)) => Some(Ok(socket)),
                    Ok(Err(error)) => {
                        tracing::debug!(%error, "the peer did not use TLS");
                        None
                    }
                    Err(_) => None,
                }
            }
        })
        .buffer_unordered(HANDSHAKES_MAX)
        .filter_map(std::future::ready)
}
