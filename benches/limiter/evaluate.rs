//! Runs the oracle and every rule under every load that was asked for. Seeds run in parallel,
//! and results come in order.

use std::{
    num::NonZeroUsize,
    sync::{
        atomic::{AtomicUsize, Ordering},
        mpsc,
    },
    thread,
    time::{Duration, Instant},
};

use super::{
    anchors,
    figures::Figures,
    load::LoadShape,
    memory::{Fixed, Memory},
    oracle::{self, Best, Part},
    plant::PlantShape,
    probing,
    scenario::Scenario,
    sim::{self, Setup},
};

/// One load of one scenario.
#[derive(Debug)]
pub(crate) struct Job<'a> {
    pub(crate) scenario: &'a Scenario,
    pub(crate) load: &'a LoadShape,
}

/// The results of a job: for each rule, the figures of each seed.
#[derive(Debug)]
pub(crate) struct Outcomes {
    pub(crate) figures: Vec<Vec<Figures>>,
    pub(crate) spent: Spent,
}

/// How long a job took, summed over the seeds.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Spent {
    pub(crate) oracle: Duration,
    pub(crate) rules: Duration,
    /// Seeds for which every run with a fixed limit was remembered.
    pub(crate) remembered: usize,
}

/// The result of a job with one seed.
struct Unit {
    at: usize,
    figures: Vec<Figures>,
    spent: Spent,
}

