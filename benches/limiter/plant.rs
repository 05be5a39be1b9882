//! The plant, which is the modelled upstream with its network: a serial proposer, the network
//! on both sides of it, and what can go wrong. Times are seconds since the start of the run.

use ferry_layers::limit::Outcome;
use serde::{Deserialize, Serialize};

use super::{jitter::lognormal, scenario::within};

/// A plant as a scenario file describes it.
#[derive(Clone, Debug, Default, Deserialize, Serialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct PlantShape {
    /// What each batch costs. A batch of n takes `(base + entry·n)·lognormal(jitter)`.
    #[serde(default)]
    pub(crate) base_ms: f64,
    /// What each entry adds to that.
    #[serde(default)]
    pub(crate) entry_us: f64,
    /// The standard deviation of the cost's logarithm. It does not change the mean.
    #[serde(default)]
    pub(crate) jitter: f64,
    /// The network's delay, half of it in each direction.
    #[serde(default)]
    pub(crate) delay_ms: f64,
    /// The delay's scatter, like `jitter`; each half is drawn separately.
    #[serde(default)]
    pub(crate) delay_jitter: f64,
    /// A second serial stage, behind the proposer or the group commit.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) apply: Option<Stage>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) stall: Option<Pause>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) outage: Option<Pause>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) collapse: Option<Collapse>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) group_commit: Option<Sync>,
    /// If set, batches are worked on at the same time instead of one after the other, and each
    /// further one inside makes them take longer by this part.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) contention: Option<f64>,
    /// If set, this many batches are served at a time, and the others wait in one line.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) workers: Option<u32>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) hang: Option<Hang>,
    /// If set, a batch that finds this many inside is answered with RESOURCE_EXHAUSTED.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) reject_beyond: Option<u32>,
    /// Changes of speed, in order of time.
    #[serde(default)]
    pub(crate) steps: Vec<Step>,
}

#[derive(Clone, Debug, Deserialize, Serialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct Stage {
    pub(crate) base_ms: f64,
    pub(crate) entry_us: f64,
}

/// An interruption that repeats, and lasts for a fixed time.
#[derive(Clone, Debug, Deserialize, Serialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct Pause {
    pub(crate) every_s: f64,
    pub(crate) for_ms: f64,
}

/// The fraction `share` of batches is answered `for_ms` late, and holds up no other meanwhile.
#[derive(Clone, Debug, Deserialize, Serialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct Hang {
    pub(crate) share: f64,
    pub(crate) for_ms: f64,
}

/// Beyond `beyond` batches inside, each further one slows the service by the part
/// `per_batch`.
#[derive(Clone, Debug, Deserialize, Serialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct Collapse {
    pub(crate) beyond: u32,
    pub(crate) per_batch: f64,
}

/// One sync takes all batches that wait. Its length is uniform between the two, plus the
/// proposer's cost of each batch.
#[derive(Clone, Debug, Deserialize, Serialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct Sync {
    pub(crate) from_ms: f64,
    pub(crate) to_ms: f64,
}

/// From `at_s` on, every service takes `factor` times as long as before, …
#[derive(Clone, Debug, Deserialize, Serialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct Step {
    pub(crate) at_s: f64,
    pub(crate) factor: f64,
    /// … and the network's delay is `delay` times as long.
    #[serde(default = "same")]
    pub(crate) delay: f64,
}

const fn same() -> f64 {
    1.0
}

/// The bounds of a time, in the unit that its key names.
const COST: (f64, f64) = (0.0, 60_000.0);
/// The bounds of a logarithm's standard deviation.
const SCATTER: (f64, f64) = (0.0, 3.0);
/// How much quicker or slower than at first the plant may become.
const CHANGE: (f64, f64) = (0.01, 100.0);

