//! Reads and writes protobuf *records*, one at a time. A record is a tag and its value.
//!
//! This file checks the structure of the encoding: each record lies inside the buffer and has a
//! legal tag, and each group is closed. It knows nothing of field names or types; the scan checks
//! those. Records are returned as offsets rather than slices, so that a merge can copy a whole
//! record.

use std::fmt;

use bytes::BufMut;

/// Maximum nesting depth of messages and groups. Protobuf decoders have the same limit.
pub(crate) const MAX_DEPTH: u32 = 100;
/// Maximum length of a tag or a length prefix, in bytes. Some decoders reject longer ones, even if
/// the extra bytes are only padding.
const MAX_PREFIX: usize = 5;
/// Maximum length of a varint value, in bytes.
const MAX_VALUE: usize = 10;

/// How a record's value is encoded.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum WireType {
    /// Seven bits per byte, least significant first.
    Varint,
    /// Eight bytes.
    Fixed64,
    /// A length, then that many bytes: strings, bytes, messages, packed lists.
    Len,
    /// Everything up to the matching end tag (proto2 groups).
    Group,
    /// Four bytes.
    Fixed32,
}

impl WireType {
    /// Returns the wire type's number, which forms the low three bits of a tag.
    #[inline]
    pub(crate) fn bits(self) -> u8 {
        match self {
            Self::Varint => 0,
            Self::Fixed64 => 1,
            Self::Len => 2,
            Self::Group => 3,
            Self::Fixed32 => 5,
        }
    }
}

impl fmt::Display for WireType {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Varint => "0 (varint)",
            Self::Fixed64 => "1 (8 bytes)",
            Self::Len => "2 (length-delimited)",
            Self::Group => "3 (group)",
            Self::Fixed32 => "5 (4 bytes)",
        })
    }
}

/// The reason why bytes are not a protobuf message. Offsets count from the start of the message.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Malformed {
    /// The message ends inside a record.
    #[error("it ends inside the field that begins at byte {at}")]
    Truncated {
        /// The offset of the record.
        at: usize,
    },
    /// A varint of more than 64 bits.
    #[error("the varint at byte {at} exceeds 64 bits")]
    Varint {
        /// The offset of the varint.
        at: usize,
    },
    /// A tag or a length prefix has more bytes than some decoders accept.
    #[error("the tag or length at byte {at} is longer than {MAX_PREFIX} bytes")]
    Prefix {
        /// The offset of the tag or the length prefix.
        at: usize,
    },
    /// Field number zero, or one beyond 2^29 - 1, or a wire type that does not exist.
    #[error("invalid field tag at byte {at}")]
    Tag {
        /// The offset of the invalid tag.
        at: usize,
    },
    /// An end tag does not match the innermost open group, or no group is open.
    #[error("the group end at byte {at} matches no beginning")]
    GroupEnd {
        /// The offset of the end tag.
        at: usize,
    },
    /// Messages or groups are nested deeper than decoders accept.
    #[error("at byte {at} it nests deeper than {MAX_DEPTH} messages")]
    Depth {
        /// The offset at which the limit is exceeded.
        at: usize,
    },
}

/// The position of one record in its message.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Record {
    /// The field's number.
    pub number: u32,
    /// How the value is encoded.
    pub wire: WireType,
    /// Offset of the tag.
    pub start: usize,
    /// Offset just after the tag.
    pub value: usize,
    /// Offset of the value without its length prefix.
    pub payload: usize,
    /// Offset just after the record (for a group: after its end tag).
    pub end: usize,
}

impl Record {
    /// Returns the value without its tag and length prefix. A group's value includes its end tag.
    /// `message` must be the buffer from which the record was read.
    #[must_use]
    pub fn payload<'a>(&self, message: &'a [u8]) -> &'a [u8] {
        &message[self.payload..self.end]
    }

    /// Returns the value of a varint record. The wire type is not checked: for any other record,
    /// this returns the varint that follows the tag, or 0 if those bytes are not a valid varint.
    pub fn varint(&self, message: &[u8]) -> u64 {
        varint(message, self.value, self.start).map_or(0, |(value, _)| value)
    }

    /// Returns whether the value is its type's default: zero, or no bytes. Always false for a
    /// group, whose payload includes its end tag.
    pub(crate) fn is_default(&self, message: &[u8]) -> bool {
        let payload = self.payload(message);
        match self.wire {
            WireType::Varint => payload.iter().all(|byte| byte & 0x7f == 0),
            WireType::Fixed32 | WireType::Fixed64 => payload.iter().all(|&byte| byte == 0),
            WireType::Len | WireType::Group => payload.is_empty(),
        }
    }
}

