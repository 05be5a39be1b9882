//! Decides when a window is due if the limit's algorithm only sets a limit, and does not pace
//! batches. `paced.rs` also uses `Window::due`, for fixed lingers. PURE (no clock, IO or async).
//!
//! A window is due after its linger, when it is full, or when a deadline nears. An adaptive window
//! is also due if the upstream is idle or ready for the next batch. Calls that would wait too long
//! are shed on arrival, in `admit/queue.rs`.

use std::time::Instant;

use super::discipline::DueInputs;
use crate::batch::{Close, ClosedBy, Due, UpstreamState, Window, settings::after};

#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Lingering;

impl Lingering {
    pub(super) fn due<T>(self, window: &Window<T>, moment: &DueInputs) -> Due {
        let mut upstream = moment.upstream;
        if moment.is_futile {
            // Waiting would gain nothing, so treat the upstream as idle. An adaptive window is then
            // due at once.
            upstream.in_flight = 0;
        }
        window.due(moment.now, &upstream)
    }
}

impl<T> Window<T> {
    /// Returns when this window is due to be sealed, given the state of the upstream.
    #[must_use]
    pub fn due(&self, now: Instant, upstream: &UpstreamState) -> Due {
        let Some(oldest) = self.oldest() else {
            return Due::Never;
        };
        if self.is_full() {
            return Due::Now(ClosedBy::Full);
        }
        if upstream.draining {
            return Due::Now(ClosedBy::Drain);
        }
        let (mut at, mut reason) = (after(oldest, self.settings.linger), ClosedBy::Linger);
        if let Some(urgent) = self.urgent.filter(|urgent| *urgent < at) {
            (at, reason) = (urgent, ClosedBy::Deadline);
        }
        if self.settings.close == Close::Adaptive {
            if upstream.in_flight == 0 {
                return Due::Now(ClosedBy::Ready);
            }
            if let Some(ready) = upstream.next_partial_at().filter(|ready| *ready < at) {
                (at, reason) = (ready, ClosedBy::Ready);
            }
        }
        if at <= now {
            Due::Now(reason)
        } else {
            Due::At(at)
        }
    }
}
