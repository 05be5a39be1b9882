//! Decodes header blocks (RFC 7541) without judging their fields, which `h2`'s decoder cannot do.
//! PURE.

use std::{collections::VecDeque, mem::replace, ops::Range};

use super::huffman;

/// The most that the dynamic table may hold. It is HTTP/2's default, which ferry keeps.
const TABLE_BYTES: usize = 4_096;
/// What a field counts beside its name and value.
const FIELD_BYTES: usize = 32;

const STATIC: [(&str, &str); 61] = [
    (":authority", ""),
    (":method", "GET"),
    (":method", "POST"),
    (":path", "/"),
    (":path", "/index.html"),
    (":scheme", "http"),
    (":scheme", "https"),
    (":status", "200"),
    (":status", "204"),
    (":status", "206"),
    (":status", "304"),
    (":status", "400"),
    (":status", "404"),
    (":status", "500"),
    ("accept-charset", ""),
    ("accept-encoding", "gzip, deflate"),
    ("accept-language", ""),
    ("accept-ranges", ""),
    ("accept", ""),
    ("access-control-allow-origin", ""),
    ("age", ""),
    ("allow", ""),
    ("authorization", ""),
    ("cache-control", ""),
    ("content-disposition", ""),
    ("content-encoding", ""),
    ("content-language", ""),
    ("content-length", ""),
    ("content-location", ""),
    ("content-range", ""),
    ("content-type", ""),
    ("cookie", ""),
    ("date", ""),
    ("etag", ""),
    ("expect", ""),
    ("expires", ""),
    ("from", ""),
    ("host", ""),
    ("if-match", ""),
    ("if-modified-since", ""),
    ("if-none-match", ""),
    ("if-range", ""),
    ("if-unmodified-since", ""),
    ("last-modified", ""),
    ("link", ""),
    ("location", ""),
    ("max-forwards", ""),
    ("proxy-authenticate", ""),
    ("proxy-authorization", ""),
    ("range", ""),
    ("referer", ""),
    ("refresh", ""),
    ("retry-after", ""),
    ("server", ""),
    ("set-cookie", ""),
    ("strict-transport-security", ""),
    ("transfer-encoding", ""),
    ("user-agent", ""),
    ("vary", ""),
    ("via", ""),
    ("www-authenticate", ""),
];

/// A name or a value.
#[derive(Clone, Copy, Debug)]
enum Text {
    Static(&'static str),
    /// A range of the decoder's `texts`.
    Own(u32, u32),
}

#[derive(Clone, Copy, Debug)]
struct Field {
    name: Text,
    value: Text,
}

/// A field of the last block.
#[derive(Debug)]
struct Coded {
    field: Field,
    /// Where its code stands in the block.
    at: Range<usize>,
    /// It is not known from the dynamic table, nor one of the static table's with a value.
    is_new: bool,
    changes_table: bool,
}

/// One field as [`Decoder::fields`] gives it.
pub(super) struct Decoded<'a> {
    pub(super) name: &'a [u8],
    pub(super) value: &'a [u8],
    /// Where its code stands in the block.
    pub(super) at: Range<usize>,
    /// Its code adds to the dynamic table, or resizes it.
    pub(super) changes_table: bool,
}

/// Why a header block cannot be decoded. Neither can any later one of its connection.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct Undecodable;

/// The state of one direction of a connection, and its last block.
#[derive(Debug)]
pub(super) struct Decoder {
    /// The texts of the table and of the last block, among others that are no longer needed.
    texts: Vec<u8>,
    /// Newest first.
    table: VecDeque<Field>,
    table_bytes: usize,
    max_table_bytes: usize,
    block: Vec<Coded>,
    /// How often the table has changed.
    pub(super) changes: u64,
}

impl Default for Decoder {
    fn default() -> Self {
        Self {
            texts: Vec::new(),
            table: VecDeque::new(),
            table_bytes: 0,
            max_table_bytes: TABLE_BYTES,
            block: Vec::new(),
            changes: 0,
        }
    }
}

impl Decoder {
    /// Decodes a whole block. Returns its size as HTTP/2 counts it, which may be `max_bytes`.
    pub(super) fn decode(
        &mut self,
        mut block: &[u8],
        max_bytes: usize,
    ) -> Result<usize, Undecodable> {
        self.forget();
        let (mut bytes, length, mut start, mut changes) = (0, block.len(), 0, self.changes);
        while let Some(&first) = block.first() {
            let (field, is_new) = match first {
                0x80.. => {
                    let field = self.at(integer(&mut block, 0x7f)?)?;
                    (field, matches!(field.value, Text::Static("")))
                }
                0x40.. => {
                    let field = self.literal(&mut block, 0x3f)?;
                    self.table.push_front(field);
                    self.table_bytes += field.bytes();
                    self.evict();
                    (field, true)
                }
                0x20.. => {
                    self.max_table_bytes = integer(&mut block, 0x1f)?;
                    if self.max_table_bytes > TABLE_BYTES || !self.block.is_empty() {
                        return Err(Undecodable);
                    }
                    self.evict();
                    continue;
                }
                _ => (self.literal(&mut block, 0x0f)?, true),
            };
            bytes += field.bytes();
            if bytes > max_bytes {
                return Err(Undecodable);
            }
            let end = length - block.len();
            self.block.push(Coded {
                field,
                at: replace(&mut start, end)..end,
                is_new,
                changes_table: replace(&mut changes, self.changes) != self.changes,
            });
        }
        Ok(bytes)
    }

