//! The event loop: callers → scheduler → limiter → plant → answers, in virtual time. The scheduler and
//! the limiter are the ones that ship; everything around them is modelled here.

use std::{
    cmp::Reverse,
    collections::BinaryHeap,
    time::{Duration, Instant},
};

use ferry_layers::{
    batch::{
        Caller, Cut, Flight, Held, KindSettings, QueueSettings, Standalone, Step, Weight,
        WindowSettings, Windowing,
    },
    limit::{Limiter, Outcome},
};

use super::{
    load::LoadShape,
    plant::{Plant, PlantShape, Served},
    trace::{Answered, Trace},
};

/// Payload bytes of an entry.
pub(crate) const ENTRY_BYTES: usize = 256;
/// Seconds from an answer to the same caller's next call; and from a failure to its next attempt.
const THINK: f64 = 100e-6;
const BACK_OFF: f64 = 10e-3;

/// All that determines a run, except its limiter.
#[derive(Debug)]
pub(crate) struct Setup<'a> {
    pub(crate) plant: &'a PlantShape,
    pub(crate) load: &'a LoadShape,
    pub(crate) batch: u32,
    pub(crate) sidecars: usize,
    /// How far apart the clocks of the first and the last sidecar are, in milliseconds.
    pub(crate) clocks_ms: f64,
    /// Over how many seconds the sidecars get their first callers.
    pub(crate) join_s: f64,
    /// How long a sidecar waits for a core after an answer, on average, in milliseconds.
    pub(crate) turnaround_ms: f64,
    pub(crate) seconds: f64,
    pub(crate) seed: u64,
    /// If set, the window is not told which callers have left, like a batcher that submits
    /// first and finds out afterwards. Tests use it to see that ghosts are counted.
    pub(crate) deaf: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Event {
    /// Callers call. In an open load this also schedules the next arrival.
    Call { side: usize, groups: u32 },
    /// A batch arrives at the plant.
    Reach { batch: usize },
    /// The plant begins the sync that was planned for now.
    Sync,
    /// The plant has finished a batch.
    Done { batch: usize },
    /// A batch's answer arrives at the sidecar.
    Answer { batch: usize },
    /// A window may be due.
    Wake { side: usize },
}

/// When a caller leaves without an answer; `None` if it stays.
type Leaves = Option<Instant>;

/// A batch in flight. Its index is reused after its answer.
#[derive(Debug)]
struct Flying {
    side: usize,
    flight: Flight<()>,
    entries: u32,
    callers: Vec<Held<Leaves>>,
    outcome: Outcome,
}

#[derive(Debug)]
struct Side {
    ferry: Standalone<(), Leaves>,
    wake: u64,
    /// Until then it waits for a core.
    waits: u64,
}

impl Windowing<(), Leaves> for Setup<'_> {
    fn window(&self, (): &()) -> WindowSettings {
        WindowSettings {
            max_entries: self.batch.try_into().expect("a batch of 0 was refused"),
            ..WindowSettings::default()
        }
    }

    fn max_wait(&self, (): &()) -> Duration {
        QueueSettings::default().max_wait
    }

    fn caller(&self, leaves: &Leaves, now: Instant) -> Caller {
        if !self.deaf && leaves.is_some_and(|at| at <= now) {
            Caller::Left
        } else {
            Caller::Waiting
        }
    }
}

pub(crate) struct Sim<'a> {
    setup: &'a Setup<'a>,
    base: Instant,
    now: u64,
    order: u64,
    events: BinaryHeap<Reverse<(u64, u64, Event)>>,
    plant: Plant,
    calls: fastrand::Rng,
    cores: fastrand::Rng,
    capacity: f64,
    sides: Vec<Side>,
    flying: Vec<Option<Flying>>,
    free: Vec<usize>,
    trace: Trace,
}

