//! Finds the HTTP/2 frame headers in a byte stream, however it is split into chunks, and tracks
//! which calls are still open. `abuse.rs` uses both. PURE (no clock, IO or async).
//!
//! h2 accepts a reply at once, and buffers it until the client makes room for it. The call's future
//! has ended by then. So the number of calls that a client holds open cannot be derived from their
//! futures, only from the frames that were really written.

use std::collections::VecDeque;

use h2::Reason;

use crate::http2::frames::{DATA, END_STREAM, FRAME_HEADER, FrameHeader, HEADERS, RST_STREAM};

/// Finds the frame headers in one direction of a connection.
#[derive(Debug, Default)]
pub(super) struct FrameReader {
    header: [u8; FRAME_HEADER],
    /// The number of bytes of the next header that are in `header`.
    have: usize,
    /// The number of payload bytes of the current frame that have not been seen yet.
    left: u32,
}

impl FrameReader {
    /// Creates a reader that first skips `left` bytes, such as the connection preface.
    pub(super) fn after(left: u32) -> Self {
        Self {
            left,
            ..Self::default()
        }
    }

    /// Advances `bytes` past the current payload or the next header, as far as `bytes` reaches.
    /// Returns the header if this completes one.
    pub(super) fn next(&mut self, bytes: &mut &[u8]) -> Option<FrameHeader> {
        if self.left > 0 {
            let taken = bytes.len().min(self.left as usize);
            *bytes = &bytes[taken..];
            self.left -= u32::try_from(taken).expect("no more than is left");
            return None;
        }
        let header = match bytes.split_first_chunk() {
            // Fast path: nearly every header lies within one chunk, and needs no buffering.
            Some((header, behind)) if self.have == 0 => {
                *bytes = behind;
                *header
            }
            _ => {
                let taken = bytes.len().min(FRAME_HEADER - self.have);
                self.header[self.have..self.have + taken].copy_from_slice(&bytes[..taken]);
                *bytes = &bytes[taken..];
                self.have += taken;
                if self.have < FRAME_HEADER {
                    return None;
                }
                self.have = 0;
                self.header
            }
        };
        let header = FrameHeader::of(header);
        self.left = header.length;
        Some(header)
    }

    /// Returns whether a frame has begun and is not complete yet.
    pub(super) fn is_incomplete(&self) -> bool {
        self.have > 0 || self.left > 0
    }
}

/// The open calls of a connection: those whose reply has not ended, and that neither side has
/// reset.
#[derive(Debug)]
pub(super) struct OpenStreams {
    /// The IDs of the open streams in ascending order, which is the order in which they were
    /// opened.
    streams: VecDeque<u32>,
    most: usize,
    written: FrameReader,
    /// The total number of RST_STREAM frames written. The count wraps around.
    resets: usize,
    /// The stream of the RST_STREAM frame that is being written.
    resetting: Option<u32>,
}

impl OpenStreams {
    /// Creates a tracker for at most `most` calls. h2 refuses any further ones.
    pub(super) fn new(most: u32) -> Self {
        Self {
            streams: VecDeque::new(),
            most: most as usize,
            written: FrameReader::default(),
            resets: 0,
            resetting: None,
        }
    }

    pub(super) fn count(&self) -> usize {
        self.streams.len()
    }

    /// Returns the total number of streams that ferry has reset. The count wraps around.
    pub(super) fn resets(&self) -> usize {
        self.resets
    }

    /// Records that the client has opened `stream`.
    pub(super) fn begin(&mut self, stream: u32) {
        if self.streams.len() < self.most {
            self.streams.push_back(stream);
        }
    }

    /// Records that either side has ended `stream`. Does nothing if the stream is not open.
    pub(super) fn end(&mut self, stream: u32) {
        if let Ok(place) = self.streams.binary_search(&stream) {
            self.streams.remove(place);
        }
    }

    /// Processes `bytes` that were written to the client, and returns how many non-empty DATA
    /// frames began in them. Calls `on_reset` with the stream and the error code of each completed
    /// RST_STREAM.
    pub(super) fn wrote(&mut self, mut bytes: &[u8], mut on_reset: impl FnMut(u32, Reason)) -> u64 {
        let (all, mut frames) = (bytes, 0);
        while !bytes.is_empty() {
            let Some(header) = self.written.next(&mut bytes) else {
                if let Some(stream) = self.resetting.take_if(|_| !self.written.is_incomplete()) {
                    // Read only the frame's last byte: every error code that HTTP/2 defines fits in
                    // it.
                    on_reset(stream, u32::from(all[all.len() - bytes.len() - 1]).into());
                }
                continue;
            };
            let is_last = matches!(header.kind, DATA | HEADERS) && header.flags & END_STREAM != 0;
            let is_reset = header.kind == RST_STREAM;
            self.resetting = is_reset.then_some(header.stream);
            if is_last || is_reset {
                self.end(header.stream);
                self.resets = self.resets.wrapping_add(is_reset.into());
            }
            frames += u64::from(header.kind == DATA && header.length > 0);
        }
        frames
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn frame(kind: u8, flags: u8, stream: u8, payload: usize) -> Vec<u8> {
        let length = u8::try_from(payload).expect("it is short");
        let header = [0, 0, length, kind, flags, 0, 0, 0, stream];
        [&header[..], &vec![7; payload]].concat()
    }

    #[test]
    fn a_call_is_open_until_its_end_has_gone_to_the_client_whole_or_not() {
        let said = [
            frame(HEADERS, 4, 3, 20),
            frame(DATA, 0, 3, 200),
            frame(HEADERS, 4 | END_STREAM, 1, 9),
            frame(HEADERS, 4 | END_STREAM, 3, 9),
            // A reset after the reply, as when the server does not wait for the rest of the
            // request.
            frame(RST_STREAM, 0, 3, 4),
            frame(RST_STREAM, 0, 5, 4),
        ];
        for piece in [1, 7, 1_000] {
            let (mut open, mut reset) = (OpenStreams::new(10), Vec::new());
            for stream in [1, 3, 5, 7] {
                open.begin(stream);
            }
            let left = said.each_ref().map(|frame| {
                for bytes in frame.chunks(piece) {
                    open.wrote(bytes, |stream, _| reset.push(stream));
                }
                open.count()
            });
            assert_eq!(left, [4, 4, 3, 2, 2, 1], "{piece}");
            assert_eq!(reset, [3, 5], "{piece}");
            open.end(3);
            open.end(7);
            assert_eq!(open.count(), 0);
        }
    }
}
