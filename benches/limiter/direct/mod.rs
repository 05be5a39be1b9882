//! Compares calls through ferry with the same calls made directly, for upstreams with costly entries
//! and for several kinds of call at once.

mod case;
mod run;

use std::{collections::BTreeMap, fmt, fs, path::Path};

use self::{
    case::{Case, Expect},
    run::Made,
};

/// What the callers of one load saw. Latencies are in milliseconds.
struct Seen {
    goodput: f64,
    failed: f64,
    p50: f64,
    p99: f64,
}

impl Seen {
    fn of(made: &[Made], from: f64, to: f64) -> Self {
        let made = made.iter().filter(|(at, _)| (from..to).contains(at));
        let mut took: Vec<f64> = made.clone().filter_map(|(_, took)| *took).collect();
        took.sort_by(f64::total_cmp);
        let at = |percent: usize| {
            took.get(took.len() * percent / 100)
                .map_or(f64::INFINITY, |it| it * 1e3)
        };
        Self {
            goodput: took.len() as f64 / (to - from),
            failed: 1.0 - took.len() as f64 / made.count().max(1) as f64,
            p50: at(50),
            p99: at(99),
        }
    }

    fn is_as_good(&self, direct: &Self, expect: Expect) -> bool {
        self.goodput >= expect.goodput_x.unwrap_or(0.85) * direct.goodput
            && self.failed <= expect.failed.unwrap_or(direct.failed + 0.01)
            && self.p50 <= expect.p50_ms.unwrap_or(1.2 * direct.p50 + 6.0)
            && self.p99 <= expect.p99_ms.unwrap_or(1.5 * direct.p99 + 30.0)
    }
}

impl fmt::Display for Seen {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self {
            goodput, p50, p99, ..
        } = self;
        write!(
            f,
            "{goodput:5.0}/s, {:3.0} % failed, p50 {p50:4.0}, p99 {p99:4.0} ms",
            self.failed * 100.0
        )
    }
}

pub(crate) fn read(file: &Path) -> Result<BTreeMap<String, Case>, String> {
    let text = fs::read_to_string(file).map_err(|error| error.to_string());
    let cases =
        text.and_then(|text| serde_yaml::from_str(&text).map_err(|error| error.to_string()));
    cases.map_err(|error| format!("{}: {error}", file.display()))
}

/// For each load, whether ferry kept the bounds, and a line with the figures.
pub(crate) fn compare(case: &Case, seed: u64) -> Vec<(bool, String)> {
    let (from, to) = (case.warmup_s.unwrap_or(5.0), case.seconds.unwrap_or(15.0));
    let ferries = case.ferries.map_or(1, usize::from);
    let [direct, own] = [0, ferries].map(|ferries| run::run(case, ferries, to, seed));
    let loads = case.loads.iter().enumerate().map(|(at, (name, load))| {
        let [direct, own] = [&direct, &own].map(|made| Seen::of(&made[at], from, to));
        let line = format!("{name:7} seed {seed}: direct {direct}; ferry {own}");
        (own.is_as_good(&direct, load.expect), line)
    });
    loads.collect()
}

/// Prints the cases with these `names`, or all. Returns whether ferry kept every bound.
#[allow(clippy::print_stdout)] // the benchmark's result
pub(crate) fn print(file: &Path, names: &[String], seeds: &[u64]) -> Result<bool, String> {
    let (mut cases, mut held) = (read(file)?, true);
    cases.retain(|name, _| names.is_empty() || names.contains(name));
    if cases.is_empty() {
        return Err(format!("{}: no case of this name", file.display()));
    }
    for (name, case) in cases {
        for (holds, line) in seeds.iter().flat_map(|seed| compare(&case, *seed)) {
            println!("{} {name:20} {line}", if holds { "ok   " } else { "WORSE" });
            held &= holds;
        }
    }
    Ok(held)
}
