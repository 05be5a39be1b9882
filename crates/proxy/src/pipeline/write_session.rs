//! Gives the attempts of a batch an identity, by which ferry's own store applies it once.

use std::{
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

/// A session, for as long as one batch may be sent again.
pub(super) struct WriteSession(WriteId);

impl WriteSession {
    /// Takes a session, and numbers for so many `calls`; `None` without a source of randomness.
    pub(super) fn begin(calls: usize) -> Option<Self> {
        let idle = lock(&IDLE).pop();
        let (session, next) = match idle {
            Some(idle) => idle,
            None => (
                u128::from_be_bytes(generate(&SystemRandom::new()).ok()?.expose()),
                0,
            ),
        };
        let start = next.max(micros_of_day());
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