/// Runs the simulation, with a limiter made by `limiter` for each sidecar.
pub(crate) fn run(setup: &Setup<'_>, limiter: impl Fn() -> Limiter) -> Trace {
    let base = Instant::now();
    let between = setup.clocks_ms / 1e3 / (setup.sidecars as f64 - 1.0).max(1.0);
    let side = |number: usize| {
        let mut limiter = limiter();
        limiter.align(base - Duration::from_secs_f64(between * number as f64));
        Side {
            ferry: Standalone::new(limiter, vec![KindSettings::default()]),
            wake: u64::MAX,
            waits: 0,
        }
    };
    let mut sim = Sim {
        setup,
        base,
        now: 0,
        order: 0,
        events: BinaryHeap::new(),
        plant: Plant::new(setup.plant.clone(), setup.seed),
        calls: fastrand::Rng::with_seed(setup.seed ^ 0x5eed),
        cores: fastrand::Rng::with_seed(setup.seed ^ 0xc0_7e5),
        capacity: setup.plant.capacity(setup.batch),
        sides: (0..setup.sidecars).map(side).collect(),
        flying: Vec::new(),
        free: Vec::new(),
        trace: Trace {
            by_sidecar: vec![0.0; setup.sidecars],
            ..Trace::default()
        },
    };
    sim.begin();
    let end = nanos(setup.seconds);
    while let Some(Reverse((at, _, event))) = sim.events.pop() {
        if at >= end {
            break;
        }
        sim.now = at.max(sim.now);
        sim.happen(event);
    }
    sim.trace
}

