//! Opens all of a process's listening sockets before any of them accepts a connection.
//!
//! An inherited socket may have clients in its backlog, and another process may be serving it too.
//! If this process accepted those clients and then failed to start, their connections would be
//! lost.

use std::net::SocketAddr;

use ferry_base::transport::{Listener, ServerTls};
use ferry_policy::Listen;
use tokio::net::TcpListener;

use super::StackError;

/// Listening sockets that have not accepted any connection yet.
pub(super) struct Sockets {
    /// The listeners for calls, in the policy's order.
    pub(super) listeners: Vec<(Listener, Option<ServerTls>)>,
    pub(super) admin: Option<(TcpListener, SocketAddr)>,
}

impl Sockets {
    /// Takes the inherited sockets that match these addresses, and binds the other addresses. Fails
    /// if an inherited socket is left over.
    pub(super) async fn open(
        listen: &[Listen],
        admin: Option<SocketAddr>,
    ) -> Result<Self, StackError> {
        let mut inherited = Listener::inherit().map_err(StackError::HandedOver)?;
        let mut listeners = Vec::with_capacity(listen.len());
        for (i, listen) in listen.iter().enumerate() {
            let listener = inherited.listen(&listen.address, listen.mode).await?;
            let tls = listen.tls.clone().map(ServerTls::new).transpose();
            let tls = tls.map_err(|error| StackError::ServerTls { i, error })?;
            listeners.push((listener, tls));
        }
        let admin = match admin {
            Some(address) => Some(inherited.tcp(address).await?),
            None => None,
        };
        inherited.are_all_taken().map_err(StackError::Unlisted)?;
        Ok(Self { listeners, admin })
    }
}