/// Returns an iterator over the records of `message`, in order. It ends after the first malformed
/// record.
#[must_use]
pub fn records(message: &[u8]) -> Records<'_> {
    Records { message, at: 0 }
}

/// An iterator over a message's records. See [`records`].
#[derive(Clone, Debug)]
pub struct Records<'a> {
    message: &'a [u8],
    at: usize,
}

impl Iterator for Records<'_> {
    type Item = Result<Record, Malformed>;

    #[inline]
    fn next(&mut self) -> Option<Self::Item> {
        if self.at >= self.message.len() {
            return None;
        }
        let read = read(self.message, self.at);
        self.at = read.map_or(self.message.len(), |record| record.end);
        Some(read)
    }
}

/// Reads the record at offset `at`, which must be within `buf`.
// Always inlined: returning a `Record` through memory costs more than parsing it.
#[inline(always)]
pub(crate) fn read(buf: &[u8], at: usize) -> Result<Record, Malformed> {
    let (number, kind, value) = tag(buf, at)?;
    let (wire, payload, end) = match kind {
        0 => (WireType::Varint, value, varint(buf, value, at)?.1),
        1 => (WireType::Fixed64, value, advance(buf, value, 8, at)?),
        2 => {
            let (len, payload) = bounded::<MAX_PREFIX>(buf, value, at)?;
            (WireType::Len, payload, advance(buf, payload, len, at)?)
        }
        3 => (WireType::Group, value, group_end(buf, value, number, at)?),
        4 => return Err(Malformed::GroupEnd { at }),
        5 => (WireType::Fixed32, value, advance(buf, value, 4, at)?),
        _ => return Err(Malformed::Tag { at }),
    };
    Ok(Record {
        number,
        wire,
        start: at,
        value,
        payload,
        end,
    })
}

/// Reads the varint at `at`, and returns it with the offset after it. A `Truncated` error reports
/// `start`, the offset of the enclosing record.
#[inline(always)]
pub(crate) fn varint(buf: &[u8], at: usize, start: usize) -> Result<(u64, usize), Malformed> {
    bounded::<MAX_VALUE>(buf, at, start)
}

/// Reads a varint of at most `MOST` bytes at `at`, and returns it with the offset after it.
#[inline(always)]
fn bounded<const MOST: usize>(
    buf: &[u8],
    at: usize,
    start: usize,
) -> Result<(u64, usize), Malformed> {
    match *buf.get(at..).unwrap_or_default() {
        [one, ..] if one < 0x80 => Ok((u64::from(one), at + 1)),
        // Fast path for two bytes, which covers the lengths of most values.
        [one, two, ..] if two < 0x80 => Ok((u64::from(one & 0x7f) | u64::from(two) << 7, at + 2)),
        [_, ..] => long_varint::<MOST>(buf, at, start),
        [] => Err(Malformed::Truncated { at: start }),
    }
}

#[inline(never)]
fn long_varint<const MOST: usize>(
    buf: &[u8],
    at: usize,
    start: usize,
) -> Result<(u64, usize), Malformed> {
    let mut value = 0;
    for (i, &byte) in buf[at..].iter().take(MOST).enumerate() {
        if MOST == MAX_PREFIX && i + 1 == MOST && byte >= 0x80 {
            return Err(Malformed::Prefix { at });
        }
        // The tenth byte holds the 64th bit and nothing more.
        if i == 9 && byte > 1 {
            return Err(Malformed::Varint { at });
        }
        value |= u64::from(byte & 0x7f) << (7 * i);
        if byte < 0x80 {
            return Ok((value, at + i + 1));
        }
    }
    Err(Malformed::Truncated { at: start })
}

/// Reads the tag at `at`. Returns the field number, the wire type's bits, and the offset after the
/// tag.
#[inline(always)]
pub(crate) fn tag(buf: &[u8], at: usize) -> Result<(u32, u8, usize), Malformed> {
    let (key, value) = bounded::<MAX_PREFIX>(buf, at, at)?;
    let number = u32::try_from(key >> 3).map_err(|_| Malformed::Tag { at })?;
    if number == 0 || key > u64::from(u32::MAX) {
        return Err(Malformed::Tag { at });
    }
    Ok((number, (key & 7) as u8, value))
}

