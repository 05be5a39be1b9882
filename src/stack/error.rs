//! The errors of starting a stack, or of applying a reloaded policy to it.

use ferry_base::transport::{BindError, TlsError};
use ferry_proxy::telemetry::TracesError;

/// The error message for a command or policy that needs the store, in a build without it.
pub(crate) const NO_STORE: &str = "this is the sidecar build of ferry, which has no store; use the \
                                   full build (the .deb, or cargo's default features)";

const NO_GROUP: &str = match cfg!(feature = "store") {
    true => "no Raft group is open; name endpoints, or restart ferry",
    false => NO_STORE,
};

/// The reason why a stack could not be started, or a policy could not be applied.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum StackError {
    /// An address cannot be listened on.
    #[error(transparent)]
    Listen(#[from] BindError),
    /// An inherited file descriptor is not a listening socket.
    #[error("LISTEN_FDS: {0}; pass sockets that listen, or none")]
    HandedOver(#[source] std::io::Error),
    /// An inherited socket matches neither a listener's address nor the admin address.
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
        /// The problem with the listener's TLS files.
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
    /// The policy batches a method that is not a write of the embedded store.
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
