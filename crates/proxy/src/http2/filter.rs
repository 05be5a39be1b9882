//! [`FrameFilter`], which sits between a socket and `h2`, counts the incoming frames, and repairs
//! their header blocks. Connections to both clients and upstreams use it.
//!
//! Each header block is buffered until it is complete, and then decoded. Most blocks pass
//! unchanged. A field that `h2` would reject is replaced or dropped (`fields.rs`). If the peer has
//! added that field to its HPACK dynamic table, `h2`'s table no longer matches the peer's. All
//! further blocks are then re-encoded without the table.
//!
//! The filter also moves the acknowledgement of a larger window ahead of any DATA that overtakes it
//! (`announcement.rs`).

use std::{
    borrow::Cow,
    fmt, io,
    pin::Pin,
    sync::{Arc, Mutex},
    task::{Context, Poll, ready},
    time::{Duration, Instant},
};

use ferry_base::hpack::{Decoder, Undecodable};
use ferry_layers::internal::{lock, now};
use h2::Reason;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};

use super::{
    announcement::Announcement,
    fields::{self, Need},
    frames::{
        ACK, CONTINUATION, DATA, END_HEADERS, END_STREAM, FRAME_HEADER, FrameHeader, GOAWAY,
        HEADERS, PADDED, PING, PREFACE, PRIORITY, SETTINGS, put_frame,
    },
};

/// The largest payload that a peer may send. It is HTTP/2's default, which ferry keeps.
const MAX_FRAME: usize = 16 << 10;
/// `h2` closes the connection if a header block exceeds this multiple of its bound.
const TOLERATED: usize = 4;
/// After this number of DATA frames without a pause, the filter yields, so that the streams'
/// readers can compact the frames (`inbox.rs`).
const FRAMES_A_TURN: u32 = 4_096;
/// The most bytes that are cached for a header block, including its repaired form. A token
/// that is too large for HPACK's table makes every block long, and costly to decode.
const REPEATED_BYTES: usize = 16 << 10;
/// The most bytes of a GOAWAY's debug data that are kept.
const DEBUG_BYTES: usize = 200;
/// A PING counts as a keepalive if ferry has written nothing but PING frames for this long. gRPC's
/// libraries also send PINGs to measure the bandwidth, but those usually follow the data at once.
const KEEPALIVE_AFTER: Duration = Duration::from_millis(500);
/// The length of a PING frame, including its header.
const PING_BYTES: usize = FRAME_HEADER + 8;

/// Statistics and events of a connection's incoming frames, for the task that drives it.
#[derive(Debug, Default)]
pub(crate) struct Received {
    /// The number of bytes received. `data_bytes` counts only the payloads of DATA frames.
    pub(crate) bytes: u64,
    pub(crate) data_bytes: u64,
    /// The number of header blocks and DATA frames.
    pub(crate) messages: u64,
    pub(crate) has_settings: bool,
    pub(crate) settings_acks: u64,
    pub(super) announcement: Announcement,
    /// Whether a keepalive PING, or another ferry's probe, has arrived. The connection's task clears
    /// this flag.
    pub(crate) has_keepalive: bool,
    pub(crate) go_away: Option<GoAway>,
    /// The id of the last stream that the peer may have processed, according to its latest GOAWAY.
    pub(crate) last_stream: Option<u32>,
    /// The streams whose headers were malformed or too large, each with the reason. The
    /// connection's task drains this list.
    pub(crate) faults: Vec<(u32, String)>,
}

/// The error code and the debug data of the peer's GOAWAY.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct GoAway {
    pub(crate) reason: Reason,
    pub(crate) debug: String,
}

impl fmt::Display for GoAway {
    fn fmt(&self, to: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(to, "GOAWAY {:?}", self.reason)?;
        match self.debug.is_empty() {
            true => Ok(()),
            false => write!(to, " ({})", self.debug),
        }
    }
}

/// The parser of a connection's incoming frames.
#[derive(Debug)]
struct Frames {
    decoder: Decoder,
    max_header_bytes: usize,
    /// The number of bytes to pass through before the next frame begins.
    skip: usize,
    state: State,
    /// The number of DATA frames since the last pause.
    turn: u32,
    /// The number of acknowledgements that `h2` has got, and the peer has yet to send.
    early_acks: u32,
    /// When ferry last wrote anything but a PING frame.
    last_write: Instant,
    /// The latest cacheable block without END_STREAM, and the latest with it.
    last: [Option<Known>; 2],
}