#[inline(always)]
fn advance(buf: &[u8], from: usize, len: u64, start: usize) -> Result<usize, Malformed> {
    // Compare as `u64`, so that the length cannot wrap on any platform.
    if len > (buf.len() - from) as u64 {
        return Err(Malformed::Truncated { at: start });
    }
    Ok(from + len as usize)
}

/// Returns the offset after the end tag of group `number`, whose content begins at `at`.
#[cold]
fn group_end(buf: &[u8], mut at: usize, number: u32, start: usize) -> Result<usize, Malformed> {
    let mut open = vec![number];
    while let Some(&innermost) = open.last() {
        if at >= buf.len() {
            return Err(Malformed::Truncated { at: start });
        }
        let (number, kind, value) = tag(buf, at)?;
        match kind {
            3 if open.len() >= MAX_DEPTH as usize => return Err(Malformed::Depth { at }),
            3 => {
                open.push(number);
                at = value;
            }
            4 if number == innermost => {
                open.pop();
                at = value;
            }
            4 => return Err(Malformed::GroupEnd { at }),
            _ => at = read(buf, at)?.end,
        }
    }
    Ok(at)
}

/// Returns the length of `value` as a varint, in bytes.
#[inline]
pub(crate) fn varint_len(value: u64) -> usize {
    // Computes `ceil(bits / 7)`. Multiplying by 9/64 gives the same result for every width from 1
    // to 64 bits.
    ((63 - (value | 1).leading_zeros() as usize) * 9 + 73) / 64
}

/// Appends the elements in one `record` of a repeated field to `elements`. `wire` is the wire type
/// of an element. A record holds one element, or any number if they are packed.
pub(crate) fn elements_of<'a>(
    record: &Record,
    message: &'a [u8],
    wire: WireType,
    elements: &mut Vec<&'a [u8]>,
) -> Result<(), Malformed> {
    let payload = record.payload(message);
    let size = match wire {
        _ if record.wire == wire => {
            elements.push(payload);
            return Ok(());
        }
        WireType::Fixed32 => 4,
        WireType::Fixed64 => 8,
        _ => return unpack(payload, elements),
    };
    elements.extend(payload.chunks_exact(size));
    payload
        .len()
        .is_multiple_of(size)
        .then_some(())
        .ok_or(Malformed::Truncated { at: record.start })
}

/// Writes a record with this `payload`.
#[inline]
pub(crate) fn put_record(out: &mut impl BufMut, number: u32, wire: WireType, payload: &[u8]) {
    put_tag(out, number, wire);
    if wire == WireType::Len {
        put_len(out, payload.len());
    }
    out.put_slice(payload);
}

/// Appends the varints of a packed list to `elements`.
pub(crate) fn unpack<'a>(packed: &'a [u8], elements: &mut Vec<&'a [u8]>) -> Result<(), Malformed> {
    let mut at = 0;
    while at < packed.len() {
        let (_, end) = varint(packed, at, at)?;
        elements.push(&packed[at..end]);
        at = end;
    }
    Ok(())
}

#[inline]
pub(crate) fn put_tag(out: &mut impl BufMut, number: u32, wire: WireType) {
    put_varint(out, u64::from(number) << 3 | u64::from(wire.bits()));
}

#[inline]
pub(crate) fn put_len(out: &mut impl BufMut, len: usize) {
    put_varint(out, len as u64);
}

#[inline]
fn put_varint(out: &mut impl BufMut, mut value: u64) {
    while value >= 0x80 {
        out.put_u8(value as u8 | 0x80);
        value >>= 7;
    }
    out.put_u8(value as u8);
}

/// A field's type, as far as it matters to the encoding.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Kind {
    /// A 64-bit integer that is encoded as a varint.
    Varint,
    /// A 32-bit integer or an enumeration that is encoded as a varint. Decoders discard any higher
    /// bits.
    Varint32,
    /// A boolean: any number but 0 is true.
    Flag,
    /// Four bytes.
    Fixed32,
    /// Eight bytes.
    Fixed64,
    /// Any bytes.
    Bytes,
    /// A string, which must be UTF-8.
    Text,
    /// A message, as an index into `Shape::messages`.
    Message(usize),
    /// A proto2 group, which is never merged.
    Group,
}
