//! A field that only names its call. It differs within a batch, which has a name of its own.

use bytes::Bytes;

use super::Piece;
use crate::wire::{
    encoding::{Record, WireType, key_hash, put_record, records},
    plan::Plan,
};

impl Plan {
    pub(super) fn is_call_id(&self, record: &Record) -> bool {
        record.wire == WireType::Len
            && self
                .rules
                .call_id
                .is_some_and(|id| id.request == record.number)
    }

    fn call_id<'a>(&self, piece: &'a Piece) -> Option<&'a [u8]> {
        let own = records(&piece.message)
            .flatten()
            .filter(|it| self.is_call_id(it));
        own.last().map(|record| record.payload(&piece.message))
    }

    /// The record that names the batch of `pieces`. A server may take it for an idempotency key, so
    /// it is a hash of all their messages, in the form of a UUID.
    pub(super) fn batch_id(&self, pieces: &[&Piece]) -> Vec<u8> {
        let (mut record, number) = (Vec::new(), self.rules.call_id.and_then(|id| id.batch));
        if let Some(number) = number
            && let Some(own) = pieces.iter().find_map(|piece| self.call_id(piece))
        {
            let hash = key_hash(pieces.iter().map(|piece| &piece.message[..]));
            let shared = format!("{:08x}-0000-4000-8000-0000{:08x}", hash >> 32, hash as u32);
            put_record(
                &mut record,
                number,
                WireType::Len,
                if pieces.len() == 1 {
                    own
                } else {
                    shared.as_bytes()
                },
            );
        }
        record
    }

    /// The `reply` for the caller of `piece`, with its own id in the field `number`.
    pub(crate) fn with_call_id(&self, reply: &[u8], number: u32, piece: &Piece) -> Bytes {
        let mut named = Vec::with_capacity(reply.len());
        if let Some(id) = self.call_id(piece) {
            put_record(&mut named, number, WireType::Len, id);
        }
        for record in records(reply).flatten().filter(|it| it.number != number) {
            named.extend_from_slice(&reply[record.start..record.end]);
        }
        named.into()
    }
}
