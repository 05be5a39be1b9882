//! Decides when the memory budget is spent, and what then happens to new calls. The parent module
//! drives it. Pure logic, with no clock or IO.
//!
//! There are two measures of memory, and neither is enough. Resident memory includes everything,
//! even the store, but the allocator releases it late, so calls would be shed long after a burst.
//! The charges of open calls are current, but only an estimate. So the resident memory sets an
//! *allowance*, and the charges are compared with that.
//!
//! For example, with a limit of 1,000 MiB, the allowance is unbounded below 500 MiB resident. It is
//! 400 MiB at 600 MiB resident, and about 4 MiB from 800 MiB on.

use std::time::{Duration, Instant};

/// How long clients are held back before their calls are shed.
pub(crate) const HOLD: Duration = Duration::from_secs(1);
/// A shortage ends once the budget has not been spent for this long.
const CALM: Duration = Duration::from_secs(5);

/// Paces shedding once 2/3 of the limit is resident: one call per second for this many bytes of the
/// limit, or 4,096 per second at 256 MiB. Shedding takes memory too, because HTTP/2 remembers an
/// unfinished call for five seconds.
const BYTES_PER_REFUSAL: f64 = 65_536.0;

/// What happens to new calls.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Intake {
    Open,
    /// Clients that exceed their share are not read.
    Held,
    Shed,
}

/// Returns the smallest allowance. It applies however much is resident, so that some calls are
/// always served.
pub(super) const fn floor(limit: usize) -> usize {
    limit / 256
}

/// Returns the bytes that are divided into the connections' shares. A connection within its share
/// is neither held back nor shed, unless memory is nearly exhausted.
pub(super) const fn reserve(limit: usize) -> usize {
    limit / 16
}

pub(super) const fn is_near(limit: usize, resident: usize) -> bool {
    resident > limit / 4 * 3
}

/// Returns the bytes that may be charged in all: unbounded while less than half of `limit` is
/// resident, and otherwise twice the free memory, but at least `floor`. Messages are charged at
/// twice their size, so each can still be copied into a batch. The last fifth of `limit` does not
/// count as free: it is left for the program's code and the kernel's socket buffers.
pub(super) fn allowance(limit: usize, resident: usize) -> usize {
    if resident < limit / 2 {
        return usize::MAX;
    }
    let free = (limit - limit / 5).saturating_sub(resident);
    (2 * free).max(floor(limit))
}

/// A period in which the budget is repeatedly spent.
#[derive(Debug, Default)]
pub(super) struct Shortage {
    last_full: Option<Instant>,
    /// Since when the budget has been spent without interruption.
    full_since: Option<Instant>,
    /// Whether holding clients back has failed in this shortage, so that calls are shed instead.
    sheds: bool,
    /// Until when clients are held back to pace shedding. Each shed call extends this.
    paused_until: Option<Instant>,
}

impl Shortage {
    pub(super) fn is_on(&self, now: Instant) -> bool {
        self.last_full.is_some_and(|at| now < at + CALM)
    }

    pub(super) fn on_shed(&mut self, (limit, resident): (usize, usize), now: Instant) {
        if resident > limit / 3 * 2 {
            let pause = Duration::from_secs_f64(BYTES_PER_REFUSAL / limit.max(1) as f64);
            let from = self.paused_until.map_or(now, |until| until.max(now));
            self.paused_until = Some((from + pause).min(now + HOLD));
        }
    }

    pub(super) fn is_paused(&self, now: Instant) -> bool {
        self.paused_until.is_some_and(|until| now < until)
    }

    pub(super) fn intake(&mut self, is_full: bool, now: Instant) -> Intake {
        if !self.is_on(now) {
            *self = Self::default();
        }
        if !is_full {
            self.full_since = None;
            return Intake::Open;
        }
        self.last_full = Some(now);
        self.sheds |= now >= *self.full_since.get_or_insert(now) + HOLD;
        if self.sheds {
            Intake::Shed
        } else {
            Intake::Held
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_allowance_is_unbounded_below_half_and_never_zero() {
        let allowed = [1_279, 1_280, 2_000, 9_000].map(|resident| allowance(2_560, resident));
        assert_eq!(allowed, [usize::MAX, 1_536, 96, 10]);
    }

    #[test]
    fn near_the_limit_refusals_are_paced() {
        let (now, mut shortage) = (Instant::now(), Shortage::default());
        shortage.on_shed((256 << 20, 150 << 20), now);
        assert!(!shortage.is_paused(now));
        (0..1_024).for_each(|_| shortage.on_shed((256 << 20, 200 << 20), now));
        let paused = [249, 251].map(|ms| shortage.is_paused(now + Duration::from_millis(ms)));
        assert_eq!(paused, [true, false]);
    }

    #[test]
    fn calls_are_shed_only_after_holding_them_back_has_failed() {
        let (start, mut shortage) = (Instant::now(), Shortage::default());
        for (ms, is_full, intake) in [
            (0, true, Intake::Held),
            (900, false, Intake::Open),
            (1_000, true, Intake::Held),
            (2_000, true, Intake::Shed),
            (2_100, false, Intake::Open),
            (2_200, true, Intake::Shed),
            (8_000, true, Intake::Held),
        ] {
            let now = start + Duration::from_millis(ms);
            assert_eq!(shortage.intake(is_full, now), intake, "at {ms} ms");
        }
    }
}