impl PlantShape {
    /// Refuses what would hang a run of `seconds` with full batches of `batch` entries, or make
    /// its figures mean nothing.
    pub(crate) fn check(&self, batch: u32, seconds: f64) -> Result<(), String> {
        within("base_ms", self.base_ms, COST)?;
        within("entry_us", self.entry_us, COST)?;
        within("jitter", self.jitter, SCATTER)?;
        within("delay_ms", self.delay_ms, COST)?;
        within("delay_jitter", self.delay_jitter, SCATTER)?;
        within(
            "base_ms + entry_us·batch, in ms:",
            self.batch_ms(batch),
            (0.01, COST.1),
        )?;
        if let Some(apply) = &self.apply {
            within("apply: base_ms", apply.base_ms, COST)?;
            within("apply: entry_us", apply.entry_us, COST)?;
        }
        for (name, pause) in [("stall", &self.stall), ("outage", &self.outage)] {
            let Some(Pause { every_s, for_ms }) = *pause else {
                continue;
            };
            within(&format!("{name}: every_s"), every_s, (0.01, 600.0))?;
            // In a tenth of the time at least, the plant works.
            within(&format!("{name}: for_ms"), for_ms, (0.0, 900.0 * every_s))?;
        }
        if let Some(collapse) = &self.collapse {
            within("collapse: per_batch", collapse.per_batch, (0.0, 10.0))?;
        }
        if let Some(sync) = &self.group_commit {
            within("group_commit: from_ms", sync.from_ms, COST)?;
            within("group_commit: to_ms", sync.to_ms, (sync.from_ms, COST.1))?;
        }
        if let Some(contention) = self.contention {
            within("contention", contention, (0.001, 1.0))?;
            if self.apply.is_some() || self.group_commit.is_some() {
                return Err("contention: goes with neither apply nor group_commit; \
                            leave one out"
                    .into());
            }
        }
        if let Some(workers) = self.workers {
            within("workers", workers.into(), (1.0, 1024.0))?;
            if self.apply.is_some() || self.group_commit.is_some() || self.contention.is_some() {
                return Err("workers: goes with none of apply, group_commit and contention".into());
            }
        }
        if let Some(hang) = &self.hang {
            within("hang: share", hang.share, (0.0, 0.5))?;
            within("hang: for_ms", hang.for_ms, COST)?;
        }
        if let Some(beyond) = self.reject_beyond {
            within("reject_beyond", beyond.into(), (1.0, 65_536.0))?;
        }
        let (mut at_s, mut factor, mut delay) = (0.0, 1.0, 1.0);
        for step in &self.steps {
            within("steps: at_s", step.at_s, (at_s + 0.5, seconds - 0.5))?;
            (at_s, factor, delay) = (step.at_s, factor * step.factor, delay * step.delay);
            within("steps: factor, with those before it,", factor, CHANGE)?;
            within("steps: delay, with those before it,", delay, CHANGE)?;
        }
        Ok(())
    }

    /// The same plant with slightly different sizes and times.
    pub(crate) fn varied(&self, vary: f64, rng: &mut fastrand::Rng) -> Self {
        let mut scale = |value: &mut f64| *value *= (vary * rng.f64().mul_add(2.0, -1.0)).exp();
        let mut plant = self.clone();
        for value in [
            &mut plant.base_ms,
            &mut plant.entry_us,
            &mut plant.jitter,
            &mut plant.delay_ms,
            &mut plant.delay_jitter,
        ] {
            scale(value);
        }
        if let Some(apply) = &mut plant.apply {
            scale(&mut apply.base_ms);
            scale(&mut apply.entry_us);
        }
        if let Some(sync) = &mut plant.group_commit {
            scale(&mut sync.to_ms);
            sync.to_ms = sync.to_ms.max(sync.from_ms);
        }
        plant
    }

    /// How long the proposer takes for a full batch before any step, in milliseconds.
    pub(crate) fn batch_ms(&self, batch: u32) -> f64 {
        self.base_ms + self.entry_us * f64::from(batch) / 1e3
    }

    /// The lowest mean latency of a full batch that meets no queue, in seconds; and how many
    /// times slower than at first the plant ever gets.
    pub(crate) fn extremes(&self, batch: u32) -> (f64, f64) {
        let n = f64::from(batch);
        let apply = self.apply.as_ref();
        let apply = apply.map_or(0.0, |stage| stage.base_ms + stage.entry_us * n / 1e3);
        let sync = self.group_commit.as_ref().map_or(0.0, |sync| sync.from_ms);
        let work = self.batch_ms(batch) + apply + sync;
        let (mut factor, mut delay) = (1.0, 1.0);
        let (mut quickest, mut slowest) = (work + self.delay_ms, 1.0_f64);
        for step in &self.steps {
            (factor, delay) = (factor * step.factor, delay * step.delay);
            quickest = quickest.min(work * factor + self.delay_ms * delay);
            slowest = slowest.max(factor);
        }
        (quickest / 1e3, slowest)
    }

    /// The entries a second that the plant carries before any step, with full batches of
    /// `batch` entries and enough of them in flight.
    pub(crate) fn capacity(&self, batch: u32) -> f64 {
        let n = f64::from(batch);
        let cost = |base_ms: f64, entry_us: f64| base_ms / 1e3 + entry_us * n / 1e6;
        let apply = self.apply.as_ref();
        let apply = apply.map_or(0.0, |stage| cost(stage.base_ms, stage.entry_us));
        let parallel = self.contention.unwrap_or(1.0) / f64::from(self.workers.unwrap_or(1));
        let busy = (cost(self.base_ms, self.entry_us) * parallel).max(apply);
        let rests = [&self.stall, &self.outage].into_iter().flatten();
        let part: f64 = rests.map(|p| 1.0 - p.for_ms / 1e3 / p.every_s).product();
        n / busy * part
    }
}

