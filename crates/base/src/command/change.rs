//! The changes that a command asks for, sliced out of its message.

use super::{
    CommandError,
    field::{each, fields, last_of},
    kind::Kind,
};

/// One change to one of the tables.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Change<'a> {
    /// Store this session, in place of any earlier one.
    PutSession {
        /// The session's key.
        client_id: &'a [u8],
        /// The session, opaque here.
        session: &'a [u8],
    },
    /// Forget the session, if there is one.
    DeleteSession {
        /// The session's key.
        client_id: &'a [u8],
    },
    /// Store this subscription, in place of any earlier one of that path.
    PutSubscription {
        /// The client that it belongs to.
        client_id: &'a [u8],
        /// The path that it subscribes to.
        path: &'a [u8],
        /// The subscription, opaque here.
        subscribe: &'a [u8],
    },
    /// Forget the subscription, if there is one.
    DeleteSubscription {
        /// The client that it belongs to.
        client_id: &'a [u8],
        /// The path that it subscribes to.
        path: &'a [u8],
    },
    /// Store a consumer group's offset in one shard.
    SaveOffset {
        /// The tenant that owns the group.
        tenant: &'a [u8],
        /// The consumer group.
        group: &'a [u8],
        /// The shard and the offset.
        record: OffsetRecord<'a>,
    },
    /// Store this value, in place of any earlier one.
    PutValue {
        /// Its key.
        key: &'a [u8],
        /// The value, opaque here.
        value: &'a [u8],
    },
    /// Forget the value, if there is one.
    DeleteValue {
        /// Its key.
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
    /// If this is set and is not the offset stored so far, the whole command
    /// has no effect.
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

/// Visits the offsets of one consumer group. Its name may come after them in
/// the message, so it is read first.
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
