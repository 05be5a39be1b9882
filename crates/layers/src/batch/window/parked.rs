//! Keeps *parked* windows in order of age. A parked window is due and only waits for a permit, so
//! the scheduler's poll can skip it. PURE.
//!
//! If all calls are in different partitions, each has a window of its own. A poll precedes every
//! batch, so visiting all windows would make the cost of a call grow with the backlog. Instead,
//! parked windows are grouped into *lanes*, by kind, class and flow. A poll visits only the oldest
//! and the newest window of each lane. It goes on to the next oldest only while it finds calls to
//! remove.

use std::{
    collections::{BTreeMap, BTreeSet},
    time::Instant,
};

/// Identifies a lane. The windows of a lane compete for the same permits, and only their age
/// decides among them.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct LaneId {
    pub(crate) kind: usize,
    pub(crate) class: usize,
    pub(crate) flow: u8,
}

/// The counts of one window, or their sums over several.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Contents {
    pub(crate) windows: u64,
    pub(crate) entries: u64,
    /// The number of calls whose settings let them share a batch.
    pub(crate) mergeable: u64,
    /// The number of mergeable calls that have no other call to merge with.
    pub(crate) lone: u64,
}

impl Contents {
    pub(crate) const fn add(&mut self, other: Self) {
        self.windows += other.windows;
        self.entries += other.entries;
        self.mergeable += other.mergeable;
        self.lone += other.lone;
    }

    const fn subtract(&mut self, other: Self) {
        self.windows -= other.windows;
        self.entries -= other.entries;
        self.mergeable -= other.mergeable;
        self.lone -= other.lone;
    }
}

/// The record of a parked window. It stays valid because the window does not change until it is
/// unparked.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Ticket {
    /// The window's index in `Partitions`.
    pub(crate) place: usize,
    pub(crate) lane: LaneId,
    /// When the window's oldest and newest calls arrived.
    pub(crate) oldest: Instant,
    pub(crate) newest: Instant,
    pub(crate) contents: Contents,
}

#[derive(Debug, Default)]
struct Lane {
    by_oldest: BTreeSet<(Instant, usize)>,
    by_newest: BTreeSet<(Instant, usize)>,
    contents: Contents,
}

/// The lanes that have at least one parked window.
#[derive(Debug, Default)]
pub(crate) struct Parked(BTreeMap<LaneId, Lane>);

impl Parked {
    pub(super) fn insert(&mut self, ticket: Ticket) {
        let lane = self.0.entry(ticket.lane).or_default();
        lane.by_oldest.insert((ticket.oldest, ticket.place));
        lane.by_newest.insert((ticket.newest, ticket.place));
        lane.contents.add(ticket.contents);
    }

    pub(super) fn remove(&mut self, ticket: Ticket) {
        let lane = self.0.get_mut(&ticket.lane).expect("it was inserted");
        lane.by_oldest.remove(&(ticket.oldest, ticket.place));
        lane.by_newest.remove(&(ticket.newest, ticket.place));
        lane.contents.subtract(ticket.contents);
        if lane.by_oldest.is_empty() {
            self.0.remove(&ticket.lane);
        }
    }

    /// Returns the indices of each lane's oldest windows, `oldest` in number, and of its newest
    /// one. An index may occur twice.
    pub(super) fn ends(&self, oldest: usize) -> impl Iterator<Item = usize> {
        self.0.values().flat_map(move |lane| {
            let front = lane.by_oldest.iter().take(oldest);
            front.chain(lane.by_newest.last()).map(|(_, place)| *place)
        })
    }

    pub(crate) fn lanes(&self) -> impl Iterator<Item = (LaneId, Contents)> {
        self.0.iter().map(|(id, lane)| (*id, lane.contents))
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }
}
