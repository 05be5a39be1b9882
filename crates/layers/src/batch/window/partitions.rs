//! The scheduler's map from partitions to their windows, with a bound on their number. PURE.
//!
//! A request's contents, such as its credentials, decide its partition. So callers can create any
//! number of partitions, and each costs memory. Beyond the bound, the entries of new partitions
//! join a shared *overflow* window, which sends each request in turn as a batch of one. No
//! partition with waiting entries loses its window.

use std::{collections::HashMap, hash::Hash, time::Instant};

use slab::Slab;

use super::parked::{Lane, LaneId, Parked, Ticket};
use crate::batch::Window;

/// Empty windows are kept while there are fewer windows than this, since their partitions may
/// return. From this number on, opening a window removes the empty ones.
const IDLE_WINDOWS: usize = 256;

/// Empty windows are set aside, so that polls skip them, once a poll visits more windows than this.
const VISITED_WINDOWS: usize = 32;

/// The bound on the number of partitions that have waiting entries at the same time.
#[derive(Clone, Debug)]
pub struct PartitionLimit<K> {
    /// The kind of the partition; partitions of one kind are counted together.
    pub kind: usize,
    /// The most partitions of this kind.
    pub max: usize,
    /// The partition in which entries beyond the bound wait, instead of in their own. Its window
    /// must allow only one entry in a batch.
    pub overflow: K,
}

/// A window, and the partition that owns it.
#[derive(Debug)]
struct Owned<K, T> {
    owner: K,
    window: Window<T>,
    /// The kind under which the partition is counted.
    counted: Option<usize>,
    state: State,
}

/// Whether polls visit a window.
#[derive(Debug)]
enum State {
    Active,
    Parked(Ticket),
    /// The window is empty, and has this index in `Partitions::idle`.
    Idle(usize),
}

/// Windows by partition.
#[derive(Debug)]
pub(crate) struct Partitions<K, T> {
    windows: Slab<Owned<K, T>>,
    /// The indices of the windows that a poll visits. The other windows are parked or idle.
    active: Vec<usize>,
    /// The indices of the empty windows that have been set aside.
    idle: Vec<usize>,
    parked: Parked,
    /// The index of each window.
    places: HashMap<K, usize>,
    /// The index of the window that was last looked up.
    recent: usize,
    /// How many windows each kind has, empty ones included.
    kinds: HashMap<usize, usize>,
    /// Whether entries were removed from any window since the last `remove_empty`. If not, no
    /// window is empty.
    emptied: bool,
}

impl<K, T> Default for Partitions<K, T> {
    fn default() -> Self {
        Self {
            windows: Slab::new(),
            active: Vec::new(),
            idle: Vec::new(),
            parked: Parked::default(),
            places: HashMap::new(),
            recent: 0,
            kinds: HashMap::new(),
            emptied: false,
        }
    }
}

impl<K: Clone + Eq + Hash, T> Partitions<K, T> {
    /// Returns the window of `partition`, if it has one, and makes that window active.
    pub(crate) fn window_mut(&mut self, partition: &K) -> Option<&mut Window<T>> {
        // Consecutive entries usually have the same partition, and a comparison is cheaper than the
        // map's DoS-resistant hash.
        let recent = self.windows.get(self.recent);
        if recent.is_none_or(|recent| recent.owner != *partition) {
            self.recent = *self.places.get(partition)?;
        }
        self.activate(self.recent);
        Some(&mut self.windows[self.recent].window)
    }

    /// Calls `each` with the index, the partition and the window, for every active window.
    pub(crate) fn visit(&mut self, each: impl FnMut(usize, &K, &mut Window<T>)) {
        self.visit_after(0, each);
    }

    /// Visits the windows like [`visit`](Self::visit), but skips the first `skipped`. A window that
    /// is unparked goes last.
    pub(crate) fn visit_after(
        &mut self,
        skipped: usize,
        mut each: impl FnMut(usize, &K, &mut Window<T>),
    ) {
        for &place in &self.active[skipped..] {
            let owned = &mut self.windows[place];
            each(place, &owned.owner, &mut owned.window);
        }
    }

    /// Returns the number of active windows.
    pub(crate) const fn active(&self) -> usize {
        self.active.len()
    }

    pub(crate) const fn parked(&self) -> &Parked {
        &self.parked
    }

    /// Parks the windows of `tickets`. If many windows are active, also sets the empty ones aside.
    pub(crate) fn park(&mut self, tickets: &[Ticket]) {
        if tickets.is_empty() && self.active.len() <= VISITED_WINDOWS {
            return;
        }
        for ticket in tickets {
            self.windows[ticket.place].state = State::Parked(*ticket);
            self.parked.insert(ticket);
        }
        self.active.retain(|&place| {
            let owned = &mut self.windows[place];
            if owned.window.is_empty() {
                owned.state = State::Idle(self.idle.len());
                self.idle.push(place);
            }
            matches!(owned.state, State::Active)
        });
    }