/// A cached header block, which need not be decoded again while the dynamic table is unchanged.
/// Most calls repeat an earlier block.
#[derive(Debug)]
struct Known {
    changes: u64,
    block: Vec<u8>,
    repaired: Option<Vec<u8>>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum State {
    Passing,
    Encoding,
    /// A block could not be decoded. `h2` gets it unchanged, and closes the connection.
    GivenUp,
}

/// What to do with the bytes at the start of the input.
enum Step {
    /// Pass this number of bytes unchanged.
    Pass(usize),
    /// Replace this number of bytes with the given ones.
    Replace(usize, Vec<u8>),
    /// Wait for more input.
    Wait,
}

impl Frames {
    fn step(&mut self, bytes: &[u8], received: &mut Received) -> io::Result<Step> {
        if self.state == State::GivenUp {
            return Ok(Step::Pass(bytes.len()));
        }
        if self.skip > 0 {
            let passed = self.skip.min(bytes.len());
            self.skip -= passed;
            return Ok(Step::Pass(passed));
        }
        let Some((header, rest)) = bytes.split_first_chunk() else {
            return Ok(Step::Wait);
        };
        let header = FrameHeader::of(*header);
        let length = header.length as usize;
        match header.kind {
            HEADERS => return self.block(bytes, received).or_else(|_| self.give_up()),
            DATA if received.announcement.take() => {
                self.early_acks += 1;
                let mut ack = Vec::new();
                put_frame(SETTINGS, ACK, 0, &[], &mut ack);
                return Ok(Step::Replace(0, ack));
            }
            DATA => {
                received.data_bytes += u64::from(header.length);
                received.messages += 1;
                self.turn += 1;
            }
            SETTINGS if header.flags & ACK != 0 => {
                received.settings_acks += 1;
                // `h2` must see a malformed acknowledgement, in order to close the connection.
                if self.early_acks > 0 && length == 0 && header.stream == 0 {
                    self.early_acks -= 1;
                    return Ok(Step::Replace(FRAME_HEADER, Vec::new()));
                }
                received.announcement.take();
            }
            SETTINGS | GOAWAY if length <= MAX_FRAME && rest.len() < length => {
                return Ok(Step::Wait);
            }
            SETTINGS => {
                // Another ferry probes with SETTINGS, on behalf of its own clients.
                received.has_keepalive |=
                    received.has_settings && now() - self.last_write >= KEEPALIVE_AFTER;
                received.has_settings = true;
            }
            PING if header.flags & ACK == 0 => {
                received.has_keepalive |= now() - self.last_write >= KEEPALIVE_AFTER;
            }
            GOAWAY => {
                let payload = rest.get(..length);
                received.go_away = payload.and_then(go_away);
                // The first bit is reserved.
                received.last_stream = payload
                    .and_then(<[u8]>::first_chunk)
                    .map(|id| u32::from_be_bytes(*id) & (u32::MAX >> 1));
            }
            _ => {}
        }
        let passed = length.min(rest.len());
        self.skip = length - passed;
        Ok(Step::Pass(FRAME_HEADER + passed))
    }

    fn give_up(&mut self) -> io::Result<Step> {
        if self.state == State::Encoding {
            let what = "a header block is too large, or cannot be decoded";
            return Err(io::Error::new(io::ErrorKind::InvalidData, what));
        }
        self.state = State::GivenUp;
        Ok(Step::Pass(0))
    }

    /// Decodes the header block at the start of `bytes`, and decides whether to pass or replace it.
    fn block(&mut self, bytes: &[u8], received: &mut Received) -> Result<Step, Undecodable> {
        let most = TOLERATED * self.max_header_bytes;
        let Some((first, block, length)) = whole_block(bytes, most)? else {
            return Ok(Step::Wait);
        };
        received.messages += 1;
        let step = |repaired: &Option<Vec<u8>>| match repaired {
            Some(block) => Step::Replace(length, framed(first, block)),
            None => Step::Pass(length),
        };
        let last = &mut self.last[usize::from(first.flags & END_STREAM)];
        let changes = self.decoder.changes;
        if let Some(last) = last
            .as_ref()
            .filter(|it| it.changes == changes && it.block == *block)
        {
            return Ok(step(&last.repaired));
        }
        let size = self.decoder.decode(&block, most)?;
        let need = match self.state {
            State::Encoding => Need::Encode,
            _ => fields::need(&self.decoder),
        };
        if need == Need::Encode {
            self.state = State::Encoding;
        }
        let mut repaired = (need != Need::Nothing).then(|| Vec::with_capacity(block.len()));
        let coded = (need == Need::Splice).then_some(&*block);
        let mut fault = repaired
            .as_mut()
            .and_then(|to| fields::repair(&self.decoder, coded, to));
        self.decoder.forget();
        if size >= self.max_header_bytes {
            let bound = self.max_header_bytes;
            fault = Some(format!(
                "{size} bytes of headers: must be less than {bound}"
            ));
        }
        let step = step(&repaired);
        let is_small = block.len() + repaired.as_ref().map_or(0, Vec::capacity) <= REPEATED_BYTES;
        if fault.is_none() && is_small && self.decoder.changes == changes {
            let mut kept = last.take().map(|it| it.block).unwrap_or_default();
            block[..].clone_into(&mut kept);
            *last = Some(Known {
                changes,
                block: kept,
                repaired,
            });
        }
        received.faults.extend(fault.map(|why| (first.stream, why)));
        Ok(step)
    }

