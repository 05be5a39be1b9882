//! Windows that are due and only wait for their turn. PURE.
//!
//! Calls that all differ have a window each, and a poll precedes every batch. If each poll visited all
//! of them, the cost of a call would grow with the backlog. So they stand in lanes, and a poll visits
//! only the oldest and the newest of a lane, just as it does with the calls of one window.

use std::{
    collections::{BTreeMap, BTreeSet},
    time::Instant,
};

/// Windows of one lane compete for the same permits, and only their age decides among them.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct LaneId {
    pub(crate) kind: usize,
    pub(crate) class: usize,
    pub(crate) flow: u8,
}

/// What some windows hold.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Contents {
    pub(crate) windows: u64,
    pub(crate) entries: u64,
    /// Calls that may share a batch, and those of them that have no company.
    pub(crate) mergeable: u64,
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

/// A parked window, which does not change until it is unparked.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Ticket {
    /// Its index among all windows.
    pub(crate) place: usize,
    pub(crate) lane: LaneId,
    /// When its first and its last call arrived.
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

/// The lanes that have a window.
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

    /// The places of this number of each lane's `oldest` windows, and of its newest. One may occur twice.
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
