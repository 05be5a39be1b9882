//! A long suspension, for failures that saved calls cannot make up for. PURE.
//!
//! The second failure within [`RECURS_WITHIN`] begins it. One more soon after its end doubles it.

use std::time::{Duration, Instant};

use super::{account::Suspension, evidence::Evidence};

const RECURS_WITHIN: Duration = Duration::from_secs(600);
const MAX_LENGTH: Duration = Duration::from_secs(24 * 3_600);
/// How long failures do not count after overload has ended a hold. Otherwise an overloaded upstream
/// would lose its batches again at once.
const RESPITE: Duration = Duration::from_secs(30);
/// The number of denied single calls that shows that a denial was not about the batch method.
const DENIED_SINGLES: u32 = 3;

#[derive(Debug, Default)]
pub(super) struct Hold {
    /// The latest failure, or the end of the suspension that it began.
    pub(super) last: Option<Instant>,
    /// The length of that suspension.
    length: Duration,
    suspension: Option<Suspension>,
    respite_until: Option<Instant>,
    /// Denied single calls since the suspension began; `None` once one was permitted.
    denied_singles: Option<u32>,
}

impl Hold {
    pub(super) fn suspension(&self, now: Instant) -> Option<&Suspension> {
        let suspension = self.suspension.as_ref();
        suspension.filter(|suspension| Some(now) < suspension.until)
    }

    /// Whether it has nothing left to remember.
    pub(super) fn is_settled(&self, now: Instant) -> bool {
        self.last.is_none_or(|last| now >= last + RECURS_WITHIN)
    }

    /// Counts a failed batch. Returns whether that suspends merging, for at least `shortest`.
    pub(super) fn strike(&mut self, now: Instant, shortest: Duration, evidence: Evidence) -> bool {
        if self.is_settled(now) {
            self.last = Some(now);
            self.length = Duration::ZERO;
            return false;
        }
        self.begin(now, shortest, evidence)
    }

    /// The same for a failure that needs no second one.
    pub(super) fn begin(&mut self, now: Instant, shortest: Duration, evidence: Evidence) -> bool {
        if self.suspension(now).is_some() || Some(now) < self.respite_until {
            return false;
        }
        self.length = (2 * self.length).clamp(shortest, MAX_LENGTH);
        self.last = Some(now + self.length);
        self.suspension = Some(Suspension::new(evidence, self.last));
        self.denied_singles = Some(0);
        true
    }

    /// Ends the suspension, since the upstream cannot carry single calls.
    pub(super) fn on_overload(&mut self, now: Instant) {
        if self.suspension(now).is_some() {
            *self = Self {
                last: Some(now),
                respite_until: Some(now + RESPITE),
                ..Self::default()
            };
        }
    }

    /// Ends the suspension if single calls were denied too, and no longer are.
    pub(super) fn on_single(&mut self, is_denied: bool) {
        if is_denied {
            self.denied_singles = self.denied_singles.map(|count| count.saturating_add(1));
        } else if self.denied_singles.take() >= Some(DENIED_SINGLES) {
            *self = Self::default();
        }
    }
}
