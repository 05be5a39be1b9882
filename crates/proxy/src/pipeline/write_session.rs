//! Gives each attempt of a batch a write id, with which ferry's own store applies its calls only
//! once. The retry layer uses this.
//!
//! A write id is a random session id and a range of sequence numbers, one for each call. A session
//! serves one batch at a time, and is then reused. Its numbers only increase, and a batch's first
//! number is at least the wall-clock time in microseconds.

use std::{
    iter,
    ops::Range,
    sync::{Arc, Mutex},
};

use ferry_base::{
    command::{WRITE_ID, WriteId},
    time_of_day::micros_of_day,
};
use ferry_layers::{batch::Batch, internal::lock};
use http::{HeaderMap, HeaderValue};
use ring::rand::{SystemRandom, generate};

use crate::call::{Call, Identity};

/// The sessions that no batch is using, each with its next sequence number. They survive reloads.
static IDLE: Mutex<Vec<(u128, u64)>> = Mutex::new(Vec::new());

/// How far a session's numbers may be ahead of the clock, in microseconds. Large batches and small
/// clock corrections stay below this. The store's nodes may ignore an id that is an hour ahead, so
/// this must be far less.
const AHEAD_MAX_MICROS: u64 = 60_000_000;

/// Takes an idle session, discarding any that are too far ahead because the clock was set back.
/// Their numbers cannot go back with the clock: the store would treat lower numbers as duplicates,
/// and skip the writes.
fn take_idle(idle: &mut Vec<(u128, u64)>, now_micros: u64) -> Option<(u128, u64)> {
    iter::from_fn(|| idle.pop())
        .find(|(_, next)| next.saturating_sub(now_micros) <= AHEAD_MAX_MICROS)
}

/// A session that one batch holds for all its attempts. Dropping it returns the session to the idle
/// ones.
pub(super) struct WriteSession(WriteId);

impl WriteSession {
    /// Takes an idle session or creates one, and reserves `calls` sequence numbers. Returns `None`
    /// if a new session is needed and the system's random source fails.
    pub(super) fn begin(calls: usize) -> Option<Self> {
        let now_micros = micros_of_day();
        let idle = take_idle(&mut lock(&IDLE), now_micros);
        let (session, next) = match idle {
            Some(idle) => idle,
            None => (
                u128::from_be_bytes(generate(&SystemRandom::new()).ok()?.expose()),
                0,
            ),
        };
        let start = next.max(now_micros);
        let calls = start..start + calls as u64;
        Some(Self(WriteId { session, calls }))
    }

    /// Adds the write id to the metadata of `attempt`, which covers the calls at the indices
    /// `places` of the whole batch.
    pub(super) fn mark(&self, attempt: &mut Batch<Call>, places: &Range<usize>) {
        let first = self.0.calls.start;
        let id = WriteId {
            session: self.0.session,
            calls: first + places.start as u64..first + places.end as u64,
        };
        let id = HeaderValue::try_from(id.to_string()).expect("it is digits and hyphens");
        // A batch is sent with the metadata of its first call.
        let identity = &mut Arc::make_mut(&mut attempt.requests)[0].identity;
        let (mut headers, key) = identity.as_ref().map_or_else(
            || (HeaderMap::new(), Default::default()),
            |own| (own.headers.clone(), own.key.clone()),
        );
        headers.insert(WRITE_ID, id);
        *identity = Some(Arc::new(Identity { headers, key }));
    }
}

impl Drop for WriteSession {
    fn drop(&mut self) {
        lock(&IDLE).push((self.0.session, self.0.calls.end));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn sessions_from_the_future_are_discarded() {
        const HOUR: u64 = 3_600_000_000;
        let now = 100 * HOUR;
        let mut idle = vec![
            (1, now + HOUR / 2),
            (2, now - HOUR),
            (3, now + 500),
            (4, now + 2 * HOUR),
            (5, u64::MAX),
        ];
        assert_eq!(take_idle(&mut idle, now), Some((3, now + 500)));
        assert_eq!(take_idle(&mut idle, now), Some((2, now - HOUR)));
        assert_eq!(take_idle(&mut idle, now), None);
        assert!(idle.is_empty());
    }
}
