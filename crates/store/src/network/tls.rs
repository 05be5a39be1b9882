//! The server side of TLS between a cluster's nodes. `cluster/member.rs` wraps its peer listener
//! with [`secured`].
//!
//! The server presents a certificate from the cluster's CA, and so must the client unless
//! `verify_clients` is off. A node without such a certificate can then neither append nor vote, and
//! `ferry cluster` needs one too. Changed certificate files apply from the next connection, so
//! renewing a certificate needs no restart.

use std::time::Duration;

use ferry_base::transport::{PeerTls, ReloadingTls};
use futures_util::{Stream, StreamExt as _};
use rustls::ServerConfig;
use tokio::{net::TcpStream, time::timeout};
use tokio_rustls::{TlsAcceptor, server};

/// The most TLS handshakes in progress at once.
const HANDSHAKES_MAX: usize = 256;
/// The timeout for one TLS handshake.
const HANDSHAKE: Duration = Duration::from_secs(10);

/// Performs the TLS handshake on each `incoming` connection, and yields the connections for which
/// it succeeds. The others are dropped. Errors of the listener are passed on.
pub(crate) fn secured<E>(
    incoming: impl Stream<Item = Result<TcpStream, E>>,
    tls: ReloadingTls<PeerTls, ServerConfig>,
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