    /// Records that `flow` has sent a batch.
    pub(crate) fn on_served(&mut self, flow: u8, now: Instant) {
        self.parked.on_served(flow, now);
    }

    /// Unparks the windows whose indices `choose` adds to its list. It is called for each lane.
    pub(crate) fn unpark_chosen(&mut self, choose: impl Fn(LaneId, &Lane, &mut Vec<usize>)) {
        let mut chosen = Vec::new();
        for (id, lane) in self.parked.lanes() {
            choose(id, lane, &mut chosen);
        }
        for place in chosen {
            self.activate(place);
        }
    }

    pub(crate) fn unpark_all(&mut self) {
        self.unpark_chosen(|_, lane, chosen| chosen.extend(lane.all()));
    }

    fn activate(&mut self, place: usize) {
        match self.windows[place].state {
            State::Active => return,
            State::Parked(ref ticket) => self.parked.remove(ticket),
            State::Idle(index) => {
                self.idle.swap_remove(index);
                if let Some(&moved) = self.idle.get(index) {
                    self.windows[moved].state = State::Idle(index);
                }
            }
        }
        self.windows[place].state = State::Active;
        self.active.push(place);
    }

    /// Records that entries were removed from a window, which may therefore be empty.
    pub(crate) fn taken(&mut self) {
        self.emptied = true;
    }

    /// Opens a window for a new `partition`, or uses the overflow window if the bound is reached.
    /// Returns the partition that owns the window, and whether it is the overflow window.
    pub(crate) fn open(
        &mut self,
        partition: K,
        limit: impl Fn(&K) -> Option<PartitionLimit<K>>,
        window: impl Fn(&K) -> Window<T>,
    ) -> (K, bool) {
        let bound = limit(&partition);
        let is_full = |kinds: &HashMap<usize, usize>| {
            let bound = bound.as_ref();
            bound.is_some_and(|bound| kinds.get(&bound.kind).is_some_and(|n| *n >= bound.max))
        };
        // Scan only if entries were removed since the last scan. Otherwise, while many partitions
        // wait, each new one would cost a scan of all windows.
        if self.emptied && (self.windows.len() >= IDLE_WINDOWS || is_full(&self.kinds)) {
            self.remove_empty();
        }
        let is_overflow = is_full(&self.kinds);
        let (owner, counted) = match bound {
            Some(bound) if is_overflow => (bound.overflow, None),
            Some(bound) => {
                *self.kinds.entry(bound.kind).or_default() += 1;
                (partition, Some(bound.kind))
            }
            None => (partition, None),
        };
        if !self.places.contains_key(&owner) {
            let place = self.windows.insert(Owned {
                window: window(&owner),
                owner: owner.clone(),
                counted,
                state: State::Active,
            });
            self.places.insert(owner.clone(), place);
            self.active.push(place);
        }
        (owner, is_overflow)
    }

