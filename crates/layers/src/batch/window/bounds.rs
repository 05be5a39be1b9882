//! Computes how large a window's next batch may be, and which bound decides that. The scheduler
//! calls it before each sealing. *The rule* is the concurrency limit's algorithm. PURE.

use crate::{
    batch::WindowSettings,
    limit::{BatchSize, BoundBy},
};

/// An upper bound, and its source.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Bound<N> {
    pub(crate) most: N,
    pub(crate) by: BoundBy,
}

impl<N: Ord> Bound<N> {
    const fn new(most: N, by: BoundBy) -> Self {
        Self { most, by }
    }

    /// Returns the lower of this bound and the given one. A tie keeps this one.
    fn and(self, most: N, by: BoundBy) -> Self {
        if most < self.most {
            Self { most, by }
        } else {
            self
        }
    }
}

/// A batch's role in scouting, which measures the cost of an entry.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Scouting {
    None,
    /// The batch is a scout: a single call right behind the previous batch.
    Scout,
    /// The batch leaves a call behind as its scout, if it then still has at least this many
    /// entries.
    From(u32),
}

/// The bounds on a batch other than its window's settings.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Constraints {
    /// The most entries and bytes, as learned from the upstream's refusals (`largest.rs`).
    pub(crate) largest: [u64; 2],
    /// The most entries and bytes that the user's `Coalesce` allows, given the batch's first call.
    pub(crate) user: (u32, usize),
    pub(crate) rule: Option<BatchSize>,
    pub(crate) scouting: Scouting,
}

impl Constraints {
    pub(crate) const NONE: Self = Self {
        largest: [u64::MAX; 2],
        user: (u32::MAX, usize::MAX),
        rule: None,
        scouting: Scouting::None,
    };
}

/// The bounds of a window's latest batch. Until the next sealing, they also serve as an estimate
/// for the next batch.
#[derive(Clone, Copy, Debug)]
pub(crate) struct BatchBounds {
    /// The lowest bound on entries among the settings, the refusals and the user's `Coalesce`.
    pub(crate) max_entries: u32,
    /// The entries of a full batch: `max_entries`, capped by the rule's bound.
    pub(crate) full_entries: u32,
    /// The most entries of this particular batch. Scouting, or the rule's share, may put it below
    /// `full_entries`.
    pub(crate) entries: Bound<u32>,
    pub(crate) bytes: Bound<usize>,
    /// Whether the rule supplied a bound.
    pub(crate) is_bounded_by_rule: bool,
    /// Whether a scout is to follow this batch.
    pub(crate) is_scouted: bool,
}

impl BatchBounds {
    /// Returns the bounds of a batch from a window that holds `waiting` entries.
    pub(crate) fn of(settings: &WindowSettings, waiting: u64, constraints: Constraints) -> Self {
        let Constraints {
            largest,
            user,
            rule,
            scouting,
        } = constraints;
        let allowed = Bound::new(settings.max_entries.get(), BoundBy::MaxEntries)
            .and(largest[0].try_into().unwrap_or(u32::MAX), BoundBy::Refusal)
            .and(user.0.max(1), BoundBy::User);
        let mut bounds = Self {
            max_entries: allowed.most,
            full_entries: allowed.most,
            entries: allowed,
            bytes: Bound::new(settings.max_bytes, BoundBy::MaxBytes)
                .and(
                    largest[1].try_into().unwrap_or(usize::MAX),
                    BoundBy::Refusal,
                )
                .and(user.1, BoundBy::User),
            is_bounded_by_rule: false,
            is_scouted: false,
        };
        let Some(rule) = rule else {
            return bounds;
        };
        let full = allowed.and(rule.most, rule.bound_by);
        let before_scout = full.and(
            waiting.saturating_sub(1).try_into().unwrap_or(u32::MAX),
            BoundBy::Scout,
        );
        bounds.is_bounded_by_rule = true;
        bounds.full_entries = full.most;
        bounds.entries = match scouting {
            Scouting::Scout => full.and(1, BoundBy::Scout),
            Scouting::From(fewest) if before_scout.most >= fewest => {
                bounds.is_scouted = true;
                before_scout
            }
            Scouting::From(_) | Scouting::None => full,
        };
        bounds
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_lowest_bound_is_named() {
        let mut constraints = Constraints::NONE;
        let bound = |constraints| {
            let entries = BatchBounds::of(&WindowSettings::default(), 20, constraints).entries;
            (entries.most, entries.by)
        };
        assert_eq!(bound(constraints), (500, BoundBy::MaxEntries));
        constraints.largest[0] = 128;
        assert_eq!(bound(constraints), (128, BoundBy::Refusal));
        constraints.user.0 = 64;
        assert_eq!(bound(constraints), (64, BoundBy::User));
        constraints.rule = Some(BatchSize {
            most: 30,
            bound_by: BoundBy::Growth,
            linger: None,
        });
        assert_eq!(bound(constraints), (30, BoundBy::Growth));
        constraints.scouting = Scouting::From(20);
        assert_eq!(bound(constraints), (30, BoundBy::Growth));
        constraints.scouting = Scouting::From(19);
        assert_eq!(bound(constraints), (19, BoundBy::Scout));
        constraints.scouting = Scouting::Scout;
        assert_eq!(bound(constraints), (1, BoundBy::Scout));
    }
}