impl Sim<'_> {
    fn begin(&mut self) {
        for side in 0..self.setup.sidecars {
            let groups = self.setup.load.groups(self.setup.sidecars);
            let joins = self.setup.join_s * side as f64 / self.setup.sidecars as f64;
            match self.setup.load.is_closed() {
                true => self.after(joins, Event::Call { side, groups }),
                false if joins > 0.0 => self.after(joins, Event::Call { side, groups: 1 }),
                false => self.next_call(side),
            }
        }
    }

    fn happen(&mut self, event: Event) {
        match event {
            Event::Call { side, groups } => self.call(side, groups),
            Event::Reach { batch } => self.reach(batch),
            Event::Sync => self.sync(),
            Event::Done { batch } => {
                let hangs = self.plant.left();
                self.go_home(batch, hangs);
            }
            Event::Answer { batch } => self.answer(batch),
            Event::Wake { side } => {
                if self.sides[side].wake <= self.now {
                    self.sides[side].wake = u64::MAX;
                }
                self.drive(side);
            }
        }
    }

    fn call(&mut self, index: usize, groups: u32) {
        let now = self.instant();
        let grain = self.setup.load.grain;
        let weight = Weight {
            entries: grain,
            overhead: 0,
            bytes: grain as usize * ENTRY_BYTES,
        };
        let slack = self.setup.load.deadline_ms;
        let slack = slack.map(|ms| Duration::from_secs_f64(ms / 1e3));
        for _ in 0..groups {
            let held = Held {
                entry: self.leaves(now),
                weight,
                arrived: now,
                deadline: slack.map(|slack| now + slack),
            };
            let ferry = &mut self.sides[index].ferry;
            match ferry.admit(self.setup, &(), &held) {
                Ok(()) => _ = ferry.push(self.setup, &(), held),
                Err(_) => self.gone(index, 1),
            }
        }
        if !self.setup.load.is_closed() {
            self.next_call(index);
        }
        self.drive(index);
    }

    /// Draws whether a caller leaves early, and when.
    fn leaves(&mut self, now: Instant) -> Leaves {
        let load = self.setup.load;
        let patience = load.patience_ms?;
        (self.calls.f64() < load.leave).then(|| {
            let seconds = self.calls.f64() * patience / 1e3;
            now + Duration::from_secs_f64(seconds)
        })
    }

    fn next_call(&mut self, side: usize) {
        let unit = -(1.0 - self.calls.f64()).ln();
        let sidecars = self.setup.sidecars;
        let gap = self
            .setup
            .load
            .gap(self.seconds(), unit, self.capacity, sidecars);
        self.after(gap, Event::Call { side, groups: 1 });
    }

    /// Sends batches as long as a window is due and a permit is free.
    fn drive(&mut self, index: usize) {
        let waits = self.sides[index].waits;
        if waits > self.now {
            return self.wake_at(index, self.base + Duration::from_nanos(waits));
        }
        loop {
            // As in reality, no two batches leave at the same moment.
            self.now += 1;
            let now = self.instant();
            match self.sides[index].ferry.step(now, self.setup) {
                Step::Shed(overdue) => {
                    self.gone(index, overdue.iter().map(|(_, held)| held.len()).sum());
                }
                Step::Seal(cut) => self.depart(index, cut),
                Step::Sleep(Some(at)) => return self.wake_at(index, at),
                Step::Sleep(None) => return,
            }
        }
    }

    fn wake_at(&mut self, index: usize, at: Instant) {
        let at = at.saturating_duration_since(self.base).as_nanos();
        let at = u64::try_from(at).unwrap_or(u64::MAX).max(self.now + 1);
        // If an earlier wake-up is planned, it will look again and plan the next one.
        if at < self.sides[index].wake {
            self.sides[index].wake = at;
            self.at(at, Event::Wake { side: index });
        }
    }

    fn depart(&mut self, index: usize, Cut { sealed, flight, .. }: Cut<(), Leaves>) {
        let now = self.instant();
        let fell_out = sealed.expired.len() + sealed.doomed.len() + sealed.cancelled.len();
        let Some(flight) = flight else {
            return self.gone(index, fell_out);
        };
        let gone = |at: Option<Instant>| at.is_some_and(|at| at <= now);
        let ghosts = sealed.entries.iter();
        let ghosts = ghosts.filter(|held| gone(held.deadline) || gone(held.entry));
        let ghosts: u64 = ghosts.map(|held| u64::from(held.weight.entries)).sum();
        self.trace.ghosts += ghosts;
        self.trace.cancelled += sealed.cancelled.len() as u64 * u64::from(self.setup.load.grain);
        let flying = Flying {
            side: index,
            flight,
            entries: sealed.count,
            callers: sealed.entries,
            outcome: Outcome::Success,
        };
        let batch = self.free.pop().unwrap_or_else(|| {
            self.flying.push(None);
            self.flying.len() - 1
        });
        self.flying[batch] = Some(flying);
        let delay = self.plant.delay(self.seconds());
        self.after(delay, Event::Reach { batch });
        self.gone(index, fell_out);
    }

    /// Counts groups of callers whose calls were not sent. In a closed loop they try again.
    fn gone(&mut self, side: usize, groups: usize) {
        if groups == 0 {
            return;
        }
        self.trace.shed += groups as u64 * u64::from(self.setup.load.grain);
        if self.setup.load.is_closed() {
            let groups = u32::try_from(groups).unwrap_or(u32::MAX);
            self.after(BACK_OFF, Event::Call { side, groups });
        }
    }

    fn reach(&mut self, batch: usize) {
        let flying = self.flying[batch].as_mut().expect("its answer is to come");
        let now = seconds(self.now);
        match self.plant.arrive(now, batch, flying.entries) {
            Served::At(at) => self.at(nanos(at), Event::Done { batch }),
            Served::Waits(Some(_)) => self.at(self.now, Event::Sync),
            Served::Waits(None) => {}
            Served::Refused(outcome) => {
                flying.outcome = outcome;
                self.go_home(batch, 0.0);
            }
        }
    }

    fn sync(&mut self) {
        if let Some((batches, end)) = self.plant.sync(self.seconds()) {
            for (batch, leaves) in batches {
                self.at(nanos(leaves), Event::Done { batch });
            }
            self.at(nanos(end), Event::Sync);
        }
    }

    fn go_home(&mut self, batch: usize, hangs: f64) {
        let delay = self.plant.delay(self.seconds());
        self.after(hangs + delay, Event::Answer { batch });
    }

    fn answer(&mut self, batch: usize) {
        let flying = self.flying[batch].take().expect("one answer a batch");
        self.free.push(batch);
        let now = self.instant();
        let succeeded = flying.outcome == Outcome::Success;
        if succeeded {
            self.record(&flying);
        }
        let ferry = &mut self.sides[flying.side].ferry;
        ferry.finish(now, self.setup, flying.flight, flying.outcome);
        if self.setup.load.is_closed() {
            let groups = u32::try_from(flying.callers.len()).unwrap_or(u32::MAX);
            let side = flying.side;
            let pause = if succeeded { THINK } else { BACK_OFF };
            self.after(pause, Event::Call { side, groups });
        }
        if self.setup.turnaround_ms > 0.0 && self.sides[flying.side].waits <= self.now {
            let unit = -(1.0 - self.cores.f64()).ln();
            self.sides[flying.side].waits = self.now + nanos(unit * self.setup.turnaround_ms / 1e3);
        }
        self.drive(flying.side);
    }

    fn record(&mut self, flying: &Flying) {
        let (at, now) = (self.seconds(), self.instant());
        let mut entries = 0;
        for held in &flying.callers {
            let gone = |at: Option<Instant>| at.is_some_and(|at| at < now);
            if gone(held.deadline) || gone(held.entry) {
                self.trace.late += u64::from(held.weight.entries);
                continue;
            }
            entries += held.weight.entries;
            let waited = now.saturating_duration_since(held.arrived).as_secs_f64();
            let known = self.trace.callers.last_mut();
            match known.filter(|known| known.0 == at && known.1 == waited) {
                Some(known) => known.2 += held.weight.entries,
                None => self.trace.callers.push((at, waited, held.weight.entries)),
            }
        }
        if at >= self.setup.join_s {
            self.trace.by_sidecar[flying.side] += f64::from(entries);
        }
        self.trace.answered.push(Answered {
            at,
            rtt: flying.flight.age(now).as_secs_f64(),
            entries,
            limit: self.sides[flying.side].ferry.limiter().limit(),
        });
    }

    fn instant(&self) -> Instant {
        self.base + Duration::from_nanos(self.now)
    }

    fn seconds(&self) -> f64 {
        seconds(self.now)
    }

    fn after(&mut self, pause: f64, event: Event) {
        if pause.is_finite() {
            self.at(self.now.saturating_add(nanos(pause)), event);
        }
    }

    fn at(&mut self, at: u64, event: Event) {
        self.order += 1;
        // Converting between seconds and nanoseconds rounds, and no event may lie in the past.
        let at = at.max(self.now);
        self.events.push(Reverse((at, self.order, event)));
    }
}

