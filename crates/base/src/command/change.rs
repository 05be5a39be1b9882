//! Reads the changes that a command makes to the store's tables, as slices of the command's
//! message. The state machine receives them through `Command::changes`.

use super::{
    CommandError,
    field::{each, fields, last_of},
    kind::Kind,
};

/// One change to one of the store's tables.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Change<'a> {
    /// Stores a client's session, replacing any earlier one.
    PutSession {
        /// The session's key.
        client_id: &'a [u8],
        /// The session, which the store treats as opaque bytes.
        session: &'a [u8],
    },
    /// Deletes a client's session, if it exists.
    DeleteSession {
        /// The session's key.
        client_id: &'a [u8],
    },
    /// Stores a subscription, replacing any earlier one with the same client and path.
    PutSubscription {
        /// The subscribing client.
        client_id: &'a [u8],
        /// The subscribed path.
        path: &'a [u8],
        /// The subscription, which the store treats as opaque bytes.
        subscribe: &'a [u8],
    },
    /// Deletes a subscription, if it exists.
    DeleteSubscription {
        /// The subscribing client.
        client_id: &'a [u8],
        /// The subscribed path.
        path: &'a [u8],
    },
    /// Stores a consumer group's offset in one shard.
    SaveOffset {
        /// The tenant that owns the group.
        tenant: &'a [u8],
        /// The consumer group.
        group: &'a [u8],
        /// The shard and the offset.
        record: OffsetRecord<'a>,
    },
    /// Stores a value, replacing any earlier one under the same key.
    PutValue {
        /// The key.
        key: &'a [u8],
        /// The value, which the store treats as opaque bytes.
        value: &'a [u8],
    },
    /// Deletes a value, if it exists.
    DeleteValue {
        /// The key.
        key: &'a [u8],
    },
}

/// A consumer group's offset in one shard.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct OffsetRecord<'a> {
    /// The shard.
    pub shard_name: &'a [u8],
    /// The topic, if the shard's name does not identify it.
    pub topic: &'a [u8],
    /// The topic's partition.
    pub partition: u32,
    /// The offset.
    pub offset: u64,
    /// The offset that the caller expects to be stored. If this is set and differs from the stored
    /// offset, the whole command has no effect.
    pub expected: Option<u64>,
}

/// Calls `visit` for each change in `message`, in order.
pub(super) fn visit<'a>(
    kind: Kind,
    message: &'a [u8],
    mut visit: impl FnMut(Change<'a>),
) -> Result<(), CommandError> {
    each(message, kind.batched_field(), |entry| {
        match kind {
            Kind::CreateSession => {
                let [client_id, session] = last_of(entry, [1, 2])?;
                visit(Change::PutSession { client_id, session });
            }
            Kind::DeleteSession => {
                let [client_id] = last_of(entry, [2])?;
                visit(Change::DeleteSession { client_id });
            }
            Kind::SetSubscribe => {
                let [client_id, path, subscribe] = last_of(entry, [1, 2, 3])?;
                visit(Change::PutSubscription {
                    client_id,
                    path,
                    subscribe,
                });
            }
            Kind::DeleteSubscribe => {
                let [client_id, path] = last_of(entry, [1, 2])?;
                visit(Change::DeleteSubscription { client_id, path });
            }
            Kind::SaveOffsetData => offsets(entry, &mut visit)?,
            Kind::Set => {
                let [key, value] = last_of(entry, [1, 2])?;
                visit(Change::PutValue { key, value });
            }
            Kind::Delete => {
                let [key] = last_of(entry, [1])?;
                visit(Change::DeleteValue { key });
            }
        }
        Ok(())
    })
}

/// Calls `visit` for each offset in `entry`, which holds those of one consumer group. The group's
/// name and tenant are read in a first pass, because they may follow the offsets in the message.
fn offsets<'a>(entry: &'a [u8], visit: &mut impl FnMut(Change<'a>)) -> Result<(), CommandError> {
    let [group, tenant] = last_of(entry, [1, 3])?;
    each(entry, 2, |encoded| {
        let mut record = OffsetRecord::default();
        for field in fields(encoded) {
            let field = field?;
            match field.number() {
                2 => record.shard_name = field.bytes()?,
                3 => record.offset = field.varint()?,
                4 => record.topic = field.bytes()?,
                // Truncated to 32 bits, as every decoder of a uint32 does.
                5 => record.partition = field.varint()? as u32,
                6 => record.expected = Some(field.varint()?),
                _ => {}
            }
        }
        visit(Change::SaveOffset {
            tenant,
            group,
            record,
        });
        Ok(())
    })
}
