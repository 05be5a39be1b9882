//! A call's partition as bytes: only calls for which these are equal may share a batch.

use bytes::{BufMut, Bytes, BytesMut};

use crate::wire::plan::Plan;

/// Where a value is in the message; both are 0 if there is none.
pub(super) type Span = (u32, u32);
/// A top-level record that is not an entry: its number, where it begins and where it ends.
pub(super) type Other = (u32, usize, usize);

impl Plan {
    /// The bytes of a call's partition: the values that the plan's discriminators have, then
    /// the call's other top-level fields, with their maps in order. Only the latter are written
    /// to a batch; the second part of the result is where they begin.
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

/// The value at `span`, if there is one: no payload begins at 0, where the first tag is.
#[inline]
pub(super) fn value_at(buf: &[u8], span: Span) -> Option<&[u8]> {
    (span.0 > 0).then(|| &buf[span.0 as usize..span.1 as usize])
}

/// The bytes of `others` in the order of their numbers. Records with the same number keep
/// their order, since it is that of a repeated field's elements.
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
