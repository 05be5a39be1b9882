//! Detects clients that flood an HTTP/2 connection with control frames or rapid resets.
//! `monitor.rs` passes in the bytes of both directions, and throttles or closes the connection
//! accordingly. PURE (no clock, IO or async).
//!
//! h2 bounds its memory, but not the work that a client can cause. A PING needs an answer, and a
//! SETTINGS frame a walk over all streams. A call that is reset at once (a *rapid reset*) costs as
//! much as any other call. A header block that never ends blocks its whole connection. The detector
//! reads only the nine-byte header of each frame from the client, and leaves the payload to h2.
//!
//! A *control frame* here is any frame other than HEADERS, or DATA that carries a message or ends a
//! stream. Control frames spend tokens from one [`TokenBucket`], and rapid resets from another.
//! Time refills the buckets, and so does useful traffic in either direction. A client may therefore
//! send a PING for every reply, to measure its round trips.
//!
//! A bucket holds ten seconds' worth of tokens. A client that spends more than a tenth of them at
//! once is *throttled*: it is read so slowly that emptying the bucket takes a second, which leaves
//! the CPU to other clients. Once the bucket is empty, the connection is closed.
//!
//! For example, with 100 control frames allowed per second, a flood's first 100 PRIORITY frames are
//! read at once. The next ones are read at 1,000 per second, and the connection is closed after
//! about 1,100. A flood of PINGs gets about a third further, since each answer earns a token.

use std::time::{Duration, Instant};

use h2::Reason;

use super::http2_frames::{FrameReader, OpenStreams};
use crate::http2::frames::{
    ACK, CONTINUATION, DATA, END_HEADERS, END_STREAM, FrameHeader, HEADERS, PREFACE, RST_STREAM,
    SETTINGS, WINDOW_UPDATE,
};

/// The cost of a PING and of most other control frames, in tokens. The cheapest frames cost a
/// quarter of this.
const PING: u64 = 4;
/// The cost of a SETTINGS frame, in tokens. It is high because the settings are applied to every
/// open stream.
const SETTINGS_COST: u64 = 10 * PING;
/// Number of bytes written to the client that earn it one token. The answer to a PING (17 bytes)
/// must not pay for that PING, but a message with its trailers must.
const BYTES_PER_TOKEN: u64 = 16;
/// Further tokens that the client earns for each non-empty DATA frame written to it, however small.
/// Go clients answer such a frame with a PING and a WINDOW_UPDATE, to measure their bandwidth.
const PAID_BY_FRAME: u64 = PING + PING / 4;
/// Capacity of a bucket, in seconds of its refill rate. One second's worth may be spent at once,
/// and the rest over about a second.
const BURST: u64 = 10;
/// Size of a gRPC message's prefix, in bytes. A smaller DATA frame counts as a control frame,
/// unless it ends its stream.
const MESSAGE_HEAD: u32 = 5;

/// A reset is rapid if it is read within this time of its call's headers. Such a call was never
/// meant to be answered, since even impatient callers wait longer. `RecentStreams` measures the
/// time only roughly.
const RAPID: Duration = Duration::from_millis(2);
/// The cost of a rapid reset, in tokens. Each new call earns one token, so a hedging client may
/// reset every second call at once indefinitely.
const RAPID_RESET_COST: u64 = 2;

/// Minimum time between two pardons; see `AbuseDetector::pardon`. A flooding client is throttled
/// all the time, and would otherwise be pardoned for all its resets.
const PARDON: Duration = Duration::from_secs(1);
/// If a connection was neither read nor checked for this long, ferry itself has stalled, since each
/// connection is checked once a second.
const STANDSTILL: Duration = Duration::from_secs(2);

/// The kind of abuse for which a connection is closed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Abuse {
    /// The client sent more control frames than traffic and time have paid for. Calls that h2
    /// rejects on arrival count as control frames.
    Control,
    /// The client sent more rapid resets, or provoked more stream errors, than its other calls, its
    /// replies and time have paid for.
    Resets,
}

