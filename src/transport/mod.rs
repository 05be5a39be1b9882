//! What lies below HTTP/2: sockets of all kinds, and how bytes get onto them.

mod certificate;
mod endpoint;
mod graceful_close;
mod read_ahead;
mod socket;
mod tls;
mod write_buffer;

pub(crate) use certificate::common_name;
pub use endpoint::Endpoint;
pub(crate) use graceful_close::GracefulClose;
pub(crate) use read_ahead::ReadAhead;
pub(crate) use socket::{ACCEPT_PAUSE, BACKLOG, Stream, bind_tcp, set_keepalive};
pub use socket::{BindError, InheritedSockets, ListenAddress, Listener};
pub use tls::{ClientCertificate, ClientFiles, ServerFiles, ServerTls, TlsError};
pub(crate) use tls::{ReloadingTls, TlsFiles};
pub(crate) use write_buffer::{FlushAfterPoll, WriteBuffered};
