//! HPACK (RFC 7541) for the proxy's header filter and the load generator: a decoder, and functions
//! that encode single fields. Unlike `h2`'s decoder, this one does not validate names and values,
//! so it can decode a header block that has invalid fields. This module does no IO.

pub mod huffman;

use std::{collections::VecDeque, mem::replace, ops::Range};

/// The maximum size of the dynamic table, in bytes. This is HTTP/2's default, which ferry keeps.
pub const TABLE_BYTES: usize = 4_096;
/// The overhead that each field adds to the size of a table or a header list, on top of its name
/// and value.
pub const FIELD_BYTES: usize = 32;

/// The index of the dynamic table's newest field.
pub const NEWEST: usize = STATIC.len() + 1;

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

/// A field of the most recently decoded block.
#[derive(Debug)]
struct Coded {
    field: Field,
    /// The bytes of the block that encode the field, including any table size update in front of
    /// it.
    at: Range<usize>,
    /// Whether the field is a literal, or refers to an entry of the static table whose value is
    /// empty. See [`Decoder::new_fields`].
    is_new: bool,
    changes_table: bool,
}

/// One decoded field, as [`Decoder::fields`] returns it.
#[derive(Debug)]
pub struct Decoded<'a> {
    /// The name, which may contain any bytes.
    pub name: &'a [u8],
    /// The value, which may contain any bytes.
    pub value: &'a [u8],
    /// The bytes of the block that encode the field, including any table size update in front of
    /// it.
    pub at: Range<usize>,
    /// Whether the bytes in `at` add to the dynamic table or resize it.
    pub changes_table: bool,
}

/// The error for a header block that cannot be decoded. The dynamic table is then out of sync, so
/// later blocks of the connection cannot be decoded either.
#[derive(Debug, PartialEq, Eq)]
pub struct Undecodable;

/// Decodes the header blocks of one direction of a connection. It holds the dynamic table, and the
/// fields of the most recent block.
#[derive(Debug)]
pub struct Decoder {
    /// The bytes of the names and values in `table` and `block`. Bytes that are no longer needed
    /// stay here until `forget` compacts the buffer.
    texts: Vec<u8>,
    /// The dynamic table, newest field first.
    table: VecDeque<Field>,
    table_bytes: usize,
    max_table_bytes: usize,
    block: Vec<Coded>,
    /// The number of insertions and size updates that the dynamic table has had.
    pub changes: u64,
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
    /// Decodes a complete header block. Returns the size of its header list, as HTTP/2 defines it.
    ///
    /// # Errors
    /// If the block is malformed, or that size exceeds `max_bytes`.
    pub fn decode(&mut self, mut block: &[u8], max_bytes: usize) -> Result<usize, Undecodable> {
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

    /// Returns the fields of the most recent block.
    pub fn fields(&self) -> impl Iterator<Item = Decoded<'_>> {
        self.block.iter().map(|coded| self.decoded(coded))
    }

    /// Returns the fields of the most recent block that may still need validation. Skips references
    /// to the dynamic table, whose fields were returned when they were inserted, and references to
    /// static entries that have a value.
    pub fn new_fields(&self) -> impl Iterator<Item = Decoded<'_>> {
        let new = self.block.iter().filter(|coded| coded.is_new);
        new.map(|coded| self.decoded(coded))
    }

    /// Drops the most recent block. Also compacts the buffer of names and values, once that has
    /// grown much larger than the dynamic table.
    pub fn forget(&mut self) {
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

    /// Returns the field at an HPACK `index`, which counts from 1 through the static table and then
    /// the dynamic one.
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

    /// Evicts the oldest fields until the dynamic table fits its maximum size, and increments
    /// `changes`. Call this after every insertion or size update.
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

/// Reads an integer from the front of `block` (RFC 7541, 5.1). `mask` selects its prefix bits in
/// the first byte.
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

/// Appends a literal field without indexing, which neither uses nor changes the receiver's tables.
pub fn put_field(name: &[u8], value: &[u8], to: &mut Vec<u8>) {
    put_literal(0, name, value, to);
}

/// Appends a literal field with incremental indexing, which the receiver adds to its dynamic table.
pub fn put_indexed_field(name: &[u8], value: &[u8], to: &mut Vec<u8>) {
    put_literal(0x40, name, value, to);
}

fn put_literal(kind: u8, name: &[u8], value: &[u8], to: &mut Vec<u8>) {
    to.push(kind);
    for text in [name, value] {
        put_integer(0, 0x7f, text.len(), to);
        to.extend_from_slice(text);
    }
}

/// Appends an integer (RFC 7541, 5.1). `mask` selects its prefix bits in the first byte, and
/// `flags` gives that byte's other bits.
pub fn put_integer(flags: u8, mask: u8, value: usize, to: &mut Vec<u8>) {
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

#[cfg(test)]
mod tests {
    use super::*;

    fn bytes(hex: &str) -> Vec<u8> {
        let hex: Vec<_> = hex
            .bytes()
            .filter(|byte| !byte.is_ascii_whitespace())
            .collect();
        let byte = |pair: &[u8]| u8::from_str_radix(std::str::from_utf8(pair).unwrap(), 16);
        hex.chunks(2).map(|pair| byte(pair).unwrap()).collect()
    }

    fn decoded(decoder: &mut Decoder, block: &[u8]) -> Vec<(String, String)> {
        decoder.decode(block, usize::MAX).unwrap();
        let text = |bytes: &[u8]| String::from_utf8(bytes.to_vec()).unwrap();
        let fields = decoder.fields();
        fields
            .map(|field| (text(field.name), text(field.value)))
            .collect()
    }

    /// RFC 7541, C.6: responses with Huffman coding, and evictions from the table.
    #[test]
    fn the_examples_of_the_standard_decode() {
        let mut decoder = Decoder::default();
        assert!(decoded(&mut decoder, &bytes("3f e1 01")).is_empty()); // 256 bytes
        let first = bytes(
            "4882 6402 5885 aec3 771a 4b61 96d0 7abe 9410 54d4 44a8 2005 9504 0b81 66e0 82a6 2d1b \
             ff6e 919d 29ad 1718 63c7 8f0b 97c8 e9ae 82ae 43d3",
        );
        let fields = decoded(&mut decoder, &first);
        let told: Vec<_> = fields
            .iter()
            .map(|(name, value)| format!("{name}={value}"))
            .collect();
        assert_eq!(
            told,
            [
                ":status=302",
                "cache-control=private",
                "date=Mon, 21 Oct 2013 20:13:21 GMT",
                concat!("location=https:", "//www.example.com")
            ]
        );
        assert_eq!(decoder.table_bytes, 222);
        let fields = decoded(&mut decoder, &bytes("4883 640e ffc1 c0bf"));
        assert_eq!(fields[0], (":status".into(), "307".into()));
        assert_eq!(fields[3].1, concat!("https:", "//www.example.com"));
        assert_eq!(decoder.table_bytes, 222, "the oldest entry made room");
    }

    #[test]
    fn broken_blocks_are_refused() {
        // In order: a truncated integer, index 0, an index past the end of the table, a truncated
        // string, too large a table size, and invalid Huffman padding.
        for block in [
            "ff",
            "80",
            "be",
            "0085 aa",
            "3f ff ff 7f",
            "0081 00 81 ff ff",
        ] {
            let ended = Decoder::default().decode(&bytes(block), usize::MAX);
            assert_eq!(ended, Err(Undecodable), "{block}");
        }
    }
}