#[allow(clippy::cast_possible_truncation, clippy::cast_sign_loss)]
fn nanos(seconds: f64) -> u64 {
    (seconds * 1e9) as u64
}

#[allow(clippy::cast_precision_loss)]
fn seconds(nanos: u64) -> f64 {
    nanos as f64 / 1e9
}

#[cfg(test)]
mod tests {
    use super::{
        super::{
            anchors,
            load::{Kind, Share},
        },
        *,
    };

    /// A plant under three times the load that it can carry. Half of the callers leave within
    /// 50 ms.
    fn overloaded(deaf: bool) -> Trace {
        let plant = PlantShape {
            base_ms: 2.0,
            delay_ms: 2.0,
            ..PlantShape::default()
        };
        let load = LoadShape {
            name: "over".into(),
            kind: Kind::Open(Share { share: 3.0 }),
            grain: 10,
            deadline_ms: Some(1_000.0),
            leave: 0.5,
            patience_ms: Some(50.0),
        };
        let setup = Setup {
            plant: &plant,
            load: &load,
            batch: 100,
            sidecars: 1,
            clocks_ms: 0.0,
            join_s: 0.0,
            turnaround_ms: 0.0,
            seconds: 3.0,
            seed: 1,
            deaf,
        };
        run(&setup, || anchors::limiter("little"))
    }

    #[test]
    fn callers_that_leave_are_dropped_and_none_becomes_a_ghost() {
        let trace = overloaded(false);
        assert_eq!(trace.ghosts, 0);
        assert!(trace.cancelled > 10_000, "{}", trace.cancelled);
    }

    #[test]
    fn a_window_that_does_not_hear_who_left_makes_ghosts_and_they_are_counted() {
        let trace = overloaded(true);
        assert!(trace.ghosts > 10_000, "{}", trace.ghosts);
    }
}
