//! The writes and reads of the key-value table, for `meta_service.rs`.

use std::ops::ControlFlow;

use ferry_base::{
    command::Kind,
    proto::meta::{DeleteRaw, DeleteRequest, GetPrefixReply, SetRaw, SetRequest},
};
use tonic::Status;

use super::{
    MetaService, Room, blocking, too_much,
    write::{Write, named},
};
use crate::group::ReadConsistency;

impl Write for SetRequest {
    type Raw = SetRaw;
    const KIND: Kind = Kind::Set;
    const BATCHED: &'static str = "entries";

    fn forms(self) -> (Option<SetRaw>, Vec<SetRaw>) {
        let Self {
            key,
            value,
            entries,
        } = self;
        let is_single = entries.is_empty() || !(key.is_empty() && value.is_empty());
        (is_single.then_some(SetRaw { key, value }), entries)
    }

    fn of(entries: Vec<SetRaw>) -> Self {
        Self {
            entries,
            ..Self::default()
        }
    }

    fn check(raw: &SetRaw) -> Result<(), String> {
        named("key", &raw.key, "value")
    }

    fn key(raw: &SetRaw) -> Vec<&[u8]> {
        vec![raw.key.as_bytes()]
    }
}

impl Write for DeleteRequest {
    type Raw = DeleteRaw;
    const KIND: Kind = Kind::Delete;
    const BATCHED: &'static str = "entries";

    fn forms(self) -> (Option<DeleteRaw>, Vec<DeleteRaw>) {
        let Self { key, entries } = self;
        let is_single = entries.is_empty() || !key.is_empty();
        (is_single.then_some(DeleteRaw { key }), entries)
    }

    fn of(entries: Vec<DeleteRaw>) -> Self {
        Self {
            entries,
            ..Self::default()
        }
    }

    fn check(raw: &DeleteRaw) -> Result<(), String> {
        named("key", &raw.key, "value")
    }

    fn key(raw: &DeleteRaw) -> Vec<&[u8]> {
        vec![raw.key.as_bytes()]
    }
}

/// Returns the value of `key`, if it has one.
pub(super) async fn of_key(
    service: &MetaService,
    consistency: ReadConsistency,
    key: String,
) -> Result<Option<String>, Status> {
    named("key", &key, "value").map_err(Status::invalid_argument)?;
    let view = service.view_of(consistency, &[key.as_bytes()]).await?;
    let found = blocking(move || view.value(key.as_bytes())).await?;
    Ok(found.map(|value| String::from_utf8_lossy(&value).into_owned()))
}

/// Returns the values of all keys that begin with `prefix`, in the order of the keys. Fails if they
/// do not fit in one reply.
pub(super) async fn with_prefix(
    service: &MetaService,
    consistency: ReadConsistency,
    prefix: String,
) -> Result<GetPrefixReply, Status> {
    let views = service.views(consistency).await?;
    blocking(move || {
        let (mut room, mut found) = (Room::new(), Vec::new());
        let mut fits = true;
        for view in views {
            view.values(prefix.as_bytes(), |key, value| {
                fits = room.take(key.len() + value.len());
                if !fits {
                    return ControlFlow::Break(());
                }
                let value = String::from_utf8_lossy(value).into_owned();
                found.push((key.to_vec(), value));
                ControlFlow::Continue(())
            })?;
            if !fits {
                return Ok(None);
            }
        }
        // Keys are sorted within each group, but not across groups.
        found.sort_unstable();
        let values = found.into_iter().map(|(_, value)| value).collect();
        Ok(Some(GetPrefixReply { values }))
    })
    .await?
    .ok_or_else(|| too_much("the values under this prefix", "ask for a longer prefix"))
}
