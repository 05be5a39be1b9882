//! Write ids, with which the store applies a resent write only once. The proxy sends the id as
//! metadata, and the store puts it into the command's header.
//!
//! A *session* is a sender's sequence of batches. It carries one batch at a time, and numbers its
//! calls in increasing order. Each attempt to send a batch, or a part of one, names the range of
//! numbers that it covers. A Raft group applies the attempt only if it has applied neither those
//! numbers nor a higher one of that session. For example, after applying `10..12`, the group skips
//! `10..12` and `11..12`, and applies `12..13`. Skipping loses no write, because:
//!
//! - every attempt contains all calls of its range whose callers are still waiting;
//! - the halves of a bisected batch are sent in order, each after the previous one has ended.
//!
//! The numbers follow the sender's wall clock, in microseconds, so that the store can evict the
//! oldest session. A wrong clock cannot make a group apply the same id twice.

use std::{fmt, ops::Range};

/// The metadata key of a write id. Its value is `SESSION-START-END`, in hexadecimal.
pub const WRITE_ID: &str = "ferry-write-id";

/// The length of a write id in a command's header, in bytes.
pub(super) const LEN: usize = 32;

/// How far a sender's clock may be ahead, in microseconds. Sessions from the far future would never
/// be evicted as the oldest, and would crowd out all others.
const AHEAD_MAX: u64 = 3_600_000_000;

/// Identifies one attempt of a write, by a session and a range of that session's calls.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct WriteId {
    /// The batch's session.
    pub session: u128,
    /// The sequence numbers of the calls that this attempt covers.
    pub calls: Range<u64>,
}

impl WriteId {
    /// Parses a value of [`WRITE_ID`]. `now` is the Unix time in microseconds. Returns `None` if
    /// the value is malformed, or if its range is empty or ends more than an hour after `now`.
    pub fn parse(text: &[u8], now: u64) -> Option<Self> {
        let mut parts = str::from_utf8(text).ok()?.splitn(3, '-');
        let session = u128::from_str_radix(parts.next()?, 16).ok()?;
        let mut number = || u64::from_str_radix(parts.next()?, 16).ok();
        let calls = number()?..number()?;
        let is_valid = !calls.is_empty() && calls.end <= now.saturating_add(AHEAD_MAX);
        is_valid.then_some(Self { session, calls })
    }

    pub(super) fn write(&self, into: &mut Vec<u8>) {
        into.extend(self.session.to_be_bytes());
        into.extend(self.calls.start.to_be_bytes());
        into.extend(self.calls.end.to_be_bytes());
    }

    /// Reads an id that [`WriteId::write`] encoded from the start of `bytes`. Returns `None` if
    /// `bytes` is too short.
    pub(super) fn read(bytes: &[u8]) -> Option<Self> {
        let (session, rest) = bytes.split_first_chunk()?;
        let (start, rest) = rest.split_first_chunk()?;
        Some(Self {
            session: u128::from_be_bytes(*session),
            calls: u64::from_be_bytes(*start)..u64::from_be_bytes(*rest.first_chunk()?),
        })
    }
}

impl fmt::Display for WriteId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { session, calls } = self;
        write!(f, "{session:x}-{:x}-{:x}", calls.start, calls.end)
    }
}

#[cfg(test)]
mod tests {
    use super::{
        super::{Command, Kind},
        *,
    };

    const ID: WriteId = WriteId {
        session: 0xab,
        calls: 16..19,
    };

    #[test]
    fn its_text_and_its_place_in_a_command_are_fixed() {
        assert_eq!(ID.to_string(), "ab-10-13");
        assert_eq!(WriteId::parse(b"ab-10-13", 0), Some(ID));
        let header = Command::header_with(Kind::Set, Some(&ID));
        let mut expected = [0; 34];
        for (at, byte) in [(0, 2), (1, 6), (17, 0xab), (25, 16), (33, 19)] {
            expected[at] = byte;
        }
        assert_eq!(header, expected);
        let command = Command::from_encoded(header.into());
        assert_eq!(
            (command.kind(), command.write_id()),
            (Ok(Kind::Set), Some(ID))
        );
    }

    #[test]
    fn what_is_malformed_or_from_the_far_future_is_no_id() {
        for text in ["", "ab", "ab-1", "ab-2-2", "ab-3-2", "ab-1-2-3", "x-1-2"] {
            assert_eq!(WriteId::parse(text.as_bytes(), 0), None, "{text}");
        }
        let ahead = format!("ab-1-{:x}", AHEAD_MAX + 1);
        assert_eq!(WriteId::parse(ahead.as_bytes(), 0), None);
        assert!(WriteId::parse(ahead.as_bytes(), 1).is_some());
    }
}
