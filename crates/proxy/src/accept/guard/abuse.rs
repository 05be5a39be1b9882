//! Judges a client by its frames as they go by. PURE.
//!
//! The HTTP/2 machine bounds what it stores, but not the work that it can be made to do. A
//! PING costs it an answer, and a SETTINGS frame a walk over all streams. A call that is reset
//! as soon as it is made costs as much as any call, and a header block that never ends blocks
//! its whole connection. Only the headers of frames are looked at here, nine bytes each; what is
//! in them stays the machine's business.
//!
//! Frames that carry nothing are paid for by frames that carry something, in either direction,
//! and by time. So a client may send a ping for every answer that it gets, to measure its
//! round trips, and is not taken for an attacker. What is not paid for comes out of a burst.
//! Even a burst cannot be spent at any speed: past a tenth of it, a client is read only so
//! fast that it takes a second to spend the whole, which leaves the machine to others
//! meanwhile. Once the burst is spent, the connection is closed.

use std::time::{Duration, Instant};

use h2::Reason;

use super::http2_frames::{FrameReader, OpenStreams};
use crate::http2::frames::{
    ACK, CONTINUATION, DATA, END_HEADERS, END_STREAM, FrameHeader, HEADERS, PREFACE, RST_STREAM,
    SETTINGS, WINDOW_UPDATE,
};

/// The cost of a PING, and of most other frames that carry nothing. The unit is a quarter of
/// it.
const PING: u64 = 4;
/// What a SETTINGS frame costs: it is applied to every open stream.
const SETTINGS_COST: u64 = 10 * PING;
/// The bytes written to the client that earn it one unit. The answer to a PING (17 bytes) must not
/// pay for the PING; a message with its trailers must.
const PAID_BY: u64 = 16;
/// What each DATA frame that a client gets earns beside that, however small it is. Clients in Go
/// answer it with a PING and a WINDOW_UPDATE, to measure their bandwidth.
const PAID_BY_FRAME: u64 = PING + PING / 4;
/// How many seconds' worth a burst is. One of them may be spent at once, and the others within
/// a second.
const BURST: u64 = 10;
/// Bytes of the header of a gRPC message. A DATA frame with less than that carries nothing,
/// unless it ends its stream.
const MESSAGE_HEAD: u32 = 5;

/// A call that is reset sooner than this was never meant to be answered. Callers that give up
/// in earnest take longer, even impatient ones.
const RAPID: Duration = Duration::from_millis(2);
/// What such a reset costs, where each call that is made earns one. So a client that hedges,
/// and resets every other call at once, may do so for ever.
const RAPID_RESET_COST: u64 = 2;

/// How often a client is pardoned for the resets that piled up while it was not read. One that
/// floods is held up all the time, and would otherwise be pardoned for everything.
const PARDON: Duration = Duration::from_secs(1);
/// Each connection is looked at once a second. If nobody did for so long, ferry stood still.
const STANDSTILL: Duration = Duration::from_secs(2);

/// Why a connection is closed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Abuse {
    /// More frames that carry nothing than its calls and time pay for. Calls that come to
    /// nothing count among them.
    Control,
    /// More calls that are reset as soon as they are made than calls that are left alone.
    Resets,
}

/// An allowance that refills with time, and with what earns it.
#[derive(Debug)]
struct TokenBucket {
    tokens: u64,
    capacity: u64,
    /// How much each second adds.
    rate: u64,
    /// What was spent and has been neither earned nor waited for since.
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
        // A fraction of one is not lost: its time stays uncounted until the next call.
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

    /// How long to wait before more may be spent: until the debt is no more than a second
    /// adds. Waiting for one second pays for the whole burst.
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

    /// Spends `amount`. Returns whether there was enough.
    fn spend(&mut self, amount: u64) -> bool {
        self.debt = self.debt.saturating_add(amount);
        match self.tokens.checked_sub(amount) {
            Some(tokens) => self.tokens = tokens,
            None => return false,
        }
        true
    }

    /// Takes back what was earned, without adding to the debt.
    fn forfeit(&mut self, amount: u64) {
        self.tokens = self.tokens.saturating_sub(amount);
    }

    fn is_full(&self) -> bool {
        self.tokens == self.capacity
    }
}

/// Tells which streams were opened just now, without a note of each, since their numbers only
/// rise.
#[derive(Debug, Default)]
struct RecentStreams {
    last: u32,
    /// The highest number when the current slice of time began.
    slice: u32,
    /// The highest stream number when the previous slice of time began.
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

/// Follows the frames of one connection, in both directions.
#[derive(Debug)]
pub(super) struct AbuseDetector {
    reader: FrameReader,
    /// A header block has begun and goes on in the next frame.
    block_open: bool,
    /// Since when a frame or a header block has been incomplete.
    incomplete_since: Option<Instant>,
    control: TokenBucket,
    resets: TokenBucket,
    opened: RecentStreams,
    /// Calls that were opened.
    calls: u64,
    /// How many of those came to nothing.
    faulty: u64,
    /// How many resets are still paid for by the calls that were made.
    unreset: u64,
    open: OpenStreams,
    /// How many more resets are pardoned, since their calls may have waited long while nobody
    /// read them.
    pardoned: u64,
    /// Whether some were, of all that has been read without a break.
    has_pardoned: bool,
    /// When resets were last pardoned.
    pardoned_at: Option<Instant>,
    /// When the client was last read, or its connection checked, and for how long nobody had done
    /// that before.
    looked_at: Option<(Instant, Duration)>,
    /// ferry holds clients back, so the rest of a refused call may be read long after its end.
    pub(super) is_read_late: bool,
    /// The client's first SETTINGS have come, which every client sends and which cost nothing.
    settings_seen: bool,
    /// The last stream whose malformed headers have been reported.
    explained: u32,
    written: u64,
}

impl AbuseDetector {
    /// Allows `control` frames that carry nothing and `resets` calls that are reset at once,
    /// each a second and beyond what is paid for, and `streams` open streams.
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

