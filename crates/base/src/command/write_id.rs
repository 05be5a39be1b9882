//! The identity of a write that may be sent again.
//!
//! A session carries one batch at a time, and numbers its calls in increasing order. An attempt
//! names the numbers of the calls that it stands for. A group applies it only if it has applied
//! none of those numbers, and no later one. That is enough, because:
//!
//! - every attempt holds all calls of its range whose callers still wait;
//! - the halves of a bisected batch are sent in order, each after the one before has ended.
//!
//! Numbers follow the sender's clock, in microseconds, so that the oldest session can be told.
//! No clock decides whether a write is applied twice.

use std::{fmt, ops::Range};

/// The metadata that carries it, as `SESSION-START-END` in hexadecimal.
pub const WRITE_ID: &str = "ferry-write-id";

/// Its length in a command's header.
pub(super) const LEN: usize = 32;

/// How far a sender's clock may be ahead, in microseconds. Sessions from the far future would
/// never be the oldest, and would crowd out all others.
const AHEAD_MAX: u64 = 3_600_000_000;

/// Some calls of one session.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct WriteId {
    /// The batch's session.
    pub session: u128,
    /// The calls of that batch which this attempt covers.
    pub calls: Range<u64>,
}

impl WriteId {
    /// Reads the value of [`WRITE_ID`] at the time of day `now`, in microseconds. `None` if it is
    /// malformed or too far ahead.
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

    /// Reads back what [`WriteId::write`] wrote at the start of `bytes`.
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