/// What happens to a batch that arrives.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(crate) enum Served {
    /// It leaves the plant at this time.
    At(f64),
    /// It is refused, because of an outage or of too many inside.
    Refused(Outcome),
    /// It waits for a sync. This is the time of that sync if the batch is the one that starts it.
    Waits(Option<f64>),
}

/// A plant with its state.
#[derive(Debug)]
pub(crate) struct Plant {
    shape: PlantShape,
    /// Separate generators for the work and for the network. So the n-th batch costs the same
    /// under any limit, and two limits differ by what they do and not by luck.
    work: fastrand::Rng,
    way: fastrand::Rng,
    /// When each worker is free. A serial proposer is one worker.
    workers_free: Vec<f64>,
    apply_free: f64,
    inside: u32,
    /// The batches that the next sync takes.
    waiting: Vec<(usize, u32)>,
    syncing: bool,
}

impl Plant {
    pub(crate) fn new(shape: PlantShape, seed: u64) -> Self {
        Self {
            workers_free: vec![0.0; shape.workers.unwrap_or(1) as usize],
            shape,
            work: fastrand::Rng::with_seed(seed),
            way: fastrand::Rng::with_seed(seed ^ 0x0000_d15c_0a57),
            apply_free: 0.0,
            inside: 0,
            waiting: Vec::new(),
            syncing: false,
        }
    }

    /// Draws the network's delay in one direction.
    pub(crate) fn delay(&mut self, now: f64) -> f64 {
        let passed = self.shape.steps.iter().filter(|step| step.at_s <= now);
        let longer: f64 = passed.map(|step| step.delay).product();
        self.shape.delay_ms / 2e3 * longer * lognormal(&mut self.way, self.shape.delay_jitter)
    }

    /// Takes in a batch of n entries.
    pub(crate) fn arrive(&mut self, now: f64, batch: usize, n: u32) -> Served {
        if let Some(outage) = &self.shape.outage
            && pause_end(outage, now).is_some()
        {
            return Served::Refused(Outcome::Unavailable);
        }
        if (self.shape.reject_beyond).is_some_and(|beyond| self.inside >= beyond) {
            return Served::Refused(Outcome::Exhausted);
        }
        self.inside += 1;
        if self.shape.group_commit.is_some() {
            self.waiting.push((batch, n));
            let begins = (!self.syncing).then_some(now);
            self.syncing = true;
            return Served::Waits(begins);
        }
        if let Some(contention) = self.shape.contention {
            let others = f64::from(self.inside - 1);
            let service = self.service(now, n) * contention.mul_add(others, 1.0);
            return Served::At(self.through(now, service));
        }
        let workers = self.workers_free.iter().copied().enumerate();
        let (worker, free) = workers.min_by(|a, b| a.1.total_cmp(&b.1)).expect("one");
        let begins = free.max(now);
        let service = self.service(begins, n);
        self.workers_free[worker] = self.through(begins, service);
        Served::At(self.applied(self.workers_free[worker], n))
    }

    /// The time when a batch leaves that is ready to be applied at `ready`.
    fn applied(&mut self, ready: f64, n: u32) -> f64 {
        let Some(apply) = &self.shape.apply else {
            return ready;
        };
        let cost = apply.base_ms / 1e3 + apply.entry_us * f64::from(n) / 1e6;
        let begins = self.apply_free.max(ready);
        self.apply_free = begins + cost * self.speed(begins);
        self.apply_free
    }

    /// Begins the sync that was planned for now. Returns the batches in it, each with the time
    /// when it leaves the plant, and the time when the sync ends. If no batch waits there is no
    /// sync, and the next arrival starts one.
    pub(crate) fn sync(&mut self, now: f64) -> Option<(Vec<(usize, f64)>, f64)> {
        if self.waiting.is_empty() {
            self.syncing = false;
            return None;
        }
        let taken = std::mem::take(&mut self.waiting);
        let sync = self.shape.group_commit.as_ref()?;
        let (from, to) = (sync.from_ms / 1e3, sync.to_ms / 1e3);
        let mut seconds = self.work.f64().mul_add(to - from, from) * self.speed(now);
        for (_, n) in &taken {
            seconds += self.service(now, *n);
        }
        let end = self.through(now, seconds);
        let taken = taken.into_iter();
        let leave = taken.map(|(batch, n)| (batch, self.applied(end, n)));
        Some((leave.collect(), end))
    }

