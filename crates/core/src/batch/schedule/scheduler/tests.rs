//! The scheduler with a backlog of calls that each have a partition of their own.

use std::cell::Cell;

use super::*;
use crate::{
    batch::{
        KindSettings,
        model::standalone::{Flight, Standalone, Step},
    },
    limit::{Algorithm, LimitSettings, Limiter, Outcome},
};

const CALLS: u32 = 1_000;
const MAX_WAIT: Duration = Duration::from_secs(1);

#[derive(Default)]
struct Rules {
    visits: Cell<u32>,
}

impl Windowing<u32, u32> for Rules {
    fn window(&self, _: &u32) -> WindowSettings {
        WindowSettings::default()
    }

    fn max_wait(&self, _: &u32) -> Duration {
        self.visits.set(self.visits.get() + 1);
        MAX_WAIT
    }
}

/// Call 0 has the only permit, and the others are due.
struct Backlog {
    model: Standalone<u32, u32>,
    rules: Rules,
    now: Instant,
    flight: Option<Flight<u32>>,
}

impl Backlog {
    fn new() -> Self {
        let limiter = Limiter::new(LimitSettings {
            algorithm: Algorithm::Fixed,
            min: 1,
            max: 1,
        });
        let mut backlog = Self {
            model: Standalone::new(limiter, vec![KindSettings::default()]),
            rules: Rules::default(),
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
            weight: Weight {
                entries: 1,
                overhead: 0,
                bytes: 1,
            },
            arrived: self.now,
            deadline: None,
        };
        self.model.push(&self.rules, &partition, held);
    }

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
