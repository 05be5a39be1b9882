//! The reasons why a policy could not be put into service.

use ferry_base::transport::{BindError, TlsError};
use ferry_proxy::telemetry::TracesError;

/// What a command or a policy that needs the store is told in a build without it.
pub(crate) const NO_STORE: &str = "this is the sidecar build of ferry, which has no store; use the \
                                   full build (the .deb, or cargo's default features)";

const NO_GROUP: &str = match cfg!(feature = "store") {
    true => "no Raft group is open; name endpoints, or restart ferry",
    false => NO_STORE,
};

/// Why nothing was started.
#[derive(Debug, thiserror::Error)]
pub enum StackError {
    /// An address cannot be listened on.
    #[error(transparent)]
    Listen(#[from] BindError),
    /// A descriptor that was handed over is not a listening socket.
    #[error("LISTEN_FDS: {0}; pass sockets that listen, or none")]
    HandedOver(#[source] std::io::Error),
    /// A socket that was handed over belongs to no listener.
    #[error(
        "LISTEN_FDS: {0}: neither listen nor admin has this address; set one of them to it, or do \
         not pass this socket"
    )]
    Unlisted(String),
    /// A listener's TLS has no usable key or certificate.
    #[error("listen[{i}].{error}")]
    ServerTls {
        /// The index of the listener in the policy.
        i: usize,
        /// What is wrong with its files.
        error: TlsError,
    },
    /// The upstream's TLS has no usable key or certificate.
    #[error("upstream.{0}")]
    Tls(#[from] TlsError),
    /// The embedded groups cannot be opened.
    #[cfg(feature = "store")]
    #[error(transparent)]
    Open(#[from] ferry_store::OpenError),
    /// A metric was registered twice in one registry.
    #[error("metrics: {0}")]
    Metrics(#[from] prometheus::Error),
    /// The spans cannot be sent to the configured collector.
    #[error(transparent)]
    Traces(#[from] TracesError),
    /// The embedded groups have no write for a method.
    #[error(
        "method {path}: the embedded groups have no such write; name endpoints in the policy's \
         upstream"
    )]
    NotEmbedded {
        /// The method's path.
        path: String,
    },
    /// The policy's upstream is embedded, but no group is open.
    #[error("upstream: embedded, but {NO_GROUP}")]
    NoGroup,
}
