//! A minimal HTTP/2 client for unary gRPC calls (RFC 9113). It has no socket and no clock:
//! `connection.rs` feeds it the received bytes, and takes the calls' outcomes and the bytes to
//! send.
//!
//! The load generator does not use the `h2` crate, which cost it 6.5 µs of CPU per call, as much as
//! the server under test on the same machine. All requests of a load are alike, so most of a
//! general client's work per request can be done only once.

use std::{
    collections::{HashMap, HashSet},
    hash::{BuildHasherDefault, Hasher},
    mem,
};

use bytes::{Buf, BufMut, Bytes, BytesMut};
use ferry_base::hpack::Decoder;

use super::{
    answer::{Fields, Head, Verdict},
    frame::*,
    request_head::RequestHead,
    upload::{DEFAULT_WINDOW, Uploads},
};

const PREFACE: &[u8] = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n";
/// The maximum payload of a received frame, and of a sent HEADERS or CONTINUATION frame. This is
/// HTTP/2's default, which every server supports.
const MAX_FRAME: usize = 16_384;
/// The maximum size of a received header block, both encoded and decoded.
const MAX_BLOCK: usize = 1 << 20;
/// The connection's receive window, which is the largest that HTTP/2 allows. It is replenished
/// after every `RENEW_AFTER` bytes.
const CONNECTION_WINDOW: u32 = (1 << 31) - 1;
const RENEW_AFTER: u32 = 1 << 29;
/// A stream's receive window. It is replenished whenever half of it has been used.
const STREAM_WINDOW: u32 = 16 << 20;
/// The largest stream id. Also serves as the mask that clears the reserved bit of a 31-bit field.
const LAST_STREAM: u32 = (1 << 31) - 1;

/// The outcome of one call.
#[derive(Debug)]
pub(super) struct Answer {
    /// The caller's index in its connection.
    pub(super) caller: usize,
    /// Success, or the error.
    pub(super) verdict: Verdict,
}

/// The protocol state of one client connection.
#[derive(Debug)]
pub(super) struct Http2 {
    head: RequestHead,
    decoder: Decoder,
    /// The beginning of a frame that has not arrived completely.
    partial: Vec<u8>,
    /// A header block that continues in the next frame.
    block: Option<Block>,
    outbound: BytesMut,
    streams: HashMap<u32, Stream, BuildHasherDefault<IdHasher>>,
    /// Streams that this client has reset. A response may still arrive on them, and is then
    /// ignored.
    reset_streams: HashSet<u32, BuildHasherDefault<IdHasher>>,
    next_stream: u32,
    /// Whether the server's SETTINGS have arrived. No call is sent until then.
    has_settings: bool,
    /// The server's limit on concurrent streams.
    max_streams: usize,
    /// The send windows, and the request messages that wait for them.
    uploads: Uploads,
    /// The DATA bytes received since the connection's receive window was last replenished.
    received: u32,
    /// The reason for closing, once the server has sent GOAWAY. No new stream may be opened then.
    closing: Option<String>,
}

#[derive(Debug)]
struct Stream {
    caller: usize,
    /// The bytes of the response's body received so far.
    received: usize,
    /// The DATA bytes received since the stream's receive window was last replenished.
    unrenewed: u32,
}

#[derive(Debug)]
struct Block {
    stream: u32,
    flags: u8,
    bytes: Vec<u8>,
}

impl Http2 {
    /// Creates a connection whose requests all have the headers `head`. The client preface is ready
    /// to send in [`Http2::outbound`].
    pub(super) fn new(head: RequestHead) -> Self {
        let mut outbound = BytesMut::with_capacity(64 << 10);
        outbound.put_slice(PREFACE);
        put_header(&mut outbound, 12, SETTINGS, 0, 0);
        outbound.put_u16(2); // ENABLE_PUSH
        outbound.put_u32(0);
        outbound.put_u16(4); // INITIAL_WINDOW_SIZE
        outbound.put_u32(STREAM_WINDOW);
        put_word(
            &mut outbound,
            WINDOW_UPDATE,
            0,
            CONNECTION_WINDOW - DEFAULT_WINDOW,
        );
        Self {
            head,
            decoder: Decoder::default(),
            partial: Vec::new(),
            block: None,
            outbound,
            streams: HashMap::default(),
            reset_streams: HashSet::default(),
            next_stream: 1,
            has_settings: false,
            max_streams: usize::MAX,
            uploads: Uploads::new(),
            received: 0,
            closing: None,
        }
    }