    /// Removes the empty windows, in one pass over those that are not parked.
    fn remove_empty(&mut self) {
        self.emptied = false;
        // The loop removes all of these, so their states need no update.
        self.active.append(&mut self.idle);
        let mut index = 0;
        while let Some(&place) = self.active.get(index) {
            if !self.windows[place].window.is_empty() {
                index += 1;
                continue;
            }
            self.active.swap_remove(index);
            let Owned { owner, counted, .. } = self.windows.remove(place);
            self.places.remove(&owner);
            if let Some(kind) = counted {
                *self.kinds.get_mut(&kind).expect("it was counted") -= 1;
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use std::cell::Cell;

    use super::*;
    use crate::batch::WindowSettings;
    use crate::batch::{Caller, Held, Weight};

    const OVERFLOW: u32 = u32::MAX;

    fn two_at_most(_: &u32) -> Option<PartitionLimit<u32>> {
        Some(PartitionLimit {
            kind: 0,
            max: 2,
            overflow: OVERFLOW,
        })
    }

    fn open(partitions: &mut Partitions<u32, u32>, partition: u32) -> u32 {
        let (owner, is_overflow) = open_own(partitions, partition);
        assert_eq!(is_overflow, owner == OVERFLOW);
        owner
    }

    fn open_own(partitions: &mut Partitions<u32, u32>, partition: u32) -> (u32, bool) {
        let (owner, is_overflow) = partitions.open(partition, two_at_most, |_| {
            Window::new(WindowSettings::default())
        });
        let window = partitions.window_mut(&owner).expect("it was opened");
        window.push(held(partition, Instant::now()));
        (owner, is_overflow)
    }

    const fn held(entry: u32, arrived: Instant) -> Held<u32> {
        Held {
            entry,
            weight: Weight {
                entries: 1,
                overhead: 0,
                bytes: 1,
            },
            arrived,
            deadline: None,
        }
    }

    #[test]
    fn partitions_are_bounded_in_number_and_idle_ones_make_room() {
        let mut partitions = Partitions::default();
        assert_eq!(open(&mut partitions, 1), 1);
        assert_eq!(open(&mut partitions, 2), 2);
        for stranger in 3..1_000 {
            assert_eq!(open(&mut partitions, stranger), OVERFLOW);
        }
        assert_eq!(partitions.windows.len(), 3);
        let window = partitions.window_mut(&1).expect("it has one");
        window.seal(Instant::now(), |_| Caller::Waiting);
        partitions.taken();
        assert_eq!(open(&mut partitions, 3), 3, "1 has left");
        assert_eq!(open(&mut partitions, 1), OVERFLOW);
        // The shared window has moved to another place in the list.
        let own = partitions.window_mut(&3).expect("it was opened");
        assert_eq!(own.count(), 1, "nobody waits in a stranger's window");
    }

    #[test]
    fn a_partition_that_is_also_the_shared_one_of_the_others_is_counted_once_for_each_window() {
        let mut partitions = Partitions::default();
        for _ in 0..9 {
            assert_eq!(open_own(&mut partitions, OVERFLOW), (OVERFLOW, false));
            let window = partitions.window_mut(&OVERFLOW).expect("it was opened");
            window.seal(Instant::now(), |_| Caller::Waiting);
            partitions.taken();
            partitions.remove_empty();
        }
        assert_eq!(partitions.kinds[&0], 0);
    }

    #[test]
    fn empty_windows_are_not_visited_until_their_partitions_return() {
        let mut partitions = Partitions::<u32, u32>::default();
        let window = |_: &u32| Window::new(WindowSettings::default());
        for partition in 0..100 {
            partitions.open(partition, |_| None, window);
        }
        partitions.park(&[]);
        for partition in [7, 99, 0] {
            let window = partitions.window_mut(&partition).expect("it was kept");
            window.push(held(partition, Instant::now()));
        }
        let mut visited = Vec::new();
        partitions.visit(|_, partition, _| visited.push(*partition));
        assert_eq!(visited, [7, 99, 0]);
        partitions.remove_empty();
        assert_eq!((partitions.windows.len(), partitions.active()), (3, 3));
    }

    #[test]
    fn an_idle_partition_makes_room_however_many_of_other_methods_wait() {
        let of_thousand = |partition: &u32| {
            Some(PartitionLimit {
                kind: *partition as usize / 1_000,
                max: 1_000,
                overflow: OVERFLOW - partition / 1_000,
            })
        };
        let mut partitions = Partitions::default();
        let mut arrive = |partition: u32| {
            let (owner, _) = partitions.open(partition, of_thousand, |_| {
                Window::new(WindowSettings::default())
            });
            let window = partitions.window_mut(&owner).expect("it was opened");
            window.push(held(partition, Instant::now()));
            if partition == 999 {
                for idle in [3, 998, 999] {
                    let window = partitions.window_mut(&idle).expect("it has one");
                    window.seal(Instant::now(), |_| Caller::Waiting);
                }
                partitions.taken();
            }
            owner
        };
        for partition in (1_000..2_000).chain(0..1_000) {
            assert_eq!(arrive(partition), partition);
        }
        assert_eq!([3, 998, 999].map(&mut arrive), [3, 998, 999]);
        assert_eq!(arrive(1_000_000), 1_000_000);
    }

    #[test]
    fn a_partition_that_comes_for_one_that_left_costs_no_look_at_all_the_others() {
        let mut partitions = Partitions::default();
        let looks = Cell::new(0);
        let unbounded = |_: &u32| {
            looks.set(looks.get() + 1);
            None
        };
        let now = Instant::now();
        let mut arrive = |partition: u32| {
            partitions.open(partition, unbounded, |_| {
                Window::new(WindowSettings::default())
            });
            let window = partitions.window_mut(&partition).expect("it was opened");
            window.push(held(partition, now));
            if let Some(leaves) = partition.checked_sub(1_000) {
                let window = partitions.window_mut(&leaves).expect("it waits");
                window.seal(now, |_| Caller::Waiting);
                partitions.taken();
            }
        };
        (0..2_000).for_each(&mut arrive);
        assert!(looks.get() < 10_000, "{} for 2,000", looks.get());
    }
}
