//! Implements `--direct`, which compares calls through ferry with the same calls made directly. The
//! cases cover upstreams with costly entries, and several kinds of call at once.

mod case;
mod run;

use std::{collections::BTreeMap, fs, ops::Range, path::Path};

use self::case::{Case, Expect};
use crate::scoreboard::Seen;

/// Returns the worst figures that are still accepted as no worse than `direct`. Bounds in `expect`
/// take precedence.
fn bounds(direct: &Seen, expect: Expect) -> Seen {
    Seen {
        goodput: expect.goodput_x.unwrap_or(0.85) * direct.goodput,
        failed: expect.failed.unwrap_or(direct.failed + 0.01),
        p50_ms: expect.p50_ms.unwrap_or(1.2 * direct.p50_ms + 6.0),
        p99_ms: expect.p99_ms.unwrap_or(1.5 * direct.p99_ms + 30.0),
    }
}

pub(crate) fn read(file: &Path) -> Result<BTreeMap<String, Case>, String> {
    let text = fs::read_to_string(file).map_err(|error| error.to_string());
    let cases =
        text.and_then(|text| serde_yaml::from_str(&text).map_err(|error| error.to_string()));
    cases.map_err(|error| format!("{}: {error}", file.display()))
}

/// Runs `case` directly and through ferry. For each load, returns whether ferry stayed within the
/// bounds, and a line with the figures.
pub(crate) fn compare(case: &Case, seed: u64) -> Vec<(bool, String)> {
    let (from, to) = (case.warmup_s.unwrap_or(5.0), case.seconds.unwrap_or(15.0));
    let ferries = case.ferries.map_or(1, usize::from);
    let [direct, own] = [0, ferries].map(|ferries| run::run(case, ferries, to, seed));
    let loads = case.loads.iter().enumerate().map(|(at, (name, load))| {
        let [direct, own] = [&direct, &own].map(|made| Seen::of(&made[at], from, to));
        let line = format!("{name:7} seed {seed}: direct {direct}; ferry {own}");
        (own.is_within(&bounds(&direct, load.expect)), line)
    });
    loads.collect()
}

/// Runs and prints the cases called `names`, or all cases if `names` is empty. Returns whether
/// ferry stayed within every bound.
#[allow(clippy::print_stdout)] // the benchmark's result
pub(crate) fn print(file: &Path, names: &[String], seeds: Range<u64>) -> Result<bool, String> {
    let (mut cases, mut held) = (read(file)?, true);
    cases.retain(|name, _| names.is_empty() || names.contains(name));
    if cases.is_empty() {
        return Err(format!("{}: no case of this name", file.display()));
    }
    for (name, case) in cases {
        for (holds, line) in seeds.clone().flat_map(|seed| compare(&case, seed)) {
            println!("{} {name:20} {line}", if holds { "ok   " } else { "WORSE" });
            held &= holds;
        }
    }
    Ok(held)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    #[ignore = "slow"]
    fn callers_fare_no_worse_than_with_direct_calls() {
        let file = crate::root().join("benches/limiter/direct/cases.yaml");
        let mut misses = Vec::new();
        for (name, case) in read(&file).unwrap() {
            let missed = compare(&case, 1).into_iter().filter(|(holds, _)| !holds);
            misses.extend(missed.map(|(_, figures)| format!("{name}: {figures}")));
        }
        assert!(misses.is_empty(), "{misses:#?}");
    }
}