    /// Returns the buffer of bytes to send. Remove bytes from it once they are written to the
    /// socket.
    pub(super) fn outbound(&mut self) -> &mut BytesMut {
        &mut self.outbound
    }

    /// Returns the server's limit on concurrent streams.
    pub(super) fn max_streams(&self) -> usize {
        self.max_streams
    }

    /// Returns whether a new stream may be opened.
    pub(super) fn can_open(&self) -> bool {
        self.has_settings
            && self.closing.is_none()
            && self.streams.len() < self.max_streams
            && self.next_stream < LAST_STREAM
    }

    /// Opens a stream for `caller`, queues the request with its only `message`, and returns the
    /// stream's id. [`Http2::can_open`] must be true.
    pub(super) fn open(&mut self, caller: usize, message: Bytes) -> u32 {
        let stream = self.next_stream;
        self.next_stream += 2;
        self.streams.insert(
            stream,
            Stream {
                caller,
                received: 0,
                unrenewed: 0,
            },
        );
        let block = self.head.block();
        let mut kind = HEADERS;
        let mut fragments = block.chunks(MAX_FRAME).peekable();
        while let Some(fragment) = fragments.next() {
            let flags = fragments.peek().map_or(END_HEADERS, |_| 0);
            put_header(&mut self.outbound, fragment.len(), kind, flags, stream);
            self.outbound.put_slice(fragment);
            kind = CONTINUATION;
        }
        self.uploads.send(stream, message, &mut self.outbound);
        stream
    }

    /// Cancels the call on `stream` with RST_STREAM, unless it has already ended.
    pub(super) fn reset(&mut self, stream: u32) {
        if self.streams.remove(&stream).is_some() {
            self.uploads.forget(stream);
            self.reset_streams.insert(stream);
            put_word(&mut self.outbound, RST_STREAM, stream, CANCEL);
        }
    }

    /// Processes received bytes, and appends the outcomes of the calls that they complete to
    /// `answers`.
    ///
    /// # Errors
    /// If the connection has become unusable. Any calls still in flight are lost.
    pub(super) fn receive(
        &mut self,
        bytes: &[u8],
        answers: &mut Vec<Answer>,
    ) -> Result<(), Broken> {
        if self.partial.is_empty() {
            let used = self.frames(bytes, answers)?;
            self.partial.extend_from_slice(&bytes[used..]);
        } else {
            let mut joined = mem::take(&mut self.partial);
            joined.extend_from_slice(bytes);
            let used = self.frames(&joined, answers)?;
            joined.drain(..used);
            self.partial = joined;
        }
        match &self.closing {
            Some(reason) if self.streams.is_empty() => Err(Broken(reason.clone())),
            // The stream ids are used up, and only a new connection has more.
            None if self.streams.is_empty() && self.next_stream == LAST_STREAM => {
                Err(Broken("connection lost: stream ids are exhausted".into()))
            }
            _ => Ok(()),
        }
    }

    /// Processes the complete frames at the start of `bytes`, and returns the number of bytes
    /// consumed.
    fn frames(&mut self, bytes: &[u8], answers: &mut Vec<Answer>) -> Result<usize, Broken> {
        let mut rest = bytes;
        while let Some((mut header, after)) = rest.split_at_checked(FRAME_HEADER) {
            let length = header.get_uint(3) as usize;
            let (kind, flags) = (header.get_u8(), header.get_u8());
            let stream = header.get_u32() & LAST_STREAM;
            if !self.has_settings && kind != SETTINGS {
                return Err(Broken(
                    "the server does not speak HTTP/2 without TLS".into(),
                ));
            }
            if length > MAX_FRAME {
                return Err(Broken(format!("the server sent a frame of {length} bytes")));
            }
            let Some((payload, after)) = after.split_at_checked(length) else {
                break;
            };
            self.frame(kind, flags, stream, payload, answers)?;
            rest = after;
        }
        Ok(bytes.len() - rest.len())
    }

