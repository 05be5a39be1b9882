//! Encodes the request headers, which are the same for every call of a load, for the HTTP/2 client
//! in `http2.rs`.
//!
//! Two header blocks are encoded in advance. A connection's first request inserts the fields into
//! the server's HPACK dynamic table. Later requests refer to them by index, in about ten bytes
//! altogether. A field that does not fit into the table is sent as a literal each time.

use std::borrow::Cow;

use ferry_base::hpack::{
    FIELD_BYTES, NEWEST, TABLE_BYTES, put_field, put_indexed_field, put_integer,
};

/// `:method: POST` and `:scheme: http`, from the static table.
const POST: [u8; 2] = [0x83, 0x86];

/// The encoded request headers of one connection.
#[derive(Debug)]
pub(super) struct RequestHead {
    fields: Vec<(String, String)>,
    table_bytes: usize,
    /// The block that fills the server's dynamic table, or `None` once it has been sent.
    first: Option<Vec<u8>>,
    /// The block for all later requests.
    again: Vec<u8>,
}

impl RequestHead {
    /// Encodes the headers of a POST request with the scheme `http`, followed by `fields` in order.
    pub(super) fn new(fields: &[(&str, &str)]) -> Self {
        let owned = |&(name, value): &(&str, &str)| (name.to_owned(), value.to_owned());
        let mut head = Self {
            fields: fields.iter().map(owned).collect(),
            table_bytes: TABLE_BYTES,
            first: None,
            again: Vec::new(),
        };
        head.encode(Vec::new());
        head
    }

    /// Applies the server's SETTINGS_HEADER_TABLE_SIZE. If `bytes` is below the current size, the
    /// next request shrinks the table and fills it again.
    pub(super) fn limit_table(&mut self, bytes: u32) {
        if (bytes as usize) < self.table_bytes {
            self.table_bytes = bytes as usize;
            let mut resize = Vec::new();
            put_integer(0x20, 0x1f, self.table_bytes, &mut resize);
            self.encode(resize);
        }
    }

    /// Returns the header block for the next request.
    pub(super) fn block(&mut self) -> Cow<'_, [u8]> {
        self.first
            .take()
            .map_or(Cow::Borrowed(&self.again), Cow::Owned)
    }

    /// Encodes both blocks. The first request's block begins with the bytes in `first`, which are
    /// empty or a table size update.
    fn encode(&mut self, mut first: Vec<u8>) {
        let mut room = self.table_bytes;
        let fits = |(name, value): &(String, String)| {
            let left = room.checked_sub(name.len() + value.len() + FIELD_BYTES);
            room = left.unwrap_or(room);
            left.is_some()
        };
        let are_indexed: Vec<bool> = self.fields.iter().map(fits).collect();
        // The newest field has the lowest index.
        let mut index = NEWEST + are_indexed.iter().filter(|fits| **fits).count();
        first.extend(POST);
        self.again = POST.to_vec();
        for ((name, value), is_indexed) in self.fields.iter().zip(are_indexed) {
            let (name, value) = (name.as_bytes(), value.as_bytes());
            if is_indexed {
                index -= 1;
                put_indexed_field(name, value, &mut first);
                put_integer(0x80, 0x7f, index, &mut self.again);
            } else {
                put_field(name, value, &mut first);
                put_field(name, value, &mut self.again);
            }
        }
        self.first = Some(first);
    }
}

#[cfg(test)]
mod tests {
    use ferry_base::hpack::Decoder;

    use super::*;

    /// Checks that `server` decodes three requests to `fields`, and returns the length of the
    /// following request's block.
    fn sent(head: &mut RequestHead, server: &mut Decoder, fields: &[(&str, &str)]) -> usize {
        for _ in 0..3 {
            server.decode(&head.block(), usize::MAX).unwrap();
            let got = server.fields().skip(2).map(|it| (it.name, it.value));
            assert!(got.eq(fields.iter().map(|it| (it.0.as_bytes(), it.1.as_bytes()))));
        }
        head.block().len()
    }

    #[test]
    fn fields_arrive_whatever_fits_the_servers_table() {
        for bytes in [10, 3_000, 4_050, 6_000, 40_000] {
            let token = "t".repeat(bytes);
            let fields = [(":path", "/a.b/C"), ("token", &*token), ("te", "trailers")];
            let (mut head, mut server) = (RequestHead::new(&fields), Decoder::default());
            let length = sent(&mut head, &mut server, &fields);
            assert_eq!(length == POST.len() + fields.len(), bytes <= 3_000);
            for table in [2_048, 50, 0] {
                head.limit_table(table);
                sent(&mut head, &mut server, &fields);
            }
        }
    }
}