    /// Counts a batch out. Returns for how many seconds its answer hangs.
    pub(crate) fn left(&mut self) -> f64 {
        self.inside -= 1;
        match &self.shape.hang {
            Some(hang) if self.work.f64() < hang.share => hang.for_ms / 1e3,
            _ => 0.0,
        }
    }

    fn service(&mut self, now: f64, n: u32) -> f64 {
        let shape = &self.shape;
        let mut cost = shape.base_ms / 1e3 + shape.entry_us * f64::from(n) / 1e6;
        if let Some(collapse) = &shape.collapse {
            let beyond = self.inside.saturating_sub(collapse.beyond);
            cost *= f64::from(beyond).mul_add(collapse.per_batch, 1.0);
        }
        cost * self.speed(now) * lognormal(&mut self.work, self.shape.jitter)
    }

    fn speed(&self, now: f64) -> f64 {
        let passed = self.shape.steps.iter().filter(|step| step.at_s <= now);
        passed.map(|step| step.factor).product()
    }

    /// The time when work of `seconds` that begins at `from` ends, including the stalls that it
    /// meets.
    fn through(&self, from: f64, seconds: f64) -> f64 {
        let Some(stall) = &self.shape.stall else {
            return from + seconds;
        };
        let begins = pause_end(stall, from).unwrap_or(from);
        let next = (begins / stall.every_s)
            .floor()
            .mul_add(stall.every_s, stall.every_s);
        let (end, stands) = (begins + seconds, stall.for_ms / 1e3);
        // What is left at the next stall is done between it and those that follow.
        let stalls = ((end - next) / (stall.every_s - stands)).ceil().max(0.0);
        end + stalls * stands
    }
}

/// The end of the pause that `now` falls into, if any. The first pause begins after one whole
/// interval.
fn pause_end(pause: &Pause, now: f64) -> Option<f64> {
    let begins = (now / pause.every_s).floor() * pause.every_s;
    let end = begins + pause.for_ms / 1e3;
    (begins > 0.0 && now < end).then_some(end)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn batches_of_one_sync_are_applied_one_after_the_other() {
        let shape = PlantShape {
            base_ms: 1.0,
            group_commit: Some(Sync {
                from_ms: 2.0,
                to_ms: 2.0,
            }),
            apply: Some(Stage {
                base_ms: 5.0,
                entry_us: 0.0,
            }),
            ..PlantShape::default()
        };
        let mut plant = Plant::new(shape, 1);
        for batch in 0..3 {
            plant.arrive(0.0, batch, 10);
        }
        let (leave, end) = plant.sync(0.0).expect("batches wait");
        let ms = |seconds: f64| (seconds * 1e3).round();
        let leave: Vec<f64> = leave.iter().map(|(_, at)| ms(*at)).collect();
        assert_eq!((ms(end), leave), (5.0, vec![10.0, 15.0, 20.0]));
    }

    #[test]
    fn workers_serve_side_by_side_and_a_full_plant_rejects() {
        let shape = PlantShape {
            base_ms: 1_000.0,
            workers: Some(2),
            reject_beyond: Some(3),
            ..PlantShape::default()
        };
        let mut plant = Plant::new(shape, 1);
        let served = [0, 1, 2, 3].map(|batch| plant.arrive(0.0, batch, 10));
        let rejected = Served::Refused(Outcome::Exhausted);
        let at = Served::At;
        assert_eq!(served, [at(1.0), at(1.0), at(2.0), rejected]);
    }

    #[test]
    fn the_stated_share_of_answers_hangs() {
        let hang = Hang {
            share: 0.1,
            for_ms: 1_000.0,
        };
        let shape = PlantShape {
            hang: Some(hang),
            ..PlantShape::default()
        };
        let mut plant = Plant::new(shape, 1);
        let seconds = (0..1_000).map(|batch| {
            plant.arrive(0.0, batch, 1);
            plant.left()
        });
        assert!((70.0..130.0).contains(&seconds.sum::<f64>()));
    }

    #[test]
    fn work_waits_for_every_stall_that_it_meets() {
        let shape = PlantShape {
            stall: Some(Pause {
                every_s: 1.0,
                for_ms: 500.0,
            }),
            ..PlantShape::default()
        };
        // From 0 to 1, from 1.5 to 2 and from 2.5 to 3.
        let end = Plant::new(shape, 1).through(0.0, 2.0);
        assert!((end - 3.0).abs() < 1e-9, "{end}");
    }
}
