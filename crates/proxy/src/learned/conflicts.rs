//! Remembers the calls of shared writes that failed with a *conflict*: a status that one of the
//! batch's entries may have caused. When a client retries such a call, the
//! dispatcher finds it here and sends it unbatched, so that it gets its own answer.

use std::{
    collections::HashMap,
    time::{Duration, Instant},
};

use crate::gated::Gated;

/// The most calls that are remembered. Further ones are ignored.
const MAX_CALLS: usize = 8_192;
/// How long a call is remembered.
const REMEMBERED: Duration = Duration::from_secs(30);
const SWEEP_EVERY: Duration = Duration::from_secs(1);

#[derive(Debug)]
pub(crate) struct Conflicts(Gated<Calls>);

#[derive(Debug, Default)]
struct Calls {
    /// When each call expires, by its fingerprint.
    until: HashMap<u64, Instant>,
    swept: Option<Instant>,
}

impl Conflicts {
    pub(super) fn new() -> Self {
        Self(Gated::new(Calls::default(), |calls| calls.until.is_empty()))
    }

    fn with<T>(&self, change: impl FnOnce(&mut HashMap<u64, Instant>, Instant) -> T) -> T {
        self.0.with(|calls, now| {
            if calls.swept.is_none_or(|at| now >= at + SWEEP_EVERY) {
                calls.swept = Some(now);
                calls.until.retain(|_, until| now < *until);
            }
            change(&mut calls.until, now)
        })
    }

    /// Returns whether a call is remembered. `call` computes its fingerprint, and is skipped if no
    /// call is remembered.
    #[inline]
    pub(crate) fn contains(&self, call: impl FnOnce() -> u64) -> bool {
        if self.0.is_clear() {
            return false;
        }
        let call = call();
        self.with(|known, _| known.contains_key(&call))
    }

    pub(super) fn is_empty(&self) -> bool {
        self.with(|known, _| known.is_empty())
    }

    pub(crate) fn remember(&self, calls: &[u64]) {
        self.with(|known, now| {
            for call in calls {
                if known.len() < MAX_CALLS || known.contains_key(call) {
                    known.insert(*call, now + REMEMBERED);
                }
            }
        });
    }

    pub(crate) fn forget(&self, call: u64) {
        self.with(|known, _| known.remove(&call));
    }

    pub(super) fn forget_all(&self) {
        self.with(|known, _| known.clear());
    }
}
