//! Tests the scheduler with a backlog of calls that do not merge.

use std::{
    cell::Cell,
    collections::{HashMap, VecDeque},
};

use super::*;
use crate::{
    batch::{
        KindSettings,
        model::standalone::{Cut, Flight, Standalone, Step},
    },
    limit::{Algorithm, LimitSettings, Limiter, Outcome},
};

const WEIGHT: Weight = Weight {
    entries: 1,
    overhead: 0,
    bytes: 1,
};
const CALLS: u32 = 1_000;
const MAX_WAIT: Duration = Duration::from_secs(1);

/// Default windows. `visits` counts the calls of `max_wait`, as a measure of the scheduler's work.
#[derive(Default)]
struct Rules {
    visits: Cell<u32>,
    /// The number of flows over which the partitions are spread.
    flows: u32,
    /// The calls whose callers have left.
    left: std::ops::Range<u32>,
}

impl Windowing<u32, u32> for Rules {
    fn window(&self, _: &u32) -> WindowSettings {
        WindowSettings::default()
    }

    fn max_wait(&self, _: &u32) -> Duration {
        self.visits.set(self.visits.get() + 1);
        MAX_WAIT
    }

    fn flow(&self, partition: &u32) -> u8 {
        (partition % self.flows) as u8
    }

    fn caller(&self, call: &u32, _: Instant) -> Caller {
        if self.left.contains(call) {
            Caller::Left
        } else {
            Caller::Waiting
        }
    }
}

/// A scheduler with `CALLS` calls, each in a partition of its own. Call 0 holds the only permit,
/// and the others are due.
struct Backlog {
    model: Standalone<u32, u32>,
    rules: Rules,
    now: Instant,
    flight: Option<Flight<u32>>,
}

impl Backlog {
    fn new() -> Self {
        Self::in_flows(1)
    }

    fn in_flows(flows: u32) -> Self {
        Self::under(Algorithm::Fixed, flows)
    }

    fn under(algorithm: Algorithm, flows: u32) -> Self {
        let limiter = Limiter::new(LimitSettings {
            algorithm,
            min: 1,
            max: 1,
        });
        let mut backlog = Self {
            model: Standalone::new(limiter, vec![KindSettings::default()]),
            rules: Rules {
                flows,
                ..Rules::default()
            },
            now: Instant::now(),
            flight: None,
        };
        (0..CALLS).for_each(|call| backlog.push(call, call));
        backlog.now += MAX_WAIT / 4;
        assert_eq!(backlog.next_batch(), [0]);
        backlog
    }

    fn push(&mut self, partition: u32, entry: u32) {
        self.now += Duration::from_micros(1);
        let held = Held {
            entry,
            weight: WEIGHT,
            arrived: self.now,
            deadline: None,
        };
        self.model.push(&self.rules, &partition, held);
    }

    /// Finishes the batch in flight, and returns the entries of the next one.
    fn next_batch(&mut self) -> Vec<u32> {
        if let Some(flight) = self.flight.take() {
            self.model
                .finish(self.now, &self.rules, flight, Outcome::Success);
        }
        let Step::Seal(cut) = self.model.step(self.now, &self.rules) else {
            panic!("no batch leaves");
        };
        self.flight = cut.flight;
        cut.sealed.entries.iter().map(|held| held.entry).collect()
    }
}

#[test]
fn they_leave_in_order_at_a_cost_that_does_not_grow_with_the_backlog() {
    let mut backlog = Backlog::new();
    for call in 1..CALLS {
        assert_eq!(backlog.next_batch(), [call]);
    }
    let visits = backlog.rules.visits.get();
    assert!(visits < 5 * CALLS, "{visits}");
}

