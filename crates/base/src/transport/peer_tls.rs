//! The TLS files of a node of a cluster.

use std::path::PathBuf;

use rustls::{ClientConfig, ServerConfig};

use super::tls::{ClientFiles, ReloadingTls, ServerFiles, TlsError};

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
    pub fn server(&self) -> Result<ReloadingTls<ServerFiles, ServerConfig>, TlsError> {
        ReloadingTls::new(ServerFiles {
            cert: self.cert.clone(),
            key: self.key.clone(),
            client_ca: self.verify_clients.then(|| self.ca.clone()),
        })
    }

    /// The configuration of the end that connects.
    pub fn client(&self) -> Result<ReloadingTls<ClientFiles, ClientConfig>, TlsError> {
        ReloadingTls::new(ClientFiles {
            ca: Some(self.ca.clone()),
            identity: Some((self.cert.clone(), self.key.clone())),
            server_name: None,
        })
    }
}
