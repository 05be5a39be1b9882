//! Which of the windows that are due leaves next. PURE.
//!
//! The highest priority goes first. Flows take turns, and within a flow the window leaves whose next
//! entry has waited longest, so that none starves. But if many
//! callers write the same key, only one of them fits into a batch: their window sends
//! hardly anything at a time, and then has the oldest entry again. While others wait, such
//! busy windows get at most every second permit, and they take turns with each other.

use std::{cmp::Reverse, time::Instant};

/// A window's place in the order: the lowest leaves first.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Turn {
    /// Since when its flow has waited for this batch.
    flow: Instant,
    entry: Instant,
    /// Under overload, the newest call decides among equals.
    newest: Reverse<Option<Instant>>,
}

impl Turn {
    /// For a batch whose first entry `arrived` then, of a flow that was last `served` then.
    pub(crate) fn new(arrived: Instant, served: Option<Instant>) -> Self {
        Self {
            flow: served.map_or(arrived, |served| served.max(arrived)),
            entry: arrived,
            newest: Reverse(None),
        }
    }

    pub(crate) const fn with_newest(self, arrived: Option<Instant>) -> Self {
        Self {
            newest: Reverse(arrived),
            ..self
        }
    }
}

/// The windows that are due and have the highest priority, of those looked at so far.
pub(crate) struct Turns<W> {
    priority: u8,
    /// The busy window whose last batch left the longest ago, and when that was.
    busy: Option<(Turn, W)>,
    /// The first turn of all busy windows.
    busy_since: Option<Turn>,
    /// Of the other windows, the one whose turn is first.
    other: Option<(Turn, W)>,
}

impl<W> Turns<W> {
    pub(crate) const fn new() -> Self {
        Self {
            priority: 0,
            busy: None,
            busy_since: None,
            other: None,
        }
    }

    /// Adds a window that is due. If it is busy, its last batch left at `cut_short`.
    pub(crate) fn add(
        &mut self,
        priority: u8,
        turn: Turn,
        cut_short: Option<Instant>,
        window: impl FnOnce() -> W,
    ) {
        if priority < self.priority {
            return;
        }
        if priority > self.priority {
            *self = Self {
                priority,
                ..Self::new()
            };
        }
        let (since, first) = match cut_short {
            None => (turn, &mut self.other),
            Some(cut) => {
                self.busy_since = Some(self.busy_since.map_or(turn, |since| since.min(turn)));
                (Turn::new(cut, Some(turn.flow)), &mut self.busy)
            }
        };
        if first.as_ref().is_none_or(|(before, _)| since < *before) {
            *first = Some((since, window()));
        }
    }

    pub(crate) const fn priority(&self) -> u8 {
        self.priority
    }

    /// The window whose turn it is; `after_busy` says whether the last batch came from a busy one.
    pub(crate) fn next(self, after_busy: bool) -> Option<W> {
        let others_since = self.other.as_ref().map(|(oldest, _)| *oldest);
        let (first, second) = match after_busy || others_since < self.busy_since {
            true => (self.other, self.busy),
            false => (self.busy, self.other),
        };
        first.or(second).map(|(_, window)| window)
    }
}
