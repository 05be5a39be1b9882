//! The address of an upstream's endpoint, as the policy gives it and the connection pool dials it.

use std::{fmt, path::PathBuf};

use http::{Uri, uri::Scheme};
use rustls::pki_types::ServerName;

/// One of an upstream's endpoints.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Endpoint {
    /// `http://HOST:PORT`, or `https://HOST:PORT` for TLS.
    Url(Uri),
    /// A Unix socket.
    Unix(PathBuf),
}

impl Endpoint {
    /// Returns whether connections to this endpoint use TLS.
    #[must_use]
    pub fn is_secure(&self) -> bool {
        matches!(self, Self::Url(uri) if uri.scheme() == Some(&Scheme::HTTPS))
    }

    /// Returns the host, without the brackets of an IPv6 address, or `None` for a Unix socket.
    pub fn host(&self) -> Option<&str> {
        let Self::Url(uri) = self else { return None };
        let host = uri.host()?;
        Some(host.trim_start_matches('[').trim_end_matches(']'))
    }

    /// Returns the name that the server's certificate must have by default, which is the host.
    /// Returns `None` for a Unix socket, or if the host is neither a valid DNS name nor an IP
    /// address.
    pub fn server_name(&self) -> Option<ServerName<'static>> {
        ServerName::try_from(self.host()?.to_owned()).ok()
    }
}

impl fmt::Display for Endpoint {
    fn fmt(&self, to: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Url(uri) => {
                let scheme = uri.scheme_str().unwrap_or("http");
                let authority = uri.authority().map_or("", |authority| authority.as_str());
                write!(to, "{scheme}://{authority}")
            }
            Self::Unix(path) => write!(to, "unix:{}", path.display()),
        }
    }
}
