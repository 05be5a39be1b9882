//! The layers below HTTP/2, for the proxy and the store: TCP and Unix sockets, TLS, CONNECT
//! proxies, and buffering of reads and writes.

mod certificate;
mod egress;
mod endpoint;
mod graceful_close;
mod peer_tls;
mod read_ahead;
mod socket;
mod tls;
mod verifier;
mod write_buffer;

pub use certificate::common_name;
pub use egress::{EgressProxy, Tunnel};
pub use endpoint::Endpoint;
pub use graceful_close::GracefulClose;
pub use peer_tls::PeerTls;
pub use read_ahead::ReadAhead;
pub use socket::{ACCEPT_PAUSE, BACKLOG, Stream, bind_tcp, set_keepalive};
pub use socket::{BindError, InheritedSockets, ListenAddress, Listener};
pub use tls::{ClientCertificate, ClientFiles, MAX_PEM_BYTES, ServerFiles, ServerTls, TlsError};
pub use tls::{ReloadingTls, ServerConfigs, TlsFiles};
pub use write_buffer::{FlushAfterPoll, WriteBuffered};