#[test]
fn many_identities_take_turns_at_a_cost_that_does_not_grow_with_their_number() {
    for flows in [3, 200, FLOWS as u32] {
        let mut backlog = Backlog::in_flows(flows);
        // When each waiting partition's first call arrived, and when each flow last sent a batch.
        let start = backlog.now - MAX_WAIT / 4 - CALLS * Duration::from_micros(1);
        let arrival = |call: u32| start + (call + 1) * Duration::from_micros(1);
        let mut waiting = HashMap::<_, _>::from_iter((1..CALLS).map(|call| (call, arrival(call))));
        let mut served = HashMap::from([(0, backlog.now)]);
        let batches = 5 * CALLS;
        for turn in 0..batches {
            // The identities return in another order, and some while they still wait.
            for partition in [turn * 7 % CALLS, turn * 331 % CALLS] {
                backlog.push(partition, partition);
                waiting.entry(partition).or_insert(backlog.now);
            }
            backlog.now += Duration::from_micros(100);
            let rank = |(partition, since): (&u32, &Instant)| {
                let served = served.get(&(partition % flows));
                (*served.unwrap_or(since).max(since), *since, *partition)
            };
            let (.., next) = waiting.iter().map(rank).min().expect("calls wait");
            assert_eq!(backlog.next_batch()[0], next, "{flows} flows, batch {turn}");
            waiting.remove(&next);
            served.insert(next % flows, backlog.now);
        }
        let visits = backlog.rules.visits.get();
        assert!(visits < 40 * batches, "{visits} with {flows} flows");
    }
}

#[test]
fn a_call_joins_its_partition_in_the_middle_of_the_backlog() {
    let mut backlog = Backlog::new();
    backlog.push(500, CALLS);
    for call in 1..500 {
        assert_eq!(backlog.next_batch(), [call]);
    }
    assert_eq!(backlog.next_batch(), [500, CALLS]);
}

#[test]
fn one_poll_sheds_all_that_are_overdue() {
    let mut backlog = Backlog::new();
    let Step::Shed(shed) = backlog
        .model
        .step(backlog.now + 9 * MAX_WAIT, &backlog.rules)
    else {
        panic!("nothing is shed");
    };
    assert_eq!(shed.len(), CALLS as usize - 1);
}

#[test]
fn calls_whose_callers_left_are_removed_from_behind_those_that_wait() {
    let mut backlog = Backlog::under(Algorithm::Little, 200);
    let mut timer = Some(backlog.now);
    let mut removed = 0;
    while let Some(now) = timer.filter(|at| *at < backlog.now + MAX_WAIT / 4) {
        match backlog.model.step(now, &backlog.rules) {
            Step::Sleep(at) => timer = at,
            Step::Shed(shed) => removed += shed.len(),
            Step::Seal(_) => panic!("the only permit is taken"),
        }
        backlog.rules.left = 100..900;
    }
    assert_eq!(removed, 800);
}

/// Allows one call in a batch, as the proxy does until a reply has shown that a model's rows split.
struct HeldApart;

impl Windowing<(), ()> for HeldApart {
    fn window(&self, (): &()) -> WindowSettings {
        WindowSettings::default()
    }

    fn max_wait(&self, (): &()) -> Duration {
        10 * MAX_WAIT
    }

    fn bounds(&self, (): &(), _: Duration) -> (u32, usize) {
        (1, usize::MAX)
    }
}

#[test]
fn calls_that_are_held_apart_reach_a_slow_server_in_time() {
    let (latency, timeout) = (Duration::from_secs(2), Duration::from_secs(3));
    let limiter = Limiter::new(LimitSettings::default());
    let mut model = Standalone::new(limiter, vec![KindSettings::default()]);
    let (start, mut flights, mut answered) = (Instant::now(), VecDeque::new(), 0);
    for tick in 0..100 {
        let now = start + tick * Duration::from_millis(100);
        while let Some((_, flight, outcome)) = flights.pop_front_if(|(end, _, _)| *end <= now) {
            answered += u32::from(outcome == Outcome::Success);
            model.finish(now, &HeldApart, flight, outcome);
        }
        let held = Held {
            entry: (),
            weight: WEIGHT,
            arrived: now,
            deadline: Some(now + timeout),
        };
        model.push(&HeldApart, &(), held);
        loop {
            match model.step(now, &HeldApart) {
                Step::Seal(Cut {
                    flight: Some(flight),
                    sealed,
                    ..
                }) => {
                    let deadline = sealed.entries[0].arrived + timeout;
                    flights.push_back(if now + latency < deadline {
                        (now + latency, flight, Outcome::Success)
                    } else {
                        (deadline, flight, Outcome::TimedOut)
                    });
                }
                Step::Sleep(_) => break,
                Step::Seal(_) | Step::Shed(_) => {}
            }
        }
    }
    assert!(answered > 3, "{answered}");
}