/// A token bucket that is refilled by time and by `earn`. It also tracks how fast tokens are spent,
/// to throttle the client.
#[derive(Debug)]
struct TokenBucket {
    tokens: u64,
    capacity: u64,
    /// Tokens added per second.
    rate: u64,
    /// Tokens that were spent recently. Earned tokens reduce the debt, and time reduces it at
    /// `BURST` times `rate`. The client is throttled while the debt exceeds `rate`.
    debt: u64,
    refilled: Option<Instant>,
}

impl TokenBucket {
    fn new(rate: u64) -> Self {
        let capacity = rate.saturating_mul(BURST);
        Self {
            tokens: capacity,
            capacity,
            rate,
            debt: 0,
            refilled: None,
        }
    }

    fn earn(&mut self, amount: u64) {
        self.tokens = self.tokens.saturating_add(amount).min(self.capacity);
        self.debt = self.debt.saturating_sub(amount);
    }

    fn refill(&mut self, now: Instant) {
        let refilled = *self.refilled.get_or_insert(now);
        let passed = now.saturating_duration_since(refilled);
        let brought = u128::from(self.rate) * passed.as_micros() / 1_000_000;
        // Advance `refilled` only if a whole token is due, so that frequent calls still accumulate
        // one.
        if brought > 0 {
            let brought = u64::try_from(brought).unwrap_or(u64::MAX);
            self.earn(brought);
            self.debt = self.debt.saturating_sub(brought.saturating_mul(BURST - 1));
            self.refilled = Some(now);
        }
    }

    fn is_throttled(&self) -> bool {
        self.debt > self.rate
    }

    /// Returns how long the client must wait until its debt has fallen to `rate`, or `None` if it
    /// is not throttled. One second of waiting clears a debt as large as the whole bucket.
    fn throttle(&self) -> Option<Duration> {
        if !self.is_throttled() {
            return None;
        }
        let excess = self.debt - self.rate;
        let micros = u128::from(excess) * 1_000_000 / u128::from(self.capacity.max(1));
        Some(Duration::from_micros(
            u64::try_from(micros).unwrap_or(u64::MAX) + 1,
        ))
    }

    /// Spends `amount` tokens, and returns whether there were enough.
    fn spend(&mut self, amount: u64) -> bool {
        self.debt = self.debt.saturating_add(amount);
        match self.tokens.checked_sub(amount) {
            Some(tokens) => self.tokens = tokens,
            None => return false,
        }
        true
    }

    /// Takes back earned tokens, without adding to the debt.
    fn forfeit(&mut self, amount: u64) {
        self.tokens = self.tokens.saturating_sub(amount);
    }

    fn is_full(&self) -> bool {
        self.tokens == self.capacity
    }
}

/// Determines whether a stream was opened within the last `RAPID` or so. Stream IDs only rise, so
/// it is enough to store the highest ID at the start of the last two time slices.
#[derive(Debug, Default)]
struct RecentStreams {
    last: u32,
    /// The highest stream ID when the current time slice began.
    slice: u32,
    /// The highest stream ID when the previous time slice began.
    before: u32,
    began: Option<Instant>,
}

impl RecentStreams {
    fn roll(&mut self, now: Instant) {
        let began = *self.began.get_or_insert(now);
        let passed = now.saturating_duration_since(began);
        if passed >= RAPID {
            self.before = if passed >= 2 * RAPID {
                self.last
            } else {
                self.slice
            };
            self.slice = self.last;
            self.began = Some(now);
        }
    }

    fn is_rapid(&self, stream: u32) -> bool {
        stream > self.before && stream <= self.last
    }
}