/// Runs all `jobs` with all `seeds`, and passes the outcomes of each job to `each`, in the
/// order of the jobs. `threads` changes no result, because each seed runs by itself.
pub(crate) fn run(
    jobs: &[Job<'_>],
    seeds: &[u64],
    rules: &[&'static str],
    memory: &Memory,
    threads: usize,
    mut each: impl FnMut(usize, Outcomes),
) {
    let next = AtomicUsize::new(0);
    let units = jobs.len() * seeds.len();
    let (done, results) = mpsc::channel();
    thread::scope(|scope| {
        for _ in 0..threads.min(units) {
            let done = done.clone();
            scope.spawn(|| {
                let done = done;
                loop {
                    let at = next.fetch_add(1, Ordering::Relaxed);
                    if at >= units {
                        return;
                    }
                    let job = &jobs[at / seeds.len()];
                    let (figures, spent) = unit(job, seeds[at % seeds.len()], rules, memory);
                    // This fails only if the thread that collects the results has panicked.
                    let _ = done.send(Unit { at, figures, spent });
                }
            });
        }
        drop(done);
        let mut finished: Vec<Option<Unit>> = (0..units).map(|_| None).collect();
        let mut told = 0;
        for unit in results {
            let at = unit.at;
            finished[at] = Some(unit);
            while told < jobs.len() {
                let own = &mut finished[told * seeds.len()..][..seeds.len()];
                if own.iter().any(Option::is_none) {
                    break;
                }
                let own = own.iter_mut().filter_map(Option::take);
                each(told, outcomes(own, rules.len()));
                told += 1;
            }
        }
    });
}

fn outcomes(units: impl Iterator<Item = Unit>, rules: usize) -> Outcomes {
    let mut outcomes = Outcomes {
        figures: vec![Vec::new(); rules],
        spent: Spent::default(),
    };
    for unit in units {
        for (all, own) in outcomes.figures.iter_mut().zip(unit.figures) {
            all.push(own);
        }
        outcomes.spent.oracle += unit.spent.oracle;
        outcomes.spent.rules += unit.spent.rules;
        outcomes.spent.remembered += unit.spent.remembered;
    }
    outcomes
}

/// Runs the oracle and each rule with one seed.
fn unit(job: &Job<'_>, seed: u64, rules: &[&str], memory: &Memory) -> (Vec<Figures>, Spent) {
    let began = Instant::now();
    let plant = job.scenario.plant_of(seed);
    let setup = setup(job, &plant, seed);
    let segments = job.scenario.segments();
    let mut fixed = memory.open(key(&setup, &segments));
    let best = best(&setup, &segments, &mut fixed);
    let swept = Instant::now();
    let mut probed = Duration::ZERO;
    let figures = rules.iter().map(|rule| {
        let trace = sim::run(&setup, || anchors::limiter(rule));
        let parts = oracle::parts(&trace, &segments);
        let mut figures = Figures::new(&trace, &parts, &best, &segments);
        if probing::is_told(job.scenario, &setup) {
            let began = Instant::now();
            let run = |limit| run_fixed(&setup, &segments, limit);
            let cost = probing::cost(&trace, segments[0], &parts[0], &mut fixed, run);
            figures.probing_cost = Some(cost);
            probed += began.elapsed();
        }
        figures
    });
    let figures = figures.collect();
    let spent = Spent {
        oracle: swept - began + probed,
        rules: swept.elapsed().saturating_sub(probed),
        remembered: fixed.close().into(),
    };
    (figures, spent)
}

/// The simulator's setup for a job with one seed.
pub(crate) fn setup<'a>(job: &Job<'a>, plant: &'a PlantShape, seed: u64) -> Setup<'a> {
    Setup {
        plant,
        load: job.load,
        batch: job.scenario.batch,
        sidecars: job.scenario.sidecars,
        clocks_ms: job.scenario.clocks_ms,
        join_s: job.scenario.join_s,
        turnaround_ms: job.scenario.turnaround_ms,
        seconds: job.scenario.seconds,
        seed,
        deaf: false,
    }
}

/// A text that contains everything on which a run with a fixed limit depends.
pub(crate) fn key(setup: &Setup<'_>, segments: &[(f64, f64)]) -> String {
    format!("{setup:?} {segments:?}")
}

/// The best fixed limit of each segment.
pub(crate) fn best(setup: &Setup<'_>, segments: &[(f64, f64)], fixed: &mut Fixed<'_>) -> Vec<Best> {
    oracle::sweep(setup.load.is_closed(), too_low(setup), |limit| {
        let run = || run_fixed(setup, segments, limit);
        fixed.parts(limit, run).to_vec()
    })
}

/// A limit that is surely too low for an open load, so that the sweep can skip its most
/// expensive runs. By Little's law, L batches of n entries, each in flight for at least the
/// unloaded latency, carry at most `L·n/latency`. The limit is computed for half of the
/// offered load, because the plant may not be able to carry all of it.
#[allow(clippy::cast_possible_truncation, clippy::cast_sign_loss)]
fn too_low(setup: &Setup<'_>) -> u32 {
    let plant = setup.plant;
    // `capacity` is not what such a plant carries.
    if plant.collapse.is_some() || plant.group_commit.is_some() || plant.reject_beyond.is_some() {
        return 0;
    }
    let (quickest, slowest) = plant.extremes(setup.batch);
    let share = setup.load.mean_share().min(1.0);
    let offered = share * plant.capacity(setup.batch) / slowest;
    let each = f64::from(setup.batch) * setup.sidecars as f64 / quickest;
    (0.5 * offered / each) as u32
}

fn run_fixed(setup: &Setup<'_>, segments: &[(f64, f64)], limit: u32) -> Vec<Part> {
    oracle::parts(&sim::run(setup, || anchors::fixed(limit)), segments)
}

/// The number of runs at a time: `asked`, or one per core.
pub(crate) fn threads(asked: Option<usize>) -> usize {
    let cores = || thread::available_parallelism().map_or(1, NonZeroUsize::get);
    asked.unwrap_or_else(cores)
}

#[cfg(test)]
mod tests {
    use std::fs;

    use super::*;

    const SCENARIO: &str = "
expect: It is short.
plant: { base_ms: 1, entry_us: 5, jitter: 0.3, delay_ms: 3, delay_jitter: 0.3 }
loads:
  - { name: closed, kind: { closed: { clients: 2000 } }, grain: 20 }
  - { name: open, kind: { open: { share: 0.7 } }, grain: 5 }
seconds: 2
warmup: 0.5
vary: 0.2
";

    #[test]
    fn the_figures_are_the_same_however_many_runs_go_on_at_a_time() {
        let folder = tempfile::tempdir().expect("a folder");
        let file = folder.path().join("short.yaml");
        fs::write(&file, SCENARIO).expect("it is written");
        let scenario = Scenario::read(&file).expect("a sound scenario");
        let loads = scenario.loads.iter();
        let jobs: Vec<Job> = loads
            .map(|load| Job {
                scenario: &scenario,
                load,
            })
            .collect();
        let memory = |name| Memory::new(Some(&folder.path().join(name)), false);
        let all = |threads, memory: &Memory| {
            let mut told = Vec::new();
            let rules = ["little", "envoy"];
            run(
                &jobs,
                &[1, 2, 3],
                &rules,
                memory,
                threads,
                |at, outcomes| {
                    told.push(format!("{at} {:?}", outcomes.figures));
                },
            );
            told
        };
        let first = memory("first");
        let alone = all(1, &first);
        assert_eq!(alone.len(), 2);
        assert_eq!(alone, all(4, &memory("second")));
        assert_eq!(alone, all(3, &first), "remembered");
    }
}
