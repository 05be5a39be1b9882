//! Keeps *parked* windows in order. A parked window is due and only waits for a permit, so the
//! scheduler's poll can skip it. PURE.
//!
//! If calls have many partitions, such as one for each user, many windows wait. A poll precedes
//! every batch, so visiting all windows would make the cost of a call grow with the backlog.
//! Instead, parked windows are grouped into *lanes*, and a poll visits only a few of each lane:
//!
//! - the window whose turn is next;
//! - those that have waited longest and that expire first, since their calls are shed first. The
//!   poll goes on to further ones only while it finds calls to remove;
//! - the fullest, since the limit may be higher while a full window waits.
//!
//! A rare sweep visits them all, to remove the calls whose callers have left.

use std::{
    cmp::Reverse,
    collections::{BTreeMap, BTreeSet},
    time::Instant,
};

use crate::batch::schedule::turns::Turn;

/// Identifies a lane. The windows of a lane compete for the same permits.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct LaneId {
    pub(crate) kind: usize,
    pub(crate) class: usize,
    /// Whether the windows have sent a batch before. Under overload, the time of that batch ranks
    /// such a window, so it cannot stay parked.
    pub(crate) was_served: bool,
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
    pub(crate) flow: u8,
    /// When the flow last sent a batch, as of the parking.
    pub(crate) flow_served: Option<Instant>,
    /// The time that ranks the window within its flow, unless there is overload.
    pub(crate) since: Instant,
    /// When the window's newest call arrived, which ranks it under overload.
    pub(crate) newest: Instant,
    /// The time from which the window's `max_wait` counts.
    pub(crate) blocked_since: Instant,
    /// The deadline of the window's leader.
    pub(crate) deadline: Option<Instant>,
    /// Whether the window has no room left within its own bounds.
    pub(crate) is_full: bool,
    pub(crate) contents: Contents,
}

impl Ticket {
    /// Returns a key that sorts the fullest window first.
    const fn fill(&self) -> Fill {
        Reverse((self.is_full, self.contents.entries))
    }
}

type Fill = Reverse<(bool, u64)>;

/// The indices of windows, in the order of a key.
type Sorted<K> = BTreeSet<(K, usize)>;

/// The windows of one flow in a lane.
#[derive(Debug, Default)]
struct Flow {
    by_since: Sorted<Instant>,
    by_newest: Sorted<Instant>,
    /// When the flow last sent a batch.
    served: Option<Instant>,
    /// The flow's item in `Lane::by_turn`.
    head: Option<(Turn, usize)>,
}

impl Flow {
    /// Updates the flow's item in `by_turn`, after its windows or `served` have changed.
    fn rank(&mut self, by_turn: &mut Sorted<Turn>) {
        let first = self.by_since.first();
        let head = first.map(|(since, place)| (Turn::new(*since, self.served), *place));
        if head == self.head {
            return;
        }
        if let Some(old) = std::mem::replace(&mut self.head, head) {
            by_turn.remove(&old);
        }
        by_turn.extend(head);
    }
}

/// The parked windows that compete for the same permits.
#[derive(Debug, Default)]
pub(crate) struct Lane {
    /// The flows that have at least one window here.
    flows: BTreeMap<u8, Flow>,
    /// The first window of each flow.
    by_turn: Sorted<Turn>,
    by_wait: Sorted<Instant>,
    by_deadline: Sorted<Instant>,
    by_fill: Sorted<Fill>,
    pub(crate) contents: Contents,
}

impl Lane {
    /// Returns the index of the window whose turn is next, unless there is overload.
    pub(crate) fn next_in_turn(&self) -> Option<usize> {
        self.by_turn.first().map(|(_, place)| *place)
    }

    /// Returns each flow with its newest window: the window's `Ticket::newest`, and its index.
    pub(crate) fn newest_of_flows(&self) -> impl Iterator<Item = (u8, (Instant, usize))> {
        let flows = self.flows.iter();
        flows.filter_map(|(number, flow)| Some((*number, *flow.by_newest.last()?)))
    }

    /// Returns the indices of the `count` windows that have waited longest, of the `count` that
    /// expire first, and of the fullest. An index may occur several times.
    pub(crate) fn urgent(&self, count: usize) -> impl Iterator<Item = usize> {
        let longest = self.by_wait.iter().take(count);
        let soonest = self.by_deadline.iter().take(count);
        let fullest = self.by_fill.first().map(|(_, place)| *place);
        let places = longest.chain(soonest).map(|(_, place)| *place);
        places.chain(fullest)
    }

    /// Returns the indices of all windows.
    pub(crate) fn all(&self) -> impl Iterator<Item = usize> {
        self.by_wait.iter().map(|(_, place)| *place)
    }
}

/// The lanes that have at least one parked window.
#[derive(Debug, Default)]
pub(crate) struct Parked(BTreeMap<LaneId, Lane>);

impl Parked {
    pub(super) fn insert(&mut self, ticket: &Ticket) {
        let place = ticket.place;
        let lane = self.0.entry(ticket.lane).or_default();
        let flow = lane.flows.entry(ticket.flow).or_default();
        flow.by_since.insert((ticket.since, place));
        flow.by_newest.insert((ticket.newest, place));
        flow.served = ticket.flow_served;
        flow.rank(&mut lane.by_turn);
        lane.by_wait.insert((ticket.blocked_since, place));
        if let Some(deadline) = ticket.deadline {
            lane.by_deadline.insert((deadline, place));
        }
        lane.by_fill.insert((ticket.fill(), place));
        lane.contents.add(ticket.contents);
    }

    pub(super) fn remove(&mut self, ticket: &Ticket) {
        let place = ticket.place;
        let lane = self.0.get_mut(&ticket.lane).expect("it was inserted");
        let flow = lane.flows.get_mut(&ticket.flow).expect("it was inserted");
        flow.by_since.remove(&(ticket.since, place));
        flow.by_newest.remove(&(ticket.newest, place));
        flow.rank(&mut lane.by_turn);
        if flow.by_since.is_empty() {
            lane.flows.remove(&ticket.flow);
        }
        lane.by_wait.remove(&(ticket.blocked_since, place));
        if let Some(deadline) = ticket.deadline {
            lane.by_deadline.remove(&(deadline, place));
        }
        lane.by_fill.remove(&(ticket.fill(), place));
        lane.contents.subtract(ticket.contents);
        if lane.flows.is_empty() {
            self.0.remove(&ticket.lane);
        }
    }

    /// Records that `flow` has sent a batch, which moves its windows behind those of other flows.
    pub(super) fn on_served(&mut self, flow: u8, now: Instant) {
        for lane in self.0.values_mut() {
            if let Some(flow) = lane.flows.get_mut(&flow) {
                flow.served = Some(now);
                flow.rank(&mut lane.by_turn);
            }
        }
    }

    pub(crate) fn lanes(&self) -> impl Iterator<Item = (LaneId, &Lane)> {
        self.0.iter().map(|(id, lane)| (*id, lane))
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }
}