/// Tracks the frames of one connection in both directions, and charges the client for them.
#[derive(Debug)]
pub(super) struct AbuseDetector {
    reader: FrameReader,
    /// Whether a header block has begun, and continues in the next frame.
    block_open: bool,
    /// Since when a frame or a header block has been incomplete.
    incomplete_since: Option<Instant>,
    control: TokenBucket,
    resets: TokenBucket,
    opened: RecentStreams,
    /// The total number of streams that the client has opened.
    calls: u64,
    /// How many of `calls` h2 never passed on to ferry. The client has been charged for these.
    faulty: u64,
    /// The number of RST_STREAM frames that the client may still send without spending control
    /// tokens. Each new call adds one.
    unreset: u64,
    open: OpenStreams,
    /// The number of further rapid resets that are pardoned; see `pardon`.
    pardoned: u64,
    /// Whether a reset has been pardoned since the socket last had nothing to read.
    has_pardoned: bool,
    /// When a pardon was last granted.
    pardoned_at: Option<Instant>,
    /// When the connection was last read or checked, and how long that was after the previous time.
    looked_at: Option<(Instant, Duration)>,
    /// Whether memory is short, so that ferry may delay reading. The rest of a refused call can
    /// then be read long after its stream was closed, which must not count against the client.
    pub(super) is_read_late: bool,
    /// Whether the client's first SETTINGS frame has arrived. Every client must send that frame, so
    /// it is free.
    settings_seen: bool,
    /// The highest stream ID whose malformed headers have been reported.
    explained: u32,
    /// Bytes written to the client that have not earned a token yet; always below `BYTES_PER_TOKEN`.
    written: u64,
}

impl AbuseDetector {
    /// Creates a detector that allows `control` control frames and `resets` rapid resets per
    /// second, beyond those that traffic pays for. It tracks up to `streams` open streams.
    pub(super) fn new(control: u32, resets: u32, streams: u32) -> Self {
        Self {
            reader: FrameReader::after(PREFACE),
            block_open: false,
            incomplete_since: None,
            control: TokenBucket::new(u64::from(control).saturating_mul(PING)),
            resets: TokenBucket::new(u64::from(resets)),
            opened: RecentStreams::default(),
            calls: 0,
            faulty: 0,
            unreset: 0,
            open: OpenStreams::new(streams),
            pardoned: 0,
            has_pardoned: false,
            pardoned_at: None,
            looked_at: None,
            is_read_late: false,
            settings_seen: false,
            explained: 0,
            written: 0,
        }
    }

    /// Returns whether the client has spent tokens too quickly. Ignores the time that has passed
    /// since the last call of `read` or `throttle`.
    pub(super) fn is_throttled(&self) -> bool {
        self.control.is_throttled() || self.resets.is_throttled()
    }

    /// Returns how long to stop reading from the client, or `None` if it is not throttled.
    pub(super) fn throttle(&mut self, now: Instant) -> Option<Duration> {
        self.control.refill(now);
        self.resets.refill(now);
        let delay = self.control.throttle().max(self.resets.throttle())?;
        if let Some(since) = &mut self.incomplete_since {
            // Do not count the pause towards the frame timeout, since the rest of the frame cannot
            // be read during it.
            *since = (*since).max(now + delay);
        }
        self.pardon(now, Duration::ZERO);
        Some(delay)
    }

    /// Grants a *pardon*: the next rapid resets only lose the token that their call earned. While
    /// ferry is not reading, calls and their resets pile up in the socket, so ordinary
    /// cancellations look rapid.
    ///
    /// A pardon covers as many resets as the bucket holds tokens, multiplied by the seconds for
    /// which ferry `stood_still`, if that is more than one.
    fn pardon(&mut self, now: Instant, stood_still: Duration) {
        let last = self.pardoned_at;
        if last.is_none_or(|last| now.saturating_duration_since(last) >= PARDON) {
            let bursts = stood_still.as_secs().max(1);
            self.pardoned_at = Some(now);
            self.pardoned = self.resets.capacity.saturating_mul(bursts);
        }
    }

    /// Records that the connection is read or checked `now`. Checks run once a second even if the
    /// client is silent, so only a stall of ferry can cause a long gap between two calls.
    ///
    /// Returns the longer of the last two gaps. After a stall, timers fire first, so a check
    /// usually sees the long gap, and the read that needs to know of it follows.
    pub(super) fn look(&mut self, now: Instant) -> Duration {
        let (last, before) = self.looked_at.unwrap_or((now, Duration::ZERO));
        let passed = now.saturating_duration_since(last);
        self.looked_at = Some((now, passed));
        if passed >= STANDSTILL
            && let Some(since) = &mut self.incomplete_since
        {
            *since = now; // the rest of the frame may have arrived during the stall
        }
        passed.max(before)
    }