    fn frame(
        &mut self,
        kind: u8,
        flags: u8,
        stream: u32,
        payload: &[u8],
        answers: &mut Vec<Answer>,
    ) -> Result<(), Broken> {
        if self.block.is_some() && kind != CONTINUATION {
            return Err(malformed("a header block was interrupted"));
        }
        match kind {
            DATA => self.message_part(flags, stream, payload, answers),
            HEADERS => {
                let mut bytes = unpadded(flags, payload)?;
                if flags & PRIORITY != 0 {
                    bytes = bytes.get(5..).ok_or_else(|| malformed("HEADERS was cut"))?;
                }
                self.headers(flags, stream, bytes, answers)
            }
            CONTINUATION => self.continuation(flags, stream, payload, answers),
            RST_STREAM => {
                let code = word(payload)?;
                self.end(
                    stream,
                    Err(format!("stream reset: {}", named(code)).into()),
                    answers,
                );
                Ok(())
            }
            SETTINGS => self.settings(flags, payload),
            PING if flags & ACK == 0 => {
                let told = payload.get(..8).ok_or_else(|| malformed("PING was cut"))?;
                put_header(&mut self.outbound, 8, PING, ACK, 0);
                self.outbound.put_slice(told);
                Ok(())
            }
            GOAWAY => self.go_away(payload, answers),
            WINDOW_UPDATE => {
                let more = i64::from(word(payload)? & LAST_STREAM);
                self.uploads.widen(stream, more, &mut self.outbound);
                Ok(())
            }
            PUSH_PROMISE => Err(malformed("unexpected PUSH_PROMISE")),
            _ => Ok(()), // PRIORITY, a PING ack, or an unknown type, which must be ignored
        }
    }

    fn message_part(
        &mut self,
        flags: u8,
        stream: u32,
        payload: &[u8],
        answers: &mut Vec<Answer>,
    ) -> Result<(), Broken> {
        self.received += payload.len() as u32;
        if self.received >= RENEW_AFTER {
            let renewed = mem::take(&mut self.received);
            put_word(&mut self.outbound, WINDOW_UPDATE, 0, renewed);
        }
        let message = unpadded(flags, payload)?;
        if let Some(open) = self.streams.get_mut(&stream) {
            open.received += message.len();
            open.unrenewed += payload.len() as u32;
            if open.unrenewed >= STREAM_WINDOW / 2 {
                let renewed = mem::take(&mut open.unrenewed);
                put_word(&mut self.outbound, WINDOW_UPDATE, stream, renewed);
            }
        }
        if flags & END_STREAM != 0 {
            self.end(
                stream,
                Err("INTERNAL: the answer has no trailers".into()),
                answers,
            );
        }
        Ok(())
    }

    fn continuation(
        &mut self,
        flags: u8,
        stream: u32,
        payload: &[u8],
        answers: &mut Vec<Answer>,
    ) -> Result<(), Broken> {
        let mut block = self
            .block
            .take()
            .filter(|block| block.stream == stream)
            .ok_or_else(|| malformed("CONTINUATION continues nothing"))?;
        block.bytes.extend_from_slice(payload);
        if block.bytes.len() > MAX_BLOCK {
            return Err(malformed("unterminated header block"));
        }
        let flags = block.flags | flags & END_HEADERS;
        self.headers(flags, stream, &block.bytes, answers)
    }

