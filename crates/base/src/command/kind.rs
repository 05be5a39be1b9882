//! The writes that a group can apply: the one table of their method paths and
//! field numbers.

use super::{CommandError, IDENTIFIED, VERSION, write_id};

/// What a command does; the second byte of its header.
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

/// The empty reply, which says only that the write was done.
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

    /// The method whose requests are of this kind, as `package.Service/Method`.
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

    /// The kind of the method that `selector` names; `None` if a group has no
    /// such write.
    #[must_use]
    pub fn of_selector(selector: &str) -> Option<Self> {
        Self::ALL
            .into_iter()
            .find(|kind| kind.selector() == selector)
    }

    /// Number of the request field that holds its entries.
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

    /// Numbers of the entry's fields that decide its Raft group, in the order in
    /// which they are hashed. The node fixes them, not a policy: a later read or
    /// delete must find the same group.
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

    /// Numbers of the entry's fields that name its record. None of them may be empty.
    #[must_use]
    pub const fn names(self) -> &'static [u32] {
        match self {
            Self::CreateSession | Self::SaveOffsetData | Self::Set | Self::Delete => &[1],
            Self::DeleteSession => &[2],
            Self::SetSubscribe | Self::DeleteSubscribe => &[1, 2],
        }
    }

    /// The field whose presence makes a write conditional, as field numbers from
    /// the request down. A conditional write takes effect as a whole or not at
    /// all, so it shares a command with no other call.
    #[must_use]
    pub const fn condition(self) -> Option<[u32; 3]> {
        match self {
            Self::SaveOffsetData => Some([2, 2, 6]),
            _ => None,
        }
    }

    /// The reply to an applied command of this kind, the same for each of its
    /// callers.
    #[must_use]
    pub const fn reply(self) -> &'static [u8] {
        match self {
            Self::SaveOffsetData => COMMITTED,
            _ => EMPTY,
        }
    }
}

/// Splits an encoded command into the kind that its header names and its
/// message.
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
