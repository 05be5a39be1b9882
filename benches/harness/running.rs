//! Helpers for the child processes of a benchmark: a guard that kills the process, and a free port.

use std::{
    net::{SocketAddr, TcpListener},
    process::Child,
};

use anyhow::Result;

/// A process that is killed when this is dropped.
pub(crate) struct Process(pub(crate) Child);

impl Drop for Process {
    fn drop(&mut self) {
        // An error only means that the process has already exited.
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}

/// Returns a loopback address whose port is currently free. The port is not reserved.
pub(crate) fn free_port() -> Result<SocketAddr> {
    Ok(TcpListener::bind("127.0.0.1:0")?.local_addr()?)
}