    /// The fields of the last block.
    pub(super) fn fields(&self) -> impl Iterator<Item = Decoded<'_>> {
        self.block.iter().map(|coded| self.decoded(coded))
    }

    /// Those of them that may be odd, if no earlier block has put an odd one into the table.
    pub(super) fn new_fields(&self) -> impl Iterator<Item = Decoded<'_>> {
        let new = self.block.iter().filter(|coded| coded.is_new);
        new.map(|coded| self.decoded(coded))
    }

    /// Drops the last block, and now and then the texts that the table does not need.
    pub(super) fn forget(&mut self) {
        self.block.clear();
        self.block.shrink_to(64);
        if self.texts.len() <= TABLE_BYTES / 4 + 2 * self.table_bytes {
            return;
        }
        let old = std::mem::take(&mut self.texts);
        for field in &mut self.table {
            for text in [&mut field.name, &mut field.value] {
                if let Text::Own(from, to) = *text {
                    let start = self.texts.len() as u32;
                    self.texts
                        .extend_from_slice(&old[from as usize..to as usize]);
                    *text = Text::Own(start, self.texts.len() as u32);
                }
            }
        }
    }

    fn decoded(&self, coded: &Coded) -> Decoded<'_> {
        let text = |text| match text {
            Text::Static(text) => text.as_bytes(),
            Text::Own(from, to) => &self.texts[from as usize..to as usize],
        };
        Decoded {
            name: text(coded.field.name),
            value: text(coded.field.value),
            at: coded.at.clone(),
            changes_table: coded.changes_table,
        }
    }

    fn at(&self, index: usize) -> Result<Field, Undecodable> {
        let index = index.checked_sub(1).ok_or(Undecodable)?;
        match STATIC.get(index) {
            Some((name, value)) => Ok(Field {
                name: Text::Static(name),
                value: Text::Static(value),
            }),
            None => self
                .table
                .get(index - STATIC.len())
                .copied()
                .ok_or(Undecodable),
        }
    }

    fn literal(&mut self, block: &mut &[u8], mask: u8) -> Result<Field, Undecodable> {
        let name = match integer(block, mask)? {
            0 => self.string(block)?,
            index => self.at(index)?.name,
        };
        let value = self.string(block)?;
        Ok(Field { name, value })
    }

    fn string(&mut self, block: &mut &[u8]) -> Result<Text, Undecodable> {
        let is_coded = block.first().is_some_and(|first| *first >= 0x80);
        let length = integer(block, 0x7f)?;
        let bytes = block.split_off(..length).ok_or(Undecodable)?;
        let start = self.texts.len() as u32;
        match is_coded {
            true => huffman::decode(bytes, &mut self.texts).ok_or(Undecodable)?,
            false => self.texts.extend_from_slice(bytes),
        }
        Ok(Text::Own(start, self.texts.len() as u32))
    }

    /// Follows each change of the table.
    fn evict(&mut self) {
        self.changes += 1;
        while self.table_bytes > self.max_table_bytes
            && let Some(oldest) = self.table.pop_back()
        {
            self.table_bytes -= oldest.bytes();
        }
    }
}

impl Field {
    fn bytes(self) -> usize {
        let length = |text| match text {
            Text::Static(text) => text.len(),
            Text::Own(from, to) => (to - from) as usize,
        };
        FIELD_BYTES + length(self.name) + length(self.value)
    }
}

/// Takes an integer whose first byte has the bits of `mask`.
fn integer(block: &mut &[u8], mask: u8) -> Result<usize, Undecodable> {
    let mut value = usize::from(block.split_off_first().ok_or(Undecodable)? & mask);
    if value < usize::from(mask) {
        return Ok(value);
    }
    for shift in [0, 7, 14, 21] {
        let byte = block.split_off_first().ok_or(Undecodable)?;
        value += usize::from(byte & 0x7f) << shift;
        if *byte < 0x80 {
            return Ok(value);
        }
    }
    Err(Undecodable)
}

/// Appends a field in the form that neither uses nor changes a table.
pub(super) fn put_field(name: &[u8], value: &[u8], to: &mut Vec<u8>) {
    to.push(0);
    for text in [name, value] {
        put_integer(0, 0x7f, text.len(), to);
        to.extend_from_slice(text);
    }
}

pub(super) fn put_integer(flags: u8, mask: u8, value: usize, to: &mut Vec<u8>) {
    let Some(mut rest) = value.checked_sub(mask.into()) else {
        return to.push(flags | value as u8);
    };
    to.push(flags | mask);
    while rest >= 0x80 {
        to.push(0x80 | rest as u8);
        rest >>= 7;
    }
    to.push(rest as u8);
}