    /// Whether the client has spent more than it may at once. Time that has passed since the
    /// last `read` or `throttle` is not taken into account.
    pub(super) fn is_throttled(&self) -> bool {
        self.control.is_throttled() || self.resets.is_throttled()
    }

    /// How long the client is not to be read, if it has to wait.
    pub(super) fn throttle(&mut self, now: Instant) -> Option<Duration> {
        self.control.refill(now);
        self.resets.refill(now);
        let delay = self.control.throttle().max(self.resets.throttle())?;
        if let Some(since) = &mut self.incomplete_since {
            // While it is not read, the rest of its frame cannot arrive.
            *since = (*since).max(now + delay);
        }
        self.pardon(now, Duration::ZERO);
        Some(delay)
    }

    /// Pardons the resets that come now, since they may have waited: a burst of them, or one for
    /// each second for which ferry `stood_still`.
    fn pardon(&mut self, now: Instant, stood_still: Duration) {
        let last = self.pardoned_at;
        if last.is_none_or(|last| now.saturating_duration_since(last) >= PARDON) {
            let bursts = stood_still.as_secs().max(1);
            self.pardoned_at = Some(now);
            self.pardoned = self.resets.capacity.saturating_mul(bursts);
        }
    }

    /// Somebody looks at the connection: it is read, or checked as it is once a second. That
    /// shows whether ferry stood still, which no client can bring about by its silence.
    ///
    /// Returns for how long nobody had looked, now or the last time: after a standstill timers
    /// fire first, so a check mostly finds it, and what has waited is read after that.
    pub(super) fn look(&mut self, now: Instant) -> Duration {
        let (last, before) = self.looked_at.unwrap_or((now, Duration::ZERO));
        let passed = now.saturating_duration_since(last);
        self.looked_at = Some((now, passed));
        if passed >= STANDSTILL
            && let Some(since) = &mut self.incomplete_since
        {
            *since = now; // the rest of its frame may be there, unread
        }
        passed.max(before)
    }

    /// ferry does not read the client now. As in a standstill, what piles up is not its fault.
    pub(super) fn hold_back(&mut self, now: Instant) {
        self.looked_at = Some((now, STANDSTILL));
        self.incomplete_since = self.incomplete_since.and(Some(now));
    }

    /// Takes the listener's `pulse` for the last look, so that an idle time is no standstill.
    pub(super) fn resume(&mut self, pulse: Option<(Instant, Duration)>) {
        self.looked_at = pulse;
    }

    /// All that the client had sent has been read, so what comes now was sent just now.
    pub(super) fn caught_up(&mut self) {
        (self.pardoned, self.has_pardoned) = (0, false);
    }

    /// All that was read has been handled, and `calls` calls have come of it since the
    /// beginning. The others were refused as they were made, and cost more than they earned.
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

    /// Reads `bytes` that the client sent. Returns how many frames began in them.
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

    /// The headers of `stream` are malformed, and that has been reported.
    pub(super) fn explain(&mut self, stream: u32) {
        self.explained = self.explained.max(stream);
    }

    /// These bytes went to the client. They pay for resets too: a call that was answered was
    /// meant, however soon its stream is reset afterwards.
    ///
    /// `on_fault` is told the cause of each stream that the HTTP/2 machine has reset. Those that a
    /// client provokes cost it as much as its own rapid resets.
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
                    return on_fault("REFUSED_STREAM: more calls at once than guards.max_streams");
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
        self.control.earn(self.written / PAID_BY);
        self.resets.earn(self.written / PAID_BY);
        self.written %= PAID_BY;
        // Each has earned one by its call, and nearly one by its reset.
        match self.resets.spend(provoked * 2 * RAPID_RESET_COST) {
            true => Ok(()),
            false => Err(Abuse::Resets),
        }
    }

    /// How many calls are open: their answer has not ended, and neither side has reset them.
    pub(super) fn open(&self) -> usize {
        self.open.count()
    }

    /// How many streams ferry has reset since the beginning, wrapping around.
    pub(super) fn resets_written(&self) -> usize {
        self.open.resets()
    }

    /// Whether a frame or a header block has been incomplete for at least `span`.
    pub(super) fn is_incomplete_for(&self, span: Duration, now: Instant) -> bool {
        let since = self.incomplete_since;
        since.is_some_and(|since| now.saturating_duration_since(since) >= span)
    }

    /// Whether calls were lately reset as soon as they were made.
    pub(super) fn is_resetting(&self) -> bool {
        self.has_pardoned || !self.resets.is_full()
    }

    fn is_incomplete(&self) -> bool {
        self.reader.is_incomplete() || self.block_open
    }

    /// Accounts for a frame, of which the header is here.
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
                    // Paid for by a call that was made.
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
