//! Parses the simulator's command line, and supplies its defaults.

use std::{num::NonZeroUsize, ops::Range, path::PathBuf, thread};

use super::{anchors, scoreboard::Row};

pub(crate) const HELP: &str = "\
make bench NAME=limiter BENCH_ARGS='[FLAGS]'

Prints the scoreboard. For a single rule, it also lists the scenarios that are not good.

  --seeds N      the number of seeds; each draws one scenario for each row [100]
  --seed N       the first seed [1]
  --only RULE    grade this rule (may be repeated) [little]
  --row NAME     draw only this row (may be repeated) [all]
  --threads N    runs at a time [one per core]
  --write-docs   write the scoreboard into docs/dev/limiter.md and
                 benches/limiter/results.md [--seed 600001]
  --direct FILE  instead, compare the cases of a file such as
                 benches/limiter/direct/cases.yaml with direct calls [--seeds 5]
  --case NAME    with --direct: run only this case (may be repeated)";

/// The first seed of the published scoreboard. No constant of the limiter was tuned on these seeds.
const PUBLISHED_FIRST_SEED: u64 = 600_001;
/// The default of `--seeds` for the scoreboard. `DIRECT_SEEDS` is the default with `--direct`.
const SCOREBOARD_SEEDS: u64 = 100;
const DIRECT_SEEDS: u64 = 5;

/// The parsed flags.
#[derive(Debug, Default)]
pub(crate) struct Arguments {
    first_seed: Option<u64>,
    seeds: Option<u64>,
    only: Vec<&'static str>,
    rows: Vec<Row>,
    threads: Option<usize>,
    pub(crate) write_docs: bool,
    pub(crate) direct: Option<PathBuf>,
    pub(crate) cases: Vec<String>,
    pub(crate) help: bool,
}

impl Arguments {
    pub(crate) fn parse(mut given: impl Iterator<Item = String>) -> Result<Self, String> {
        let mut arguments = Self::default();
        while let Some(flag) = given.next() {
            let mut value = || given.next().ok_or(format!("{flag}: a value must follow"));
            match flag.as_str() {
                "--seed" => arguments.first_seed = Some(number(&flag, &value()?)?),
                "--seeds" => arguments.seeds = Some(number(&flag, &value()?)?),
                "--only" => arguments.only.push(rule(&value()?)?),
                "--row" => arguments.rows.push(row(&value()?)?),
                "--threads" => arguments.threads = Some(count(&flag, &value()?)?),
                "--write-docs" => arguments.write_docs = true,
                "--direct" => arguments.direct = Some(value()?.into()),
                "--case" => arguments.cases.push(value()?),
                "--help" => arguments.help = true,
                // `cargo bench` passes this flag to every benchmark.
                "--bench" => {}
                _ => return Err(format!("{flag}: no such flag\n\n{HELP}")),
            }
        }
        if arguments.direct.is_none() && !arguments.cases.is_empty() {
            return Err("--case: needs --direct FILE".into());
        }
        if arguments.direct.is_some() && (arguments.write_docs || !arguments.only.is_empty()) {
            return Err("--direct: goes with neither --only nor --write-docs".into());
        }
        if !arguments.rows.is_empty() && (arguments.write_docs || arguments.direct.is_some()) {
            return Err("--row: goes with neither --direct nor --write-docs".into());
        }
        Ok(arguments)
    }

    pub(crate) fn seeds(&self) -> Range<u64> {
        let first = match self.first_seed {
            Some(first) => first,
            None if self.write_docs => PUBLISHED_FIRST_SEED,
            None => 1,
        };
        let count = match self.seeds {
            Some(count) => count,
            None if self.direct.is_some() => DIRECT_SEEDS,
            None => SCOREBOARD_SEEDS,
        };
        first..first + count
    }

    pub(crate) fn rules(&self) -> Vec<&'static str> {
        if self.only.is_empty() {
            return vec!["little"];
        }
        self.only.clone()
    }

    pub(crate) fn rows(&self) -> &[Row] {
        if self.rows.is_empty() {
            return &Row::ALL;
        }
        &self.rows
    }

    pub(crate) fn threads(&self) -> usize {
        let cores = || thread::available_parallelism().map_or(1, NonZeroUsize::get);
        self.threads.unwrap_or_else(cores)
    }
}

fn rule(name: &str) -> Result<&'static str, String> {
    let found = anchors::NAMES.into_iter().find(|known| *known == name);
    found.ok_or_else(|| {
        let known = anchors::NAMES.join(", ");
        format!("--only {name}: no such rule; there are {known}")
    })
}

fn row(name: &str) -> Result<Row, String> {
    let found = Row::ALL.into_iter().find(|row| row.name() == name);
    found.ok_or_else(|| {
        let known = Row::ALL.map(Row::name).join(", ");
        format!("--row {name}: no such row; there are {known}")
    })
}

fn number(flag: &str, text: &str) -> Result<u64, String> {
    match text.parse() {
        Ok(number @ 1..=1_000_000) => Ok(number),
        _ => Err(format!("{flag} {text}: must be 1 to 1000000")),
    }
}

fn count(flag: &str, text: &str) -> Result<usize, String> {
    match text.parse() {
        Ok(number @ 1..=1_024) => Ok(number),
        _ => Err(format!("{flag} {text}: must be 1 to 1024")),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parse(flags: &str) -> Result<Arguments, String> {
        Arguments::parse(flags.split_whitespace().map(str::to_owned))
    }

    #[test]
    fn the_default_seeds_depend_on_the_task() {
        let seeds = |flags: &str| parse(flags).expect("known flags").seeds();
        assert_eq!(seeds("--bench"), 1..101);
        assert_eq!(seeds("--write-docs"), 600_001..600_101);
        assert_eq!(seeds("--direct cases.yaml"), 1..6);
        assert_eq!(seeds("--write-docs --seeds 2 --seed 7"), 7..9);
    }

    #[test]
    fn a_flag_that_is_wrong_is_told_what_would_be_right() {
        for (flags, remedy) in [
            ("--seed 0", "must be 1 to"),
            ("--threads many", "must be 1 to"),
            ("--only greedy", "there are little"),
            ("--row calm", "there are drawn"),
            ("--row fleet --write-docs", "neither --direct"),
            ("--case", "a value must follow"),
            ("--sedes", "--seeds N"),
            ("--case pool", "needs --direct"),
            ("--direct cases.yaml --only envoy", "neither --only"),
        ] {
            let fault = parse(flags).expect_err(flags);
            assert!(fault.contains(remedy), "{flags}: {fault}");
        }
    }
}