    fn headers(
        &mut self,
        flags: u8,
        stream: u32,
        bytes: &[u8],
        answers: &mut Vec<Answer>,
    ) -> Result<(), Broken> {
        if flags & END_HEADERS == 0 {
            self.block = Some(Block {
                stream,
                flags,
                bytes: bytes.to_vec(),
            });
            return Ok(());
        }
        // Decode the block even if its stream was reset, to keep the HPACK table in sync.
        let mut fields = Fields::default();
        self.decoder
            .decode(bytes, MAX_BLOCK)
            .map_err(|_| malformed("a header block does not decode"))?;
        for field in self.decoder.fields() {
            fields.note(field.name, field.value);
        }
        let ends = flags & END_STREAM != 0;
        let Some(&Stream { received, .. }) = self.streams.get(&stream) else {
            return self.stray(stream, ends);
        };
        let verdict = match fields.head() {
            Head::Interim => return Ok(()),
            Head::Begun if !ends => return Ok(()),
            Head::Begun | Head::Absent => fields.verdict(received),
            Head::Foreign(told) => Err(told.into()),
        };
        if !ends {
            self.reset_streams.insert(stream);
            put_word(&mut self.outbound, RST_STREAM, stream, CANCEL);
        }
        self.end(stream, verdict, answers);
        Ok(())
    }

    /// Handles a header block on a stream that is not open. That is harmless if this client reset
    /// the stream. Otherwise the server has answered a call twice, which fails the connection.
    fn stray(&mut self, stream: u32, ends: bool) -> Result<(), Broken> {
        let reset_streams = match ends {
            true => self.reset_streams.remove(&stream),
            false => self.reset_streams.contains(&stream),
        };
        match reset_streams {
            true => Ok(()),
            false => Err(Broken(format!("stream {stream} was answered twice"))),
        }
    }

    fn end(&mut self, stream: u32, verdict: Verdict, answers: &mut Vec<Answer>) {
        let Some(Stream { caller, .. }) = self.streams.remove(&stream) else {
            return;
        };
        answers.push(Answer { caller, verdict });
        // If the response came before the whole request was sent, cancel the rest of the request.
        if self.uploads.forget(stream) {
            put_word(&mut self.outbound, RST_STREAM, stream, CANCEL);
        }
    }

    fn settings(&mut self, flags: u8, mut payload: &[u8]) -> Result<(), Broken> {
        if flags & ACK != 0 {
            return Ok(());
        }
        while payload.len() >= 6 {
            let (name, value) = (payload.get_u16(), payload.get_u32());
            match name {
                1 => self.head.limit_table(value),
                3 => self.max_streams = value as usize,
                4 => self.uploads.limit_streams(value),
                5 => self.uploads.limit_frames(value),
                _ => {}
            }
        }
        self.has_settings = true;
        put_header(&mut self.outbound, 0, SETTINGS, ACK, 0);
        self.uploads.send_waiting(&mut self.outbound);
        Ok(())
    }

    fn go_away(&mut self, payload: &[u8], answers: &mut Vec<Answer>) -> Result<(), Broken> {
        let last = word(payload)? & LAST_STREAM;
        let code = word(payload.get(4..).unwrap_or_default())?;
        let debug = String::from_utf8_lossy(payload.get(8..).unwrap_or_default()).into_owned();
        let mut reason = format!("connection lost: the server closed it ({})", named(code));
        if !debug.is_empty() {
            reason = format!("{reason}: {debug:.100}");
        }
        let refused: Vec<_> = self
            .streams
            .keys()
            .copied()
            .filter(|stream| *stream > last)
            .collect();
        for stream in refused {
            self.end(stream, Err(reason.clone().into()), answers);
        }
        self.closing = Some(reason);
        Ok(())
    }
}

/// A cheap hasher for stream ids. The ids count up by two, so one multiplication spreads them well
/// enough. The product is rotated to move its better-mixed high half into the low bits, which
/// select the map's bucket.
#[derive(Debug, Default)]
struct IdHasher(u64);

impl Hasher for IdHasher {
    fn finish(&self) -> u64 {
        self.0.rotate_right(32)
    }

    fn write(&mut self, bytes: &[u8]) {
        bytes.iter().for_each(|&byte| self.write_u32(byte.into()));
    }

    fn write_u32(&mut self, id: u32) {
        self.0 = (self.0 ^ u64::from(id)).wrapping_mul(0x9e37_79b9_7f4a_7c15);
    }
}

#[cfg(test)]
mod tests;
