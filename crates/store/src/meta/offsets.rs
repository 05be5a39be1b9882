//! The writes and reads of consumer offsets, for `meta_service.rs`. All offsets of a consumer group
//! are in one Raft group, so that a call's expected offsets can be checked atomically.

use std::ops::ControlFlow;

use ferry_base::{
    command::{Kind, Oversized},
    proto::meta::{
        GetOffsetDataReply, GetOffsetDataReplyOffset, GetOffsetDataRequest, SaveOffsetData,
        SaveOffsetDataRequest,
    },
};
use prost::Message as _;
use tonic::Status;

use super::{
    MetaService, Room, blocking, too_much,
    write::{Write, bounded, named},
};
use crate::group::ReadConsistency;

impl Write for SaveOffsetDataRequest {
    type Raw = SaveOffsetData;
    const KIND: Kind = Kind::SaveOffsetData;
    const BATCHED: &'static str = "offsets";

    fn forms(self) -> (Option<SaveOffsetData>, Vec<SaveOffsetData>) {
        (None, self.offsets)
    }

    fn of(offsets: Vec<SaveOffsetData>) -> Self {
        Self { offsets }
    }

    fn check(raw: &SaveOffsetData) -> Result<(), String> {
        bounded("tenant", &raw.tenant)?;
        named("group", &raw.group, "consumer group")?;
        let repeated = (raw.tenant.len() + raw.group.len()).saturating_mul(raw.offsets.len());
        match Oversized::of(repeated, raw.encoded_len()) {
            Some(oversized) => Err(format!("offsets: {oversized}")),
            None => Ok(()),
        }
    }

    fn key(raw: &SaveOffsetData) -> Vec<&[u8]> {
        vec![raw.tenant.as_bytes(), raw.group.as_bytes()]
    }

    fn is_conditional(raw: &SaveOffsetData) -> bool {
        raw.offsets
            .iter()
            .any(|offset| offset.expected_offset.is_some())
    }
}

/// Returns the offsets of one consumer group. Fails if they do not fit in one reply.
pub(super) async fn of_group(
    service: &MetaService,
    consistency: ReadConsistency,
    request: GetOffsetDataRequest,
) -> Result<GetOffsetDataReply, Status> {
    let GetOffsetDataRequest { tenant, group } = request;
    named("group", &group, "consumer group").map_err(Status::invalid_argument)?;
    let view = service
        .view_of(consistency, &[tenant.as_bytes(), group.as_bytes()])
        .await?;
    blocking(move || {
        let text = |bytes: &[u8]| String::from_utf8_lossy(bytes).into_owned();
        let (mut room, mut offsets) = (Room::new(), Vec::new());
        let mut fits = true;
        view.offsets(tenant.as_bytes(), group.as_bytes(), |shard, offset| {
            fits = room.take(shard.name.len() + shard.topic.len() + size_of_val(&offset));
            if !fits {
                return ControlFlow::Break(());
            }
            offsets.push(GetOffsetDataReplyOffset {
                shard_name: text(shard.name),
                offset,
                topic: text(shard.topic),
                partition: shard.partition,
            });
            ControlFlow::Continue(())
        })?;
        Ok(fits.then_some(GetOffsetDataReply { offsets }))
    })
    .await?
    .ok_or_else(|| too_much("its offsets", "consume with several groups"))
}