    /// Records that ferry is not reading the client, because memory is short. That counts as a
    /// stall of ferry, so the client is not blamed for the resets that pile up, or for an
    /// incomplete frame.
    pub(super) fn hold_back(&mut self, now: Instant) {
        self.looked_at = Some((now, STANDSTILL));
        self.incomplete_since = self.incomplete_since.and(Some(now));
    }

    /// Replaces the time of the last check with the listener's `pulse`, its once-a-second
    /// heartbeat. Otherwise the time in which an idle connection had no checks would look like a
    /// stall of ferry.
    pub(super) fn resume(&mut self, pulse: Option<(Instant, Duration)>) {
        self.looked_at = pulse;
    }

    /// Records that the socket has nothing more to read. This ends any pardon, since later frames
    /// have not waited.
    pub(super) fn caught_up(&mut self) {
        (self.pardoned, self.has_pardoned) = (0, false);
    }

    /// Charges the client for streams that h2 rejected on arrival, at twice what their headers
    /// earned. `calls` is the total number of streams that h2 has passed on. Call this only when h2
    /// has processed everything that was read.
    ///
    /// # Errors
    /// If the connection must be closed.
    pub(super) fn accepted(&mut self, calls: u64) -> Result<(), Abuse> {
        let unread = u64::from(self.is_incomplete());
        let faulty = self.calls.saturating_sub(calls + unread);
        let more = faulty.saturating_sub(self.faulty);
        self.faulty = self.faulty.max(faulty);
        match self.control.spend(more * 2 * PING) {
            true => Ok(()),
            false => Err(Abuse::Control),
        }
    }

    /// Charges the client for the frames in `bytes`, which it has sent. Returns the number of frame
    /// headers that were completed.
    ///
    /// # Errors
    /// If the connection must be closed.
    pub(super) fn read(&mut self, mut bytes: &[u8], now: Instant) -> Result<usize, Abuse> {
        self.control.refill(now);
        self.resets.refill(now);
        self.opened.roll(now);
        let stood_still = self.look(now);
        if stood_still >= STANDSTILL {
            self.pardon(now, stood_still);
        }
        let mut frames = 0;
        while !bytes.is_empty() {
            if let Some(header) = self.reader.next(&mut bytes) {
                frames += 1;
                self.begin(header)?;
            }
            if !self.is_incomplete() {
                self.incomplete_since = None;
            }
        }
        if self.is_incomplete() {
            self.incomplete_since.get_or_insert(now);
        }
        Ok(frames)
    }

    /// Records that the malformed headers of `stream` have been reported. `wrote` then neither
    /// reports nor charges a PROTOCOL_ERROR reset of this stream, or of an earlier one.
    pub(super) fn explain(&mut self, stream: u32) {
        self.explained = self.explained.max(stream);
    }

