//! The sockets of a process: all of them are open before anybody is let in.
//!
//! A socket that was handed over may have clients in line, and another process that serves them. A
//! process that cannot start must take none of them with it.

use std::net::SocketAddr;

use ferry_base::transport::{Listener, ServerTls};
use ferry_policy::Listen;
use tokio::net::TcpListener;

use super::StackError;

/// Sockets that listen, and from which nobody has been accepted.
pub(super) struct Sockets {
    /// In the order of the policy.
    pub(super) listeners: Vec<(Listener, Option<ServerTls>)>,
    pub(super) admin: Option<(TcpListener, SocketAddr)>,
}

impl Sockets {
    /// Takes what was handed over, and opens the rest.
    pub(super) async fn open(
        listen: &[Listen],
        admin: Option<SocketAddr>,
    ) -> Result<Self, StackError> {
        let mut inherited = Listener::inherit().map_err(StackError::HandedOver)?;
        let mut listeners = Vec::with_capacity(listen.len());
        for (i, Listen { address, tls }) in listen.iter().enumerate() {
            let listener = inherited.listen(address).await?;
            let tls = tls.clone().map(ServerTls::new).transpose();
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
