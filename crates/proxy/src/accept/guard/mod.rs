//! What a connection's frames may cost, before HTTP/2 sees them.

mod abuse;
mod http2_frames;
mod monitor;

pub(crate) use abuse::Abuse;
pub(crate) use monitor::FrameMonitor;