    /// Credits the client for `bytes` that were written to it. They refill the bucket for resets
    /// too: a call that was answered was genuine, however soon its stream is reset afterwards.
    ///
    /// Charges each RST_STREAM in `bytes` that the client has provoked like a rapid reset, and
    /// calls `on_fault` with its description. REFUSED_STREAM is reported but not charged. A reset
    /// that `explain` covers is ignored.
    ///
    /// # Errors
    /// If the connection must be closed.
    pub(super) fn wrote(
        &mut self,
        bytes: &[u8],
        mut on_fault: impl FnMut(&str),
    ) -> Result<(), Abuse> {
        let mut provoked = 0;
        let frames = self.open.wrote(bytes, |stream, reason| {
            let cause = match reason {
                Reason::PROTOCOL_ERROR if stream <= self.explained => return,
                Reason::REFUSED_STREAM => {
                    return on_fault(
                        "REFUSED_STREAM: more calls at once than guards.max_streams, or the upstream refused one",
                    );
                }
                Reason::PROTOCOL_ERROR => {
                    "PROTOCOL_ERROR: a pseudo-header is missing, repeated or misplaced, a body \
                     differs from its content-length, or a frame is invalid"
                }
                Reason::FLOW_CONTROL_ERROR => "FLOW_CONTROL_ERROR: a window was exceeded",
                Reason::STREAM_CLOSED if !self.is_read_late => {
                    "STREAM_CLOSED: a frame came after the end of its call"
                }
                _ => return,
            };
            provoked += 1;
            on_fault(cause);
        });
        self.control.earn(frames * PAID_BY_FRAME);
        self.written += bytes.len() as u64;
        self.control.earn(self.written / BYTES_PER_TOKEN);
        self.resets.earn(self.written / BYTES_PER_TOKEN);
        self.written %= BYTES_PER_TOKEN;
        // Charge double, because each of these streams has earned nearly two tokens: one for its
        // call, and almost one for the bytes of its RST_STREAM.
        match self.resets.spend(provoked * 2 * RAPID_RESET_COST) {
            true => Ok(()),
            false => Err(Abuse::Resets),
        }
    }

    /// Returns the number of open calls: those whose reply has not ended, and that neither side has
    /// reset.
    pub(super) fn open(&self) -> usize {
        self.open.count()
    }

    /// Returns the total number of streams that ferry has reset. The count wraps around.
    pub(super) fn resets_written(&self) -> usize {
        self.open.resets()
    }

    /// Returns whether a frame or a header block has been incomplete for at least `span`.
    pub(super) fn is_incomplete_for(&self, span: Duration, now: Instant) -> bool {
        let since = self.incomplete_since;
        since.is_some_and(|since| now.saturating_duration_since(since) >= span)
    }

    /// Returns whether the client has recently sent rapid resets, or provoked stream errors.
    pub(super) fn is_resetting(&self) -> bool {
        self.has_pardoned || !self.resets.is_full()
    }

    fn is_incomplete(&self) -> bool {
        self.reader.is_incomplete() || self.block_open
    }

    /// Charges or credits the client for the frame that begins with `header`.
    fn begin(&mut self, header: FrameHeader) -> Result<(), Abuse> {
        let FrameHeader {
            length,
            kind,
            flags,
            stream,
        } = header;
        if kind == HEADERS || kind == CONTINUATION {
            self.block_open = flags & END_HEADERS == 0;
        }
        let cost = match kind {
            HEADERS => {
                if stream > self.opened.last {
                    self.opened.last = stream;
                    self.resets.earn(1);
                    self.calls += 1;
                    self.open.begin(stream);
                    self.unreset += 1;
                }
                self.control.earn(PING);
                return Ok(());
            }
            DATA if length >= MESSAGE_HEAD || flags & END_STREAM != 0 => {
                self.control.earn(PING);
                return Ok(());
            }
            DATA if length > 0 => PING / 4,
            RST_STREAM => {
                self.open.end(stream);
                if self.opened.is_rapid(stream) {
                    match self.pardoned.checked_sub(1) {
                        Some(pardoned) => {
                            (self.pardoned, self.has_pardoned) = (pardoned, true);
                            self.resets.forfeit(1);
                        }
                        None if self.resets.spend(RAPID_RESET_COST) => {}
                        None => return Err(Abuse::Resets),
                    }
                }
                match self.unreset.checked_sub(1) {
                    // Each call may be reset once without spending control tokens.
                    Some(unreset) => {
                        self.unreset = unreset;
                        return Ok(());
                    }
                    None => PING / 4,
                }
            }
            SETTINGS if !std::mem::replace(&mut self.settings_seen, true) => return Ok(()),
            SETTINGS if flags & ACK == 0 => SETTINGS_COST,
            WINDOW_UPDATE => PING / 4,
            _ => PING,
        };
        match self.control.spend(cost) {
            true => Ok(()),
            false => Err(Abuse::Control),
        }
    }
}

#[cfg(test)]
mod tests;
