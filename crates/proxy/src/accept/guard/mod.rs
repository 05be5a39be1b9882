//! Guards against clients that flood an HTTP/2 connection. `connection/` wraps each socket in a
//! [`FrameMonitor`], which sees the client's frames before h2 does.

mod abuse;
mod http2_frames;
mod monitor;

pub(crate) use abuse::Abuse;
pub(crate) use monitor::FrameMonitor;
