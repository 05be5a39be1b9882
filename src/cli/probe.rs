//! `ferry probe`: a health check for images that have neither a shell nor an HTTP client.

use std::{net::SocketAddr, process::ExitCode, time::Duration};

use anyhow::{Context as _, Result, anyhow, bail};
use ferry_base::printable::printable;
use tokio::{
    io::{AsyncReadExt as _, AsyncWriteExt as _},
    net::TcpStream,
    time::timeout,
};

const TIMEOUT: Duration = Duration::from_secs(3);
const MAX_REPLY_BYTES: u64 = 8 << 10;
/// The advice for an address that does not speak HTTP/1.1. `ferry snapshot` uses it too.
pub(super) const WHICH_ADDRESS: &str =
    "check that this is the admin address, which ferry prints after `admin on` when it starts";

/// The flags of `ferry probe`.
#[derive(Debug, clap::Args)]
pub(super) struct Probe {
    /// The admin address of the ferry to ask
    #[arg(long, value_name = "ADDRESS", default_value = "127.0.0.1:9901", value_parser = super::listen_address)]
    admin: SocketAddr,
    /// Ask only whether the process is alive, not whether it can serve calls
    #[arg(long)]
    live: bool,
}

impl Probe {
    pub(super) async fn run(self) -> Result<ExitCode> {
        let path = if self.live { "/live" } else { "/ready" };
        let reply = timeout(TIMEOUT, get(self.admin, path)).await;
        let reply = reply.unwrap_or_else(|elapsed| Err(elapsed.into()));
        let reply = reply.with_context(|| format!("no answer from {}", self.admin))?;
        let (head, body) = reply.split_once("\r\n\r\n").unwrap_or((&reply, ""));
        let code = head.split(' ').nth(1);
        if !head.starts_with("HTTP/") || code == Some("505") {
            bail!("{} does not speak HTTP/1.1; {WHICH_ADDRESS}", self.admin);
        }
        let body = printable(body.trim());
        if code != Some("200") {
            bail!("{}{path}: {body}", self.admin);
        }
        super::print_line(body)?;
        Ok(ExitCode::SUCCESS)
    }
}

async fn get(address: SocketAddr, path: &str) -> Result<String> {
    let mut socket = TcpStream::connect(address).await?;
    let request = format!("GET {path} HTTP/1.1\r\nhost: {address}\r\nconnection: close\r\n\r\n");
    socket.write_all(request.as_bytes()).await?;
    let mut reply = Vec::new();
    let read = socket.take(MAX_REPLY_BYTES).read_to_end(&mut reply).await;
    read.map_err(|error| anyhow!("{error}; {WHICH_ADDRESS}"))?;
    Ok(String::from_utf8_lossy(&reply).into_owned())
}
