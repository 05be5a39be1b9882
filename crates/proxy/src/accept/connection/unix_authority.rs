//! Makes the `:authority` of calls on a Unix socket acceptable to the HTTP/2 machine.
//!
//! gRPC's C core, and so grpcio, sends the socket's percent-encoded path there. RFC 3986 allows
//! that, but the `http` crate refuses `%` in a host, and `h2` resets such a call. So each `%` in
//! that value is replaced on its way in. Lengths stay the same, and with them the state of HPACK
//! (RFC 7541). A value in Huffman code is left alone; the C core sends none.

use std::{
    io,
    pin::Pin,
    task::{Context, Poll, ready},
};

use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};

const PREFACE_BYTES: usize = 24;
const PRIORITY_BYTES: usize = 5;
const HEADERS: u8 = 1;
const CONTINUATION: u8 = 9;
const PADDED: u8 = 0x08;
const PRIORITY: u8 = 0x20;
const AUTHORITY: &[u8] = b":authority";
/// Its index in HPACK's static table.
const AUTHORITY_INDEX: usize = 1;

/// A socket from whose first byte on HTTP/2 is read.
#[derive(Debug)]
pub(super) struct UnixAuthority<IO> {
    io: IO,
    is_unix: bool,
    /// Bytes before the next part that is looked at.
    skip: usize,
    head: Vec<u8>,
    /// Bytes of the current frame's header block that are still to come, and the padding after it.
    block: usize,
    padding: usize,
    field: Field,
}

/// What the next byte of a header block is.
#[derive(Clone, Copy, Debug)]
enum Field {
    Start,
    /// More of an integer: what it is, its value so far, and the place of its next seven bits.
    Integer(Integer, usize, u32),
    Length(Literal),
    Text(Literal, usize),
}

#[derive(Clone, Copy, Debug)]
enum Integer {
    /// The index of a whole field, or the size of the table.
    Whole,
    NameIndex,
    Length(Literal),
}

/// A string, and whether it is the name or the value of `:authority` as far as it has come.
#[derive(Clone, Copy, Debug)]
struct Literal {
    is_name: bool,
    is_authority: bool,
}

impl<IO> UnixAuthority<IO> {
    /// Unless the socket `is_unix`, its bytes pass unread.
    pub(super) const fn new(io: IO, is_unix: bool) -> Self {
        Self {
            io,
            is_unix,
            skip: PREFACE_BYTES,
            head: Vec::new(),
            block: 0,
            padding: 0,
            field: Field::Start,
        }
    }

    fn rewrite(&mut self, mut bytes: &mut [u8]) {
        while !bytes.is_empty() {
            let taken = if self.skip > 0 {
                let taken = self.skip.min(bytes.len());
                self.skip -= taken;
                taken
            } else if self.block > 0 {
                let taken = self.block.min(bytes.len());
                for byte in &mut bytes[..taken] {
                    self.field = self.field.next(byte);
                }
                self.block -= taken;
                taken
            } else if self.padding > 0 {
                self.skip = std::mem::take(&mut self.padding);
                0
            } else {
                self.head.push(bytes[0]);
                self.begin_frame();
                1
            };
            bytes = &mut bytes[taken..];
        }
    }

    /// Goes on to a frame's payload, once its head and the length of its padding are here.
    fn begin_frame(&mut self) {
        let [a, b, c, kind, flags, _, _, _, _, ref rest @ ..] = self.head[..] else {
            return;
        };
        let len = u32::from_be_bytes([0, a, b, c]) as usize;
        let has = |flag| kind == HEADERS && flags & flag != 0;
        if has(PADDED) && len > 0 && rest.is_empty() {
            return;
        }
        let len = len - rest.len();
        match kind {
            HEADERS | CONTINUATION => {
                self.skip = if has(PRIORITY) {
                    PRIORITY_BYTES.min(len)
                } else {
                    0
                };
                let padding = rest.first().map_or(0, |len| usize::from(*len));
                self.padding = padding.min(len - self.skip);
                self.block = len - self.skip - self.padding;
            }
            _ => self.skip = len,
        }
        self.head.clear();
    }
}