    /// Returns how many of `bytes` pass unchanged, and the step that follows them. That step is
    /// `Wait` if all bytes pass.
    fn scan(&mut self, bytes: &[u8], received: &mut Received) -> io::Result<(usize, Step)> {
        let mut passed = 0;
        while passed < bytes.len() {
            match self.step(&bytes[passed..], received)? {
                Step::Pass(more) => passed += more,
                other => return Ok((passed, other)),
            }
        }
        Ok((passed, Step::Wait))
    }
}

/// A header block: the header of its first frame, its HPACK bytes, and the total length of its
/// frames.
type Block<'a> = (FrameHeader, Cow<'a, [u8]>, usize);

/// Returns the header block at the start of `bytes`, or `None` if it is incomplete. Fails if its
/// frames are invalid or too many, or if the block continues beyond `most` bytes.
fn whole_block(bytes: &[u8], most: usize) -> Result<Option<Block<'_>>, Undecodable> {
    let (mut rest, mut first, mut more) = (bytes, None, Vec::new());
    loop {
        let Some((header, behind)) = rest.split_first_chunk() else {
            return Ok(None);
        };
        let header = FrameHeader::of(*header);
        let is_stray = first.is_some_and(|(first, _): (FrameHeader, _)| {
            (header.kind, header.stream) != (CONTINUATION, first.stream)
        });
        let is_endless = bytes.len() - rest.len() > most || more.len() > 8 + most / MAX_FRAME;
        if is_stray || is_endless || header.length as usize > MAX_FRAME {
            return Err(Undecodable);
        }
        let Some((payload, behind)) = behind.split_at_checked(header.length as usize) else {
            return Ok(None);
        };
        rest = behind;
        match first {
            None => first = Some((header, fragment(header, payload).ok_or(Undecodable)?)),
            Some(_) => more.push(payload),
        }
        if let Some((first, block)) = first.filter(|_| header.flags & END_HEADERS != 0) {
            let block = match more.is_empty() {
                true => Cow::Borrowed(block),
                false => Cow::Owned([block, &more.concat()].concat()),
            };
            return Ok(Some((first, block, bytes.len() - rest.len())));
        }
    }
}

/// Returns the payload of a HEADERS frame without its padding and priority fields.
fn fragment(header: FrameHeader, mut payload: &[u8]) -> Option<&[u8]> {
    let padding = match header.flags & PADDED {
        0 => 0,
        _ => usize::from(*payload.split_off_first()?),
    };
    let priority = if header.flags & PRIORITY == 0 { 0 } else { 5 };
    payload.get(priority..payload.len().checked_sub(padding)?)
}

/// Splits `block` into HEADERS and CONTINUATION frames, with the stream and the END_STREAM flag of
/// `first`.
fn framed(first: FrameHeader, mut block: &[u8]) -> Vec<u8> {
    let mut frames = Vec::with_capacity(FRAME_HEADER + block.len());
    let (mut kind, mut flags) = (HEADERS, first.flags & END_STREAM);
    while block.len() > MAX_FRAME {
        put_frame(kind, flags, first.stream, &block[..MAX_FRAME], &mut frames);
        (kind, flags, block) = (CONTINUATION, 0, &block[MAX_FRAME..]);
    }
    put_frame(kind, flags | END_HEADERS, first.stream, block, &mut frames);
    frames
}

/// Returns whether `bytes` are exactly one PING, or one answer to a PING.
fn is_one_ping(bytes: &[u8]) -> bool {
    let is_ping = |header: &[u8; FRAME_HEADER]| FrameHeader::of(*header).kind == PING;
    bytes.len() == PING_BYTES && bytes.first_chunk().is_some_and(is_ping)
}

fn go_away(payload: &[u8]) -> Option<GoAway> {
    let ([_, _, _, _, code @ ..], debug) = payload.split_first_chunk::<8>()?;
    let debug = &debug[..debug.len().min(DEBUG_BYTES)];
    Some(GoAway {
        reason: u32::from_be_bytes(*code).into(),
        debug: debug.escape_ascii().to_string(),
    })
}

