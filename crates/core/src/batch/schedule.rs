//! Which of the windows that are due leaves next. PURE.
//!
//! It is the one whose next entry has waited longest, so that none starves. But if many
//! callers write the same key, only one of them fits into a batch: their window sends
//! hardly anything at a time, and then has the oldest entry again. While others wait, such
//! busy windows get at most every second permit, and they take turns with each other.

use std::time::Instant;

/// The windows that are due, of those looked at so far.
pub(super) struct Schedule<W> {
    /// The busy window whose last batch left the longest ago, and when that was.
    busy: Option<(Instant, W)>,
    /// When the oldest entry of all busy windows arrived.
    busy_since: Option<Instant>,
    /// Of the other windows, the one whose next entry has waited longest, and since when.
    other: Option<(Instant, W)>,
}

impl<W> Schedule<W> {
    pub(super) const fn new() -> Self {
        Self {
            busy: None,
            busy_since: None,
            other: None,
        }
    }

    /// Adds a window that is due. The entry that leads its next batch arrived at `oldest`; if the
    /// window is busy, its last batch left at `cut_short`.
    pub(super) fn add(
        &mut self,
        oldest: Instant,
        cut_short: Option<Instant>,
        window: impl FnOnce() -> W,
    ) {
        let (since, first) = match cut_short {
            None => (oldest, &mut self.other),
            Some(cut) => {
                let earliest = self.busy_since.map_or(oldest, |since| since.min(oldest));
                self.busy_since = Some(earliest);
                (cut, &mut self.busy)
            }
        };
        if first.as_ref().is_none_or(|(before, _)| since < *before) {
            *first = Some((since, window()));
        }
    }

    /// Whether none is due.
    pub(super) const fn is_empty(&self) -> bool {
        self.busy.is_none() && self.other.is_none()
    }

    /// The window whose turn it is; `after_busy` says whether the last batch came from a busy one.
    pub(super) fn next(self, after_busy: bool) -> Option<W> {
        let others_since = self.other.as_ref().map(|(oldest, _)| *oldest);
        let (first, second) = match after_busy || others_since < self.busy_since {
            true => (self.other, self.busy),
            false => (self.busy, self.other),
        };
        first.or(second).map(|(_, window)| window)
    }
}
