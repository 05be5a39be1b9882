//! Starts the upstreams of the proxy benchmark as child processes, and reads their counters. Also
//! implements the hidden subcommand `serve`, which the lean and the tonic upstream run in.

use std::{net::SocketAddr, path::Path, thread, time::Duration};

use anyhow::{Result, bail};
use clap::ValueEnum;
use serde::{Deserialize, Serialize};
use tokio::runtime::Builder;

use super::{lean, usual};
use crate::harness::{
    asked::Asked,
    child::cpu_of,
    h2load::on_core,
    served::{Served, THIS_BUILD},
};

/// How many pauses the upstream gets to count calls that were answered.
const COUNT_PATIENCE: u32 = 200;
const PAUSE: Duration = Duration::from_millis(5);

/// What kind of server it is.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, ValueEnum)]
#[serde(rename_all = "lowercase")]
pub(crate) enum Kind {
    /// HTTP/2 implemented by hand, which costs next to nothing a call.
    Lean,
    /// A plain tonic server, which decodes each call.
    Usual,
    /// The lean server, which answers each call with its request.
    Echo,
    /// `ferry node`, which syncs each write to the disk.
    #[value(skip)]
    Node,
}

/// Arguments of the hidden subcommand.
#[derive(Debug, clap::Args)]
pub(crate) struct Serve {
    kind: Kind,
    /// Bytes of each reply's message.
    #[arg(long)]
    reply_bytes: usize,
}

/// A server's counters since its start.
#[derive(Clone, Copy, Debug, Default, Serialize, Deserialize)]
pub(crate) struct Counted {
    /// Calls whose request has ended.
    pub(crate) calls: u64,
    pub(crate) messages: u64,
    pub(crate) message_bytes: u64,
    /// Sessions in the calls; `None` if the server does not decode them.
    pub(crate) entries: Option<u64>,
}

impl Serve {
    pub(crate) fn run(&self) -> Result<()> {
        let runtime = Builder::new_current_thread().enable_all().build()?;
        match self.kind {
            Kind::Lean => runtime.block_on(lean::serve(Some(self.reply_bytes))),
            Kind::Echo => runtime.block_on(lean::serve(None)),
            Kind::Usual => runtime.block_on(usual::serve(self.reply_bytes)),
            Kind::Node => bail!("ferry node is a program of its own"),
        }
    }
}

/// Returns a reply of `bytes` bytes, which must be at least 2. Its only field is unknown to
/// RobustMQ's schema, so every client decodes it without an error.
pub(crate) fn reply(bytes: usize) -> Vec<u8> {
    filled(0x7a, bytes)
}

/// Returns a message of `bytes` bytes, which consists of one length-delimited field with this
/// `tag`. The message is one byte shorter if no length fits exactly, as for 130 bytes.
pub(crate) fn filled(tag: u8, bytes: usize) -> Vec<u8> {
    let mut message = vec![tag];
    let mut length = bytes.saturating_sub(2);
    // The length itself takes up bytes.
    while 1 + prost::encoding::encoded_len_varint(length as u64) + length > bytes {
        length -= 1;
    }
    prost::encoding::encode_varint(length as u64, &mut message);
    message.resize(message.len() + length, b'r');
    message
}

/// A running upstream.
pub(crate) enum Upstream {
    Own(Asked),
    Node(Served),
}

impl Upstream {
    /// Starts an upstream that is pinned to `core`. A `ferry node` is not pinned, and keeps its
    /// data in `home`.
    pub(crate) fn start(kind: Kind, reply_bytes: usize, core: usize, home: &Path) -> Result<Self> {
        let Some(name) = kind.to_possible_value() else {
            return Served::start(Path::new(THIS_BUILD), "node", home).map(Self::Node);
        };
        let mut command = on_core(core, std::env::current_exe()?);
        command
            .arg("serve")
            .arg(name.get_name())
            .args(["--reply-bytes", &reply_bytes.to_string()]);
        Asked::start(command, name.get_name()).map(Self::Own)
    }

    pub(crate) const fn address(&self) -> SocketAddr {
        match self {
            Self::Own(asked) => asked.address,
            Self::Node(node) => node.address,
        }
    }

    pub(crate) fn counted(&mut self) -> Result<Counted> {
        match self {
            Self::Own(asked) => asked.counted(),
            // It has one group, so each call is one proposal.
            Self::Node(node) => Ok(Counted {
                calls: node.metric("ferry_raft_write_seconds_count")? as u64,
                ..Counted::default()
            }),
        }
    }

    /// Polls the upstream's counters until `whole` accepts them, and returns them. Fails after
    /// `COUNT_PATIENCE` polls.
    pub(crate) fn counted_when(&mut self, whole: impl Fn(&Counted) -> bool) -> Result<Counted> {
        for _ in 0..COUNT_PATIENCE {
            let counted = self.counted()?;
            if whole(&counted) {
                return Ok(counted);
            }
            thread::sleep(PAUSE);
        }
        bail!(
            "not every call that was answered reached the upstream, or some did twice: it has \
             {:?}; no figure is taken from this",
            self.counted()?
        )
    }

    pub(crate) fn cpu(&self) -> Result<Duration> {
        cpu_of(match self {
            Self::Own(asked) => asked.id(),
            Self::Node(node) => node.id(),
        })
    }

    pub(crate) fn end(self) -> Result<()> {
        match self {
            Self::Own(asked) => asked.end(),
            Self::Node(node) => node.stop(),
        }
    }
}
