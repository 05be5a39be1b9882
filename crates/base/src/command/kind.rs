//! The kinds of write that a Raft group can apply, with their methods, field numbers and replies.
//! The store and the policy loader both take these facts from here.

use super::{CommandError, IDENTIFIED, VERSION, write_id};

/// The kind of write that a command holds. The discriminant is the second byte of its header.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Kind {
    /// `CreateSessionRequest` in its batch form.
    CreateSession = 1,
    /// `DeleteSessionRequest` in its batch form.
    DeleteSession = 2,
    /// `SetSubscribeRequest` in its batch form.
    SetSubscribe = 3,
    /// `DeleteSubscribeRequest` in its batch form.
    DeleteSubscribe = 4,
    /// `SaveOffsetDataRequest`.
    SaveOffsetData = 5,
    /// `SetRequest` in its batch form.
    Set = 6,
    /// `DeleteRequest` in its batch form.
    Delete = 7,
}

/// An empty reply message, for writes that only report success.
const EMPTY: &[u8] = b"";
/// `SaveOffsetDataReply` with `committed` (field 1) true.
const COMMITTED: &[u8] = b"\x08\x01";

impl Kind {
    /// Every kind.
    pub const ALL: [Self; 7] = [
        Self::CreateSession,
        Self::DeleteSession,
        Self::SetSubscribe,
        Self::DeleteSubscribe,
        Self::SaveOffsetData,
        Self::Set,
        Self::Delete,
    ];

    /// Returns the method whose requests are of this kind, as `package.Service/Method`.
    #[must_use]
    pub const fn selector(self) -> &'static str {
        match self {
            Self::CreateSession => "meta.service.mqtt.MqttService/CreateSession",
            Self::DeleteSession => "meta.service.mqtt.MqttService/DeleteSession",
            Self::SetSubscribe => "meta.service.mqtt.MqttService/SetSubscribe",
            Self::DeleteSubscribe => "meta.service.mqtt.MqttService/DeleteSubscribe",
            Self::SaveOffsetData => "meta.service.common.MetaServiceService/SaveOffsetData",
            Self::Set => "meta.service.common.MetaServiceService/Set",
            Self::Delete => "meta.service.common.MetaServiceService/Delete",
        }
    }

    /// Returns the kind of the method that `selector` names, or `None` if that method is not one of
    /// the store's writes.
    #[must_use]
    pub fn of_selector(selector: &str) -> Option<Self> {
        Self::ALL
            .into_iter()
            .find(|kind| kind.selector() == selector)
    }

    /// Returns the number of the request's field that holds the entries.
    #[must_use]
    pub const fn batched_field(self) -> u32 {
        match self {
            Self::CreateSession => 1,
            Self::SaveOffsetData => 2,
            Self::DeleteSession
            | Self::SetSubscribe
            | Self::DeleteSubscribe
            | Self::Set
            | Self::Delete => 1_000,
        }
    }

    /// Returns the numbers of the fields that select an entry's Raft group, in the order in which
    /// they are hashed. A policy cannot change them, because a later read or delete must reach the
    /// same group.
    #[must_use]
    pub const fn group_key(self) -> &'static [u32] {
        match self {
            // A client's sessions and subscriptions are in the same group.
            Self::CreateSession
            | Self::SetSubscribe
            | Self::DeleteSubscribe
            | Self::Set
            | Self::Delete => &[1],
            Self::DeleteSession => &[2],
            // Tenant, then consumer group.
            Self::SaveOffsetData => &[3, 1],
        }
    }

    /// Returns the numbers of the fields that identify an entry's record. None of these fields may
    /// be empty.
    #[must_use]
    pub const fn names(self) -> &'static [u32] {
        match self {
            Self::CreateSession | Self::SaveOffsetData | Self::Set | Self::Delete => &[1],
            Self::DeleteSession => &[2],
            Self::SetSubscribe | Self::DeleteSubscribe => &[1, 2],
        }
    }

    /// Returns the path of the field whose presence makes a write conditional, as field numbers
    /// from the request downwards. Returns `None` if this kind is never conditional.
    ///
    /// A failed condition cancels the whole command, so a conditional write must not share a
    /// command with other calls.
    #[must_use]
    pub const fn condition(self) -> Option<[u32; 3]> {
        match self {
            Self::SaveOffsetData => Some([2, 2, 6]),
            _ => None,
        }
    }

    /// Returns the encoded reply that each caller gets when a command of this kind takes effect.
    #[must_use]
    pub const fn reply(self) -> &'static [u8] {
        match self {
            Self::SaveOffsetData => COMMITTED,
            _ => EMPTY,
        }
    }
}

/// Splits an encoded command into its kind and its message, skipping the write id if there is one.
pub(super) fn parse(encoded: &[u8]) -> Result<(Kind, &[u8]), CommandError> {
    let [version, kind, message @ ..] = encoded else {
        return Err(CommandError::Malformed);
    };
    let known = Kind::ALL.into_iter().find(|known| *known as u8 == *kind);
    match known {
        Some(known) if *version == VERSION => Ok((known, message)),
        Some(known) if *version == IDENTIFIED && message.len() >= write_id::LEN => {
            Ok((known, &message[write_id::LEN..]))
        }
        _ => Err(CommandError::Foreign {
            version: *version,
            kind: *kind,
        }),
    }
}
