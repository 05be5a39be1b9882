//! Commands: the writes that the store's Raft log holds and its state machine applies.
//!
//! A command is a two-byte header, an optional [`WriteId`], and the call's *unchanged* protobuf
//! message. The log stores the bytes that the proxy merged, and the state machine slices keys and
//! values out of them. Nothing is decoded into structs or copied on the way, since that would be
//! most of the cost of a small write.
//!
//! A malformed message fails only its own command: every replica finds the same error in the same
//! bytes, returns the same result, and applies none of the command. An unknown header stops the
//! Raft group, because skipping a write that a newer version applies would make the replicas
//! diverge permanently.

mod change;
mod expansion;
mod field;
mod kind;
mod write_id;

#[cfg(test)]
mod tests;

use std::fmt;

use bytes::Bytes;
use serde::{Deserialize, Deserializer, Serialize, Serializer};

pub use change::{Change, OffsetRecord};
pub use expansion::{Expansion, Oversized};
pub use kind::Kind;
pub use write_id::{WRITE_ID, WriteId};

/// The version byte of a header without a write id. A change in a command's meaning needs a new
/// version.
const VERSION: u8 = 1;
/// The version byte of a header that is followed by a [`WriteId`].
const IDENTIFIED: u8 = 2;

/// The length of the header in bytes, without a write id.
pub const HEADER_LEN: usize = 2;

/// The maximum length of a client id, path, name or key, in bytes. This is MQTT's own limit, since
/// MQTT's strings have a 16-bit length.
pub const NAME_MAX: usize = 65_535;

/// One encoded command: the header, an optional write id, and the message.
#[derive(Clone, PartialEq, Eq)]
pub struct Command(Bytes);

/// The outcome of applying a command.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Applied {
    /// The command took effect.
    Done,
    /// The message does not parse. None of the command took effect, on any replica.
    Malformed,
    /// A stored offset differed from the expected one, or the command's write id was too old to be
    /// checked for a duplicate. None of the command took effect.
    Conflict,
}

/// Why a command cannot be applied.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum CommandError {
    /// The command's message does not parse.
    #[error("the command does not parse: its message does not match its kind")]
    Malformed,
    /// This version of ferry does not know the command's header.
    #[error(
        "a command of version {version} and kind {kind}: it was written by another version of \
         ferry, and this one knows versions up to {IDENTIFIED}, kinds 1 to {kinds}; start the newer \
         one that wrote it", kinds = Kind::ALL.len()
    )]
    Foreign {
        /// The header's version byte.
        version: u8,
        /// The header's kind byte.
        kind: u8,
    },
}

impl Command {
    /// Returns the header to write in front of a message. A caller can then merge a batch directly
    /// behind the header, in the same buffer, and need not copy the batch again.
    #[must_use]
    pub const fn header(kind: Kind) -> [u8; HEADER_LEN] {
        [VERSION, kind as u8]
    }

    /// Returns the header, followed by `id` if one is given. A command with an id is applied at
    /// most once.
    pub fn header_with(kind: Kind, id: Option<&WriteId>) -> Vec<u8> {
        let mut header = Self::header(kind).to_vec();
        if let Some(id) = id {
            header[0] = IDENTIFIED;
            id.write(&mut header);
        }
        header
    }

    /// Returns the command's write id, if it has one.
    pub fn write_id(&self) -> Option<WriteId> {
        match &self.0[..] {
            [IDENTIFIED, _, id @ ..] => WriteId::read(id),
            _ => None,
        }
    }

    /// Returns the command's expansion, which is zero if its header is invalid.
    pub fn expansion(&self) -> Expansion {
        let parsed = kind::parse(&self.0);
        parsed.map_or_else(
            |_| Expansion::default(),
            |(kind, message)| Expansion::of(kind, message),
        )
    }

    /// Wraps bytes that begin with [`Command::header`] or [`Command::header_with`], without
    /// checking them. A malformed message is detected when the command is applied.
    #[must_use]
    pub const fn from_encoded(encoded: Bytes) -> Self {
        Self(encoded)
    }

    /// Returns the encoded command, including its header.
    #[must_use]
    pub const fn encoded(&self) -> &Bytes {
        &self.0
    }

    /// Returns the kind that the command's header names.
    ///
    /// # Errors
    /// If the header is truncated, or unknown to this version of ferry.
    pub fn kind(&self) -> Result<Kind, CommandError> {
        Ok(kind::parse(&self.0)?.0)
    }

    /// Calls `visit` for each change, in the order of the message.
    ///
    /// # Errors
    /// If the command does not parse, or its header is unknown to this version of ferry. `visit`
    /// may already have been called for the changes that precede the error, and the caller must
    /// discard those.
    pub fn changes<'a>(&'a self, visit: impl FnMut(Change<'a>)) -> Result<(), CommandError> {
        let (kind, message) = kind::parse(&self.0)?;
        change::visit(kind, message, visit)
    }
}

impl fmt::Debug for Command {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Command({} bytes)", self.0.len())
    }
}

impl fmt::Display for Command {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Debug::fmt(self, f)
    }
}

impl Serialize for Command {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        self.0.as_ref().serialize(serializer)
    }
}

impl<'de> Deserialize<'de> for Command {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        Ok(Self(Vec::<u8>::deserialize(deserializer)?.into()))
    }
}
