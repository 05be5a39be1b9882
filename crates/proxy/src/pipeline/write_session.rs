//! Gives the attempts of a batch an identity, by which ferry's own store applies it once.

use std::{
    iter,
    ops::Range,
    sync::{Arc, Mutex},
};

use ferry_base::{
    command::{WRITE_ID, WriteId},
    time_of_day::micros_of_day,
};
use ferry_layers::{batch::Batch, lock::lock};
use http::{HeaderMap, HeaderValue};
use ring::rand::{SystemRandom, generate};

use crate::call::{Call, Identity};

/// The sessions that carry no batch now, each with its next number. They outlive reloads.
static IDLE: Mutex<Vec<(u128, u64)>> = Mutex::new(Vec::new());

/// How far a session's numbers may be ahead of the clock, in microseconds. Large batches and small
/// corrections stay below it, and it is far less than the hour after which nodes may ignore an id.
const AHEAD_MAX_MICROS: u64 = 60_000_000;

/// Takes an idle session, and discards those from before the clock was set back. Their numbers
/// cannot follow it: the store would take lower ones for repeats, and skip the writes.
fn take_idle(idle: &mut Vec<(u128, u64)>, now_micros: u64) -> Option<(u128, u64)> {
    iter::from_fn(|| idle.pop())
        .find(|(_, next)| next.saturating_sub(now_micros) <= AHEAD_MAX_MICROS)
}

/// A session, for as long as one batch may be sent again.
pub(super) struct WriteSession(WriteId);

impl WriteSession {
    /// Takes a session, and numbers for so many `calls`; `None` without a source of randomness.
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

    /// Marks `attempt` as standing for these `places` of the whole batch.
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
