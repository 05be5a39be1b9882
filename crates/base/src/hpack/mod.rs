//! HPACK (RFC 7541) for the proxy's header filter and the load generator. It decodes header blocks
//! without judging their fields, which `h2`'s decoder cannot do. PURE.

pub mod huffman;

use std::{collections::VecDeque, mem::replace, ops::Range};

/// The most that the dynamic table may hold. It is HTTP/2's default, which ferry keeps.
pub const TABLE_BYTES: usize = 4_096;
/// What a field counts beside its name and value.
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
#[derive(Debug)]
pub struct Decoded<'a> {
    /// Its name, whatever bytes that has.
    pub name: &'a [u8],
    /// Its value.
    pub value: &'a [u8],
    /// Where its code stands in the block.
    pub at: Range<usize>,
    /// Its code adds to the dynamic table, or resizes it.
    pub changes_table: bool,
}

/// Why a header block cannot be decoded. Neither can any later one of its connection.
#[derive(Debug, PartialEq, Eq)]
pub struct Undecodable;

/// The state of one direction of a connection, and its last block.
#[derive(Debug)]
pub struct Decoder {
    /// The texts of the table and of the last block, among others that are no longer needed.
    texts: Vec<u8>,
    /// Newest first.
    table: VecDeque<Field>,
    table_bytes: usize,
    max_table_bytes: usize,
    block: Vec<Coded>,
    /// How often the table has changed.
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
    /// Decodes a whole block. Returns its size as HTTP/2 counts it, which may be `max_bytes`.
    ///
    /// # Errors
    /// If the block is malformed or larger.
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

    /// The fields of the last block.
    pub fn fields(&self) -> impl Iterator<Item = Decoded<'_>> {
        self.block.iter().map(|coded| self.decoded(coded))
    }

    /// The fields of the last block whose value the peer may have newly chosen. It skips references
    /// to the dynamic table, which an earlier block has shown, and to values of the static table.
    pub fn new_fields(&self) -> impl Iterator<Item = Decoded<'_>> {
        let new = self.block.iter().filter(|coded| coded.is_new);
        new.map(|coded| self.decoded(coded))
    }

    /// Drops the last block, and now and then the texts that the table does not need.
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
pub fn put_field(name: &[u8], value: &[u8], to: &mut Vec<u8>) {
    put_literal(0, name, value, to);
}

/// Appends a field that enters the receiver's table.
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

/// Appends an integer whose first byte has these `flags`, and the bits of `mask` for the value.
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

    /// RFC 7541, C.6: answers with Huffman code and a table that evicts.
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
        // A cut integer, index 0, an index behind the table, a cut text, a
        // table that is too large, padding that is none.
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
