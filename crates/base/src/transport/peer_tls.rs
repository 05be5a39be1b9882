//! The TLS settings for connections between a cluster's nodes. The node file provides them, and the
//! store builds its server and client configurations from them.

use std::path::PathBuf;

use rustls::{ClientConfig, ServerConfig};

use super::tls::{ClientFiles, ReloadingTls, ServerFiles, TlsError};

/// The paths of a node's certificate, its key, and the CA that it trusts. All are PEM files.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PeerTls {
    /// The node's certificate, followed by its chain up to the CA.
    pub cert: PathBuf,
    /// The certificate's private key.
    pub key: PathBuf,
    /// The CA that signs every node's certificate.
    pub ca: PathBuf,
    /// Whether clients must present a certificate that the CA has signed (mutual TLS).
    pub verify_clients: bool,
}

impl PeerTls {
    /// Loads the configuration for accepting connections.
    pub fn server(&self) -> Result<ReloadingTls<ServerFiles, ServerConfig>, TlsError> {
        ReloadingTls::new(ServerFiles {
            cert: self.cert.clone(),
            key: self.key.clone(),
            client_ca: self.verify_clients.then(|| self.ca.clone()),
        })
    }

    /// Loads the configuration for connecting to other nodes.
    pub fn client(&self) -> Result<ReloadingTls<ClientFiles, ClientConfig>, TlsError> {
        ReloadingTls::new(ClientFiles {
            ca: Some(self.ca.clone()),
            identity: Some((self.cert.clone(), self.key.clone())),
            server_name: None,
        })
    }
}
