//! TLS between the nodes of a cluster.
//!
//! Both ends show a certificate of the cluster's authority, unless
//! `verify_clients` is off. So a node without one can neither append nor vote,
//! and `ferry cluster` needs one too. Changed files are read again for the next
//! connection: a node whose certificate runs out needs no restart.

use std::time::Duration;

use ferry_base::transport::{ReloadingTls, ServerFiles};
use futures_util::{Stream, StreamExt as _};
use rustls::ServerConfig;
use tokio::{net::TcpStream, time::timeout};
use tokio_rustls::{TlsAcceptor, server};

/// How many handshakes may be under way at once, and how long each may take.
const HANDSHAKES_MAX: usize = 256;
const HANDSHAKE: Duration = Duration::from_secs(10);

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
