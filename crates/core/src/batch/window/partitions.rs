//! The windows of all partitions, bounded in number. PURE.
//!
//! What a caller sends, its credentials for example, decides its partition. So callers can
//! create any number of partitions, and each costs memory and a look whenever the worker
//! runs. Beyond the bound, an entry of a new partition joins a line from which every entry
//! leaves alone. It is served in its turn, in a batch of its own, and nobody who already has
//! a window loses it.

use std::{collections::HashMap, hash::Hash};

use crate::batch::Window;

/// How many windows may be kept while some are empty: their partitions may come back. From
/// this number on empty ones are collected, since partitions come and go with their callers.
const IDLE_WINDOWS: usize = 256;

/// What bounds the number of partitions that wait at the same time.
#[derive(Clone, Debug)]
pub struct PartitionLimit<K> {
    /// The kind of the partition; partitions of one kind are counted together.
    pub kind: usize,
    /// The most partitions of this kind.
    pub max: usize,
    /// The partition in which entries beyond the bound wait, instead of in their own. Its
    /// window must take one entry in a batch.
    pub overflow: K,
}

/// A window, and the partition whose it is.
#[derive(Debug)]
struct Owned<K, T> {
    owner: K,
    window: Window<T>,
    /// The kind under which the partition is counted.
    counted: Option<usize>,
}

/// Windows by partition.
#[derive(Debug)]
pub(crate) struct Partitions<K, T> {
    /// A list, since the worker looks at all of them each time it runs.
    windows: Vec<Owned<K, T>>,
    /// The index of each window in the list.
    places: HashMap<K, usize>,
    /// The index of the window that was last asked for.
    recent: usize,
    /// How many windows each kind has, empty ones included.
    kinds: HashMap<usize, usize>,
    /// Whether anything was taken from a window since the empty ones were last collected; if
    /// not, there are none.
    emptied: bool,
}

impl<K, T> Default for Partitions<K, T> {
    fn default() -> Self {
        Self {
            windows: Vec::new(),
            places: HashMap::new(),
            recent: 0,
            kinds: HashMap::new(),
            emptied: false,
        }
    }
}

impl<K: Clone + Eq + Hash, T> Partitions<K, T> {
    /// The window of `partition`, if it has one.
    pub(crate) fn window_mut(&mut self, partition: &K) -> Option<&mut Window<T>> {
        // Mostly it is the window of the entry before, and comparing is cheaper than hashing
        // with a hash that no caller can predict.
        let recent = self.windows.get(self.recent);
        if recent.is_none_or(|recent| recent.owner != *partition) {
            self.recent = *self.places.get(partition)?;
        }
        let window = self.windows.get_mut(self.recent);
        window.map(|owned| &mut owned.window)
    }

    /// All of them, to be looked at and taken from.
    pub(crate) fn iter_mut(&mut self) -> impl Iterator<Item = (&K, &mut Window<T>)> {
        let windows = self.windows.iter_mut();
        windows.map(|owned| (&owned.owner, &mut owned.window))
    }

    /// Notes that something was taken from a window.
    pub(crate) fn taken(&mut self) {
        self.emptied = true;
    }

    /// Opens a window for a new `partition`, or finds the shared one if the bound is reached.
    /// Returns whose window it is, and whether it is the shared one.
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
        // Once after each batch at most. Otherwise, while many partitions wait, each new one
        // would pay for a look at all windows.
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
            self.places.insert(owner.clone(), self.windows.len());
            self.windows.push(Owned {
                window: window(&owner),
                owner: owner.clone(),
                counted,
            });
        }
        (owner, is_overflow)
    }

    /// Drops the empty windows. The last window in the list takes the place of each, so a
    /// window that stays costs one look and no more.
    fn remove_empty(&mut self) {
        self.emptied = false;
        let mut place = 0;
        while let Some(owned) = self.windows.get(place) {
            if !owned.window.is_empty() {
                place += 1;
                continue;
            }
            let Owned { owner, counted, .. } = self.windows.swap_remove(place);
            self.places.remove(&owner);
            if let Some(moved) = self.windows.get(place) {
                *self.places.get_mut(&moved.owner).expect("each has one") = place;
            }
            if let Some(kind) = counted {
                *self.kinds.get_mut(&kind).expect("it was counted") -= 1;
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use std::{cell::Cell, time::Instant};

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