/// A socket whose incoming frames are filtered. Writes pass through unchanged.
#[derive(Debug)]
pub(crate) struct FrameFilter<IO> {
    io: IO,
    frames: Frames,
    received: Arc<Mutex<Received>>,
    /// Bytes read from the socket, of which the first `used` have been processed.
    held: Vec<u8>,
    used: usize,
    /// Output for `h2`, which has read the first `taken` bytes.
    ready: Vec<u8>,
    taken: usize,
}

impl<IO> FrameFilter<IO> {
    /// Creates a filter for the frames that a server sends. `max_header_bytes` is `h2`'s bound on a
    /// header block.
    pub(crate) fn of_server(io: IO, max_header_bytes: u32) -> Self {
        Self {
            io,
            frames: Frames {
                decoder: Decoder::default(),
                max_header_bytes: max_header_bytes as usize,
                skip: 0,
                state: State::Passing,
                turn: 0,
                early_acks: 0,
                last_write: now(),
                last: [None, None],
            },
            received: Arc::default(),
            held: Vec::new(),
            used: 0,
            ready: Vec::new(),
            taken: 0,
        }
    }

    /// Creates a filter for the frames that a client sends, starting with its connection preface.
    pub(crate) fn of_client(io: IO, max_header_bytes: u32) -> Self {
        let mut filter = Self::of_server(io, max_header_bytes);
        filter.frames.skip = PREFACE as usize;
        filter
    }

    pub(crate) fn received(&self) -> Arc<Mutex<Received>> {
        Arc::clone(&self.received)
    }

    /// Processes bytes from `held` into `ready`. Stops once `ready` has about a frame's worth,
    /// since a repaired block may be far longer than the original.
    fn process_held(&mut self) -> io::Result<()> {
        let mut received = lock(&self.received);
        while self.used < self.held.len() && self.ready.len() < MAX_FRAME {
            let held = &self.held[self.used..];
            let (passed, step) = self.frames.scan(held, &mut received)?;
            self.ready.extend_from_slice(&held[..passed]);
            self.used += passed;
            let Step::Replace(replaced, with) = step else {
                break;
            };
            self.ready.extend_from_slice(&with);
            self.used += replaced;
        }
        if self.used == self.held.len() {
            (self.held, self.used) = (Vec::new(), 0);
        }
        Ok(())
    }

    /// Processes the bytes that were just read into `buffer`, from `start` on. The leading bytes
    /// that pass unchanged stay there, and the rest is moved out.
    fn arrive(&mut self, buffer: &mut ReadBuf<'_>, start: usize) -> io::Result<()> {
        let bytes = &buffer.filled()[start..];
        let mut received = lock(&self.received);
        received.bytes += bytes.len() as u64;
        let (passed, step) = match self.held.is_empty() {
            true => self.frames.scan(bytes, &mut received)?,
            false => (0, Step::Wait),
        };
        let mut used = passed;
        if let Step::Replace(replaced, with) = step {
            (self.ready, used) = (with, passed + replaced);
        }
        self.held.drain(..std::mem::take(&mut self.used));
        self.held.extend_from_slice(&bytes[used..]);
        buffer.set_filled(start + passed);
        Ok(())
    }
}

impl<IO: AsyncRead + Unpin> AsyncRead for FrameFilter<IO> {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let (this, start) = (&mut *self, buffer.filled().len());
        if this.frames.turn >= FRAMES_A_TURN {
            this.frames.turn = 0;
            cx.waker().wake_by_ref();
            return Poll::Pending;
        }
        while buffer.filled().len() == start {
            if this.ready.is_empty() && !this.held.is_empty() {
                this.process_held()?;
            }
            if !this.ready.is_empty() {
                let ready = &this.ready[this.taken..];
                let taken = ready.len().min(buffer.remaining());
                buffer.put_slice(&ready[..taken]);
                this.taken += taken;
                if this.taken == this.ready.len() {
                    (this.ready, this.taken) = (Vec::new(), 0);
                }
                break;
            }
            let read = Pin::new(&mut this.io).poll_read(cx, buffer);
            if read.is_pending() {
                this.frames.turn = 0;
            }
            ready!(read)?;
            if buffer.filled().len() == start {
                break;
            }
            this.arrive(buffer, start)
                .inspect_err(|_| buffer.set_filled(start))?;
        }
        Poll::Ready(Ok(()))
    }
}

impl<IO: AsyncWrite + Unpin> AsyncWrite for FrameFilter<IO> {
    fn poll_write(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        if !is_one_ping(bytes) {
            self.frames.last_write = now();
        }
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
mod tests;
