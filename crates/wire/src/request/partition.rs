//! Encodes the fields of a message that belong to its call's partition, for the scan. Calls may
//! share a batch only if these bytes are equal.
//!
//! A *discriminator* is a field inside the entries that must be equal in all entries of a batch.

use bytes::{BufMut, Bytes, BytesMut};

use crate::plan::Plan;

/// The start and end of a value in the message. Both are 0 if the value is absent.
pub(super) type Span = (u32, u32);
/// A record outside the entries: its field number, its start and its end.
pub(super) type Other = (u32, usize, usize);

impl Plan {
    /// Returns the bytes of a call's partition, and the offset at which its shared fields begin.
    ///
    /// The discriminators come first, with their values in the `first` entry. The shared fields,
    /// `others`, follow in order of their numbers, with their maps sorted. Only the shared fields
    /// are written to a batch.
    #[inline]
    pub(super) fn partition(
        &self,
        message: &Bytes,
        others: Vec<Other>,
        first: &[Span],
    ) -> (Bytes, usize) {
        let mut others = ordered(message, others);
        if let Some(maps) = &self.maps {
            others = maps.sorted(others);
        }
        if self.discriminators.is_empty() {
            return (others, 0);
        }
        let mut bytes = BytesMut::new();
        for &slot in &self.discriminators {
            match value_at(message, first[usize::from(slot)]) {
                None => bytes.put_u8(0),
                Some(value) => {
                    bytes.put_u8(1);
                    bytes.put_u32(value.len() as u32); // a frame's own length has 32 bits
                    bytes.extend_from_slice(value);
                }
            }
        }
        let shared_at = bytes.len();
        bytes.extend_from_slice(&others);
        (bytes.freeze(), shared_at)
    }
}

/// Returns the value at `span`, or `None` if it is absent. A start of 0 can mark absence, because
/// offset 0 holds the first tag and never a payload.
#[inline]
pub(super) fn value_at(buf: &[u8], span: Span) -> Option<&[u8]> {
    (span.0 > 0).then(|| &buf[span.0 as usize..span.1 as usize])
}

/// Returns the bytes of `others`, sorted by field number. The sort is stable, to keep the order of
/// a repeated field's elements.
#[inline]
fn ordered(message: &Bytes, mut others: Vec<Other>) -> Bytes {
    if others.is_empty() {
        return Bytes::new();
    }
    others.sort_by_key(|&(number, ..)| number);
    let contiguous = others.windows(2).all(|pair| pair[0].2 == pair[1].1);
    match (contiguous, others.first(), others.last()) {
        (true, Some(&(_, start, _)), Some(&(_, _, end))) => message.slice(start..end),
        _ => {
            let mut bytes = BytesMut::new();
            others
                .iter()
                .for_each(|&(_, start, end)| bytes.extend_from_slice(&message[start..end]));
            bytes.freeze()
        }
    }
}
