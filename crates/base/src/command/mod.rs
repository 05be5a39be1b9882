//! What a log entry asks of the state machine, kept as the bytes that arrived.
//!
//! A command is a header of two bytes followed by the protobuf message of the
//! call, *unchanged*: the bytes that the sidecar merged are the bytes that the
//! log stores, and apply slices keys and values out of them. Nothing is decoded
//! into structs and nothing is copied on the way, which would be most of the
//! cost of a small write.
//!
//! A message that does not parse is not an error of the group: every replica
//! finds the same fault in the same bytes, gives the same answer and applies
//! none of it. A header that this version does not know is an error of the
//! group: skipping a write that a newer version applies would make the replicas
//! diverge for good.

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

/// The format of the header; raised when its meaning changes.
const VERSION: u8 = 1;
/// The format of a header that is followed by a [`WriteId`].
const IDENTIFIED: u8 = 2;

/// Length of the header in bytes.
pub const HEADER_LEN: usize = 2;

/// The longest client id, path, name or key that is accepted, in bytes. It is
/// MQTT's own bound, since MQTT's strings carry a 16-bit length.
pub const NAME_MAX: usize = 65_535;

/// One encoded command: header, then the message's bytes.
#[derive(Clone, PartialEq, Eq)]
pub struct Command(Bytes);

/// The outcome of applying a command.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Applied {
    /// It took effect.
    Done,
    /// It does not parse. None of it took effect, here or on any other replica.
    Malformed,
    /// An offset was not the one that it expected. None of it took effect.
    Conflict,
}

/// Why a command cannot be applied.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum CommandError {
    /// Its message does not parse.
    #[error("the command does not parse: its message does not match its kind")]
    Malformed,
    /// This version does not know its header.
    #[error(
        "a command of version {version} and kind {kind}: it was written by another version of \
         ferry, and this one knows versions up to {IDENTIFIED}, kinds 1 to {kinds}; start the newer \
         one that wrote it", kinds = Kind::ALL.len()
    )]
    Foreign {
        /// The version in its header.
        version: u8,
        /// The kind in its header.
        kind: u8,
    },
}

impl Command {
    /// The header to write in front of the message. A batch can then be merged
    /// behind it in one buffer and never has to be moved again.
    #[must_use]
    pub const fn header(kind: Kind) -> [u8; HEADER_LEN] {
        [VERSION, kind as u8]
    }

    /// The header of a command that is applied at most once if it has an `id`.
    pub fn header_with(kind: Kind, id: Option<&WriteId>) -> Vec<u8> {
        let mut header = Self::header(kind).to_vec();
        if let Some(id) = id {
            header[0] = IDENTIFIED;
            id.write(&mut header);
        }
        header
    }

    /// The id in its header, if it has one.
    pub fn write_id(&self) -> Option<WriteId> {
        match &self.0[..] {
            [IDENTIFIED, _, id @ ..] => WriteId::read(id),
            _ => None,
        }
    }

    /// What it expands to when it is applied.
    pub fn expansion(&self) -> Expansion {
        let parsed = kind::parse(&self.0);
        parsed.map_or_else(
            |_| Expansion::default(),
            |(kind, message)| Expansion::of(kind, message),
        )
    }

    /// Wraps bytes that begin with [`Command::header`]. They are not checked
    /// here: a message that does not parse is answered when it is applied.
    #[must_use]
    pub const fn from_encoded(encoded: Bytes) -> Self {
        Self(encoded)
    }

    /// The header and the message.
    #[must_use]
    pub const fn encoded(&self) -> &Bytes {
        &self.0
    }

    /// What the command does.
    ///
    /// # Errors
    /// If this version does not know its header.
    pub fn kind(&self) -> Result<Kind, CommandError> {
        Ok(kind::parse(&self.0)?.0)
    }

    /// Calls `visit` for each change, in the order of the message.
    ///
    /// # Errors
    /// If the bytes do not parse, or this version does not know their header.
    /// `visit` has then been called for the changes before the fault, which the
    /// caller must discard.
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