impl Field {
    fn next(self, byte: &mut u8) -> Self {
        let (bits, is_high) = (usize::from(*byte), *byte >= 0x80);
        let prefixed = |integer: Integer, mask: usize| match bits & mask {
            full if full == mask => Self::Integer(integer, mask, 0),
            value => integer.complete(value),
        };
        match self {
            Self::Start => match *byte {
                0x80.. => prefixed(Integer::Whole, 0x7f),
                0x40.. => prefixed(Integer::NameIndex, 0x3f),
                0x20.. => prefixed(Integer::Whole, 0x1f),
                _ => prefixed(Integer::NameIndex, 0x0f),
            },
            Self::Integer(integer, value, shift) => {
                let value = value.saturating_add((bits & 0x7f).checked_shl(shift).unwrap_or(0));
                match is_high {
                    true => Self::Integer(integer, value, shift.saturating_add(7)),
                    false => integer.complete(value),
                }
            }
            Self::Length(mut literal) => {
                literal.is_authority &= !is_high && (!literal.is_name || bits == AUTHORITY.len());
                prefixed(Integer::Length(literal), 0x7f)
            }
            Self::Text(mut literal, left) => {
                match literal {
                    Literal {
                        is_authority: false,
                        ..
                    } => {}
                    Literal { is_name: true, .. } => {
                        literal.is_authority = AUTHORITY[AUTHORITY.len() - left] == *byte;
                    }
                    _ if *byte == b'%' => *byte = b'_',
                    _ => {}
                }
                Integer::Length(literal).complete(left - 1)
            }
        }
    }
}

impl Integer {
    /// What follows this integer if it has this `value`.
    const fn complete(self, value: usize) -> Field {
        match (self, value) {
            (Self::Whole, _) | (Self::Length(Literal { is_name: false, .. }), 0) => Field::Start,
            (Self::NameIndex, index) => Field::Length(Literal {
                is_name: index == 0,
                is_authority: index <= AUTHORITY_INDEX,
            }),
            (Self::Length(name), 0) => Field::Length(Literal {
                is_name: false,
                ..name
            }),
            (Self::Length(literal), left) => Field::Text(literal, left),
        }
    }
}

impl<IO: AsyncRead + Unpin> AsyncRead for UnixAuthority<IO> {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let before = buffer.filled().len();
        ready!(Pin::new(&mut self.io).poll_read(cx, buffer))?;
        if self.is_unix {
            self.rewrite(&mut buffer.filled_mut()[before..]);
        }
        Poll::Ready(Ok(()))
    }
}

impl<IO: AsyncWrite + Unpin> AsyncWrite for UnixAuthority<IO> {
    fn poll_write(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.io).poll_write(cx, bytes)
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.io).poll_flush(cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.io).poll_shutdown(cx)
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    /// A connection's bytes, with `mark` wherever the value of `:authority` has a `%`.
    fn connection(mark: char) -> Vec<u8> {
        let frame = |kind: u8, flags: u8, payload: &[u8]| {
            let len = u32::try_from(payload.len()).unwrap().to_be_bytes();
            [&len[1..], &[kind, flags, 0, 0, 0, 1], payload].concat()
        };
        let host = format!("run{mark}2Fa.sock");
        let long = format!("{}{mark}2F", "x".repeat(197));
        let by_name = [b"\x83\x40\x0a:authority\x0c", host.as_bytes()].concat();
        let by_index = [b"\x3f\xe1\x1f\x41\x7f\x49", long.as_bytes()].concat();
        let others = b"\x00\x0a:authorize\x02%%\x44\x02/%\x0f\x2e\x01%\x01\x82%%\x00\x00\x00";
        let padded = [&[3, 1, 2, 3, 4, 5], &by_name[..], b"\x41\x01%"].concat();
        [
            vec![b'%'; PREFACE_BYTES],
            frame(HEADERS, 0, &[others, &by_name[..]].concat()),
            frame(0, 0, b"\x41\x01%"),
            frame(HEADERS, PADDED | PRIORITY, &padded),
            frame(HEADERS, 0, &by_index[..100]),
            frame(CONTINUATION, 4, &by_index[100..]),
        ]
        .concat()
    }

    proptest! {
        #[test]
        fn only_the_authority_changes_however_the_bytes_arrive(chunk in 1..400_usize) {
            let (mut bytes, mut socket) = (connection('%'), UnixAuthority::new((), true));
            bytes.chunks_mut(chunk).for_each(|chunk| socket.rewrite(chunk));
            prop_assert_eq!(bytes, connection('_'));
        }

        #[test]
        fn any_bytes_pass_with_no_other_change(block: Vec<u8>, flags: u8, len in 0..120_u8) {
            let sent = [&[0; PREFACE_BYTES][..], &[0, 0, len, HEADERS, flags, 0, 0, 0, 1], &block].concat();
            let mut got = sent.clone();
            UnixAuthority::new((), true).rewrite(&mut got);
            prop_assert!(sent.iter().zip(&got).all(|(a, b)| a == b || (*a, *b) == (b'%', b'_')));
        }
    }
}
