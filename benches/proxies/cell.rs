//! Defines the *cells* of the proxy benchmark. A cell is one workload under which the proxies are
//! compared. Cells differ in the number of calls in flight, the message size, whether calls are
//! unary or streams, and the upstream.

use std::fmt;

use ferry_wire::frame::framed;
use serde::Serialize;

use super::{
    proxy::Side,
    upstream::{Kind, filled},
};
use crate::harness::h2load::Crowd;

/// Messages in a stream, in each direction.
const STREAM_MESSAGES: u64 = 16;
const SMALL: usize = 256;
const LARGE: usize = 64 << 10;
const CROWDS: [(u32, u32); 3] = [(16, 10), (4, 100), (1, 1)];

/// One workload under which the sides are compared.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
pub(crate) struct Cell {
    pub(crate) part: Part,
    /// The number of connections, and of streams on each.
    pub(crate) crowd: (u32, u32),
    /// The size of a message, in each direction.
    pub(crate) bytes: usize,
    pub(crate) messages: u64,
    pub(crate) upstream: Kind,
}

/// Comparisons that belong together. Each part can be run alone.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, clap::ValueEnum)]
#[serde(rename_all = "lowercase")]
pub(crate) enum Part {
    /// Calls of one message of 256 bytes; ferry batches them too, and holds them under the limit
    Small,
    /// Calls of one message of 64 KiB
    Large,
    /// Calls of 16 messages each way, of 256 bytes and of 64 KiB
    Streams,
    /// The small calls to a server like most, to see the CPU of proxy and server together
    Usual,
    /// The small calls to a real `ferry node`, with all processes on all cores
    Node,
}

impl Cell {
    /// Returns the cells of `part`.
    pub(crate) fn of(part: Part) -> Vec<Self> {
        let cell = |crowd, bytes, messages, upstream| Self {
            part,
            crowd,
            bytes,
            messages,
            upstream,
        };
        let small = |crowd| cell(crowd, SMALL, 1, Kind::Lean);
        match part {
            Part::Small => CROWDS.map(small).into(),
            Part::Large => vec![cell(CROWDS[1], LARGE, 1, Kind::Lean)],
            Part::Streams => [SMALL, LARGE]
                .map(|bytes| cell(CROWDS[1], bytes, STREAM_MESSAGES, Kind::Lean))
                .into(),
            Part::Usual => vec![cell(CROWDS[1], SMALL, 1, Kind::Usual)],
            Part::Node => [(16, 10), (8, 250)]
                .map(|crowd| cell(crowd, SMALL, 1, Kind::Node))
                .into(),
        }
    }

    /// Returns the sides that are compared in this cell. Batching applies only if a call is one
    /// small entry.
    pub(crate) fn sides(self) -> Vec<Side> {
        let takes_part = |side: &Side| match side {
            Side::Batching => !matches!(self.part, Part::Large | Part::Streams),
            Side::Limited => self.part == Part::Small,
            _ => true,
        };
        Side::ALL.into_iter().filter(takes_part).collect()
    }

    pub(crate) const fn alone(self) -> bool {
        matches!(self.crowd, (1, 1))
    }

    pub(crate) const fn h2load(self) -> Crowd {
        Crowd {
            connections: self.crowd.0,
            streams: self.crowd.1,
        }
    }

    /// Returns the body of a call. Each of its messages is a session in the single form.
    pub(crate) fn body(self) -> Vec<u8> {
        let client_id = b"bench-client-0001";
        let mut message = vec![0x12, client_id.len() as u8];
        message.extend_from_slice(client_id);
        message.extend(filled(0x1a, self.bytes - message.len()));
        framed(&message).repeat(self.messages as usize)
    }

    /// Returns the total size of a call's messages, without their gRPC prefixes.
    pub(crate) const fn message_bytes(self) -> u64 {
        self.bytes as u64 * self.messages
    }

    /// Returns the size of a session inside a batch, where it is a nested message.
    pub(crate) const fn entry_bytes(self) -> u64 {
        // One byte for the tag, two for the length.
        self.bytes as u64 + 3
    }

    /// Returns the size of a call's whole reply, including the gRPC prefixes.
    pub(crate) const fn reply_bytes(self) -> u64 {
        match self.upstream {
            Kind::Node => 5,
            _ => (self.bytes as u64 + 5) * self.messages,
        }
    }
}

impl fmt::Display for Cell {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.crowd {
            (1, 1) => f.write_str("one call at a time")?,
            (connections, streams) => write!(f, "{connections} × {streams}")?,
        }
        if self.messages > 1 {
            write!(f, ", streams of {}", self.messages)?;
        }
        match self.bytes {
            LARGE => f.write_str(", 64 KiB")?,
            bytes => write!(f, ", {bytes} B")?,
        }
        match self.upstream {
            Kind::Lean | Kind::Echo => Ok(()),
            Kind::Usual => f.write_str(", to tonic"),
            Kind::Node => f.write_str(", to ferry node"),
        }
    }
}
