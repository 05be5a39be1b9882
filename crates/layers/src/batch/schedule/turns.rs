//! Chooses which of the due windows sends the next batch. `scheduler/poll.rs` uses this for each
//! sort of permit. PURE (no clock, IO or async).
//!
//! The highest priority goes first, and flows take turns. Within a flow, the window whose next
//! entry has waited longest goes first, so that none starves.
//!
//! A window is *busy* if its last batch had room left, but repeated keys kept entries out of it.
//! Such a window sends few entries at a time, so it would always have the oldest entry and win.
//! While other windows wait, busy windows therefore get at most every second permit, and take turns
//! with each other.

use std::{cmp::Reverse, time::Instant};

/// A window's rank. The lowest is sent first.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Turn {
    /// Since when the window's flow has waited: the later of `entry` and the flow's last batch.
    flow: Instant,
    entry: Instant,
    /// Breaks ties under overload, in favour of the window with the newest call.
    newest: Reverse<Option<Instant>>,
}

impl Turn {
    /// Returns the rank of a window whose first entry `arrived` at that time, and whose flow last
    /// sent a batch at `served`.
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

/// The best of the due windows added so far. Only windows of the highest priority are kept.
pub(crate) struct Turns<W> {
    priority: u8,
    /// The busy window that has waited longest since its last batch, with its rank among the busy
    /// windows.
    busy: Option<(Turn, W)>,
    /// The lowest ordinary rank of any busy window, for comparison with `other`.
    busy_since: Option<Turn>,
    /// The window with the lowest rank among those that are not busy.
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

    /// Adds a due window. `cut_short` is the time of its last batch if the window is busy, and
    /// otherwise `None`.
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

    /// Returns the window that is sent next. `after_busy` says whether the last batch came from a
    /// busy window.
    pub(crate) fn next(self, after_busy: bool) -> Option<W> {
        let others_since = self.other.as_ref().map(|(oldest, _)| *oldest);
        let (first, second) = match after_busy || others_since < self.busy_since {
            true => (self.other, self.busy),
            false => (self.busy, self.other),
        };
        first.or(second).map(|(_, window)| window)
    }
}
