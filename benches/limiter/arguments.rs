//! The simulator's flags, and the short run that `cargo test` makes, which passes no flags.

use std::path::PathBuf;

use super::anchors;

pub(crate) const HELP: &str = "\
cargo bench --package ferry-simulator -- [FLAGS]

  --scenario FILE     run only this file (may be repeated), and print one line of
                      JSON for each rule and load; default: all of tests/scenarios
  --load NAME         run only this load (may be repeated)
  --only RULE         run only this rule (may be repeated)
  --seeds N           run seeds 1 to N; every figure is the mean over them [5]
  --seed N            run only this seed
  --json, --table     print lines of JSON, or a table, whatever is run
  --threads N         runs that go on at the same time [one per core]
  --oracle-cache DIR  where the results of fixed limits are kept, or `off`
                      [limiter-oracle in cargo's target folder]
  --keep-oracle       also use results that another executable left there, as long
                      as the sources that a run with a fixed limit uses are the same
  --direct FILE       compare the cases of this file with direct calls, such as
                      benches/limiter/direct/cases.yaml; --load picks one
  --random N          run N plants and loads drawn at random, by --seed [1], and
                      sum up ferry's own rule (for another, add --only); to run one of
                      them again: --scenario random-SEED-INDEX --seed SEED
  --write DIR         with --random: also write what is drawn as scenario files
  --scoreboard N      grade ferry's own rule (for others, add --only) on N drawn fleets
                      for each row, from --seed [1] on; for one rule, list its misses
  --write-docs        write the scoreboard of 300 seeds from 600001 on into
                      docs/dev/limiter.md and benches/limiter/results.md";

/// The first seed of the scoreboard in the documents, and their number. No constant was tuned on these.
const PUBLISHED_FIRST_SEED: u64 = 600_001;
const PUBLISHED_SEEDS: u64 = 300;

/// How to print the results.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Output {
    Table,
    Lines,
}

/// The parsed flags.
#[derive(Debug, Default)]
pub(crate) struct Arguments {
    pub(crate) scenarios: Vec<PathBuf>,
    pub(crate) loads: Vec<String>,
    pub(crate) only: Vec<String>,
    pub(crate) seeds: Vec<u64>,
    pub(crate) threads: Option<usize>,
    /// `None` stands for the usual folder.
    pub(crate) oracle_cache: Option<PathBuf>,
    pub(crate) keep_oracle: bool,
    /// The cases to compare with direct calls.
    pub(crate) direct: Option<PathBuf>,
    /// How many scenarios to draw.
    pub(crate) random: Option<u64>,
    pub(crate) write: Option<PathBuf>,
    /// How many scenarios to draw for each row of the scoreboard.
    pub(crate) scoreboard: Option<u64>,
    pub(crate) write_docs: bool,
    pub(crate) help: bool,
    output: Option<Output>,
}

impl Arguments {
    pub(crate) fn parse(mut given: impl Iterator<Item = String>) -> Result<Self, String> {
        let mut arguments = Self::default();
        while let Some(flag) = given.next() {
            let mut value = || given.next().ok_or(format!("{flag}: a value must follow"));
            match flag.as_str() {
                "--scenario" => arguments.scenarios.push(value()?.into()),
                "--load" => arguments.loads.push(value()?),
                "--only" => arguments.only.push(value()?),
                "--seed" => arguments.seeds = vec![number(&flag, &value()?)?],
                "--seeds" => arguments.seeds = (1..=number(&flag, &value()?)?).collect(),
                "--json" => arguments.output = Some(Output::Lines),
                "--table" => arguments.output = Some(Output::Table),
                "--threads" => arguments.threads = Some(count(&flag, &value()?)?),
                "--oracle-cache" => arguments.oracle_cache = Some(value()?.into()),
                "--keep-oracle" => arguments.keep_oracle = true,
                "--random" => arguments.random = Some(number(&flag, &value()?)?),
                "--scoreboard" => arguments.scoreboard = Some(number(&flag, &value()?)?),
                "--write" => arguments.write = Some(value()?.into()),
                "--direct" => arguments.direct = Some(value()?.into()),
                "--write-docs" => arguments.write_docs = true,
                "--help" => arguments.help = true,
                "--bench" => {}
                // `make bench` passes the same flags to every benchmark. These two mean
                // nothing in virtual time.
                "--rounds" | "--duration" => drop(value()?),
                "--output" => {
                    let lines = value()? == "json";
                    arguments.output = Some(if lines { Output::Lines } else { Output::Table });
                }
                _ => return Err(format!("{flag}: no such flag\n\n{HELP}")),
            }
        }
        arguments.settle()?;
        for name in &arguments.only {
            if !anchors::NAMES.contains(&name.as_str()) {
                let known = anchors::NAMES.join(", ");
                return Err(format!("--only {name}: no such rule; there are {known}"));
            }
        }
        Ok(arguments)
    }

    /// Checks combinations of flags, and fills in defaults that depend on other flags.
    fn settle(&mut self) -> Result<(), String> {
        let drawn = self.random.is_some();
        if drawn && (self.seeds.len() > 1 || !self.scenarios.is_empty()) {
            return Err("--random: draws its own scenarios, by one --seed".into());
        }
        if self.write.is_some() && !drawn {
            return Err("--write: only what --random draws is written".into());
        }
        if self.write_docs {
            self.scoreboard.get_or_insert(PUBLISHED_SEEDS);
            if self.seeds.is_empty() {
                self.seeds.push(PUBLISHED_FIRST_SEED);
            }
        }
        let has_plants = drawn || !(self.scenarios.is_empty() && self.loads.is_empty());
        if self.scoreboard.is_some() && (has_plants || self.seeds.len() > 1) {
            return Err("the scoreboard draws its own scenarios, from one --seed on".into());
        }
        let drawn = drawn || self.scoreboard.is_some();
        if self.seeds.is_empty() {
            self.seeds = (1..=if drawn { 1 } else { 5 }).collect();
        }
        if drawn && self.only.is_empty() {
            self.only.push("little".into());
        }
        Ok(())
    }

    pub(crate) fn rules(&self) -> Vec<&'static str> {
        let asked = |name: &&str| self.only.is_empty() || self.only.iter().any(|o| o == name);
        anchors::NAMES.into_iter().filter(asked).collect()
    }

    /// Lines of JSON if files were named, so that a program can read the result; otherwise a
    /// table.
    pub(crate) fn output(&self) -> Output {
        self.output.unwrap_or(match self.scenarios.is_empty() {
            true => Output::Table,
            false => Output::Lines,
        })
    }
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
    fn a_scenario_of_ones_own_answers_in_lines_of_json_unless_a_table_is_asked_for() {
        let output = |flags: &str| parse(flags).expect("known flags").output();
        assert_eq!(output("--scenario my.yaml"), Output::Lines);
        assert_eq!(output("--scenario my.yaml --table"), Output::Table);
        assert_eq!(output("--seeds 2"), Output::Table);
        assert_eq!(output("--seeds 2 --json"), Output::Lines);
    }

    #[test]
    fn a_flag_that_is_wrong_is_told_what_would_be_right() {
        for (flags, remedy) in [
            ("--seed 0", "must be 1 to"),
            ("--threads many", "must be 1 to"),
            ("--only greedy", "there are little"),
            ("--load", "a value must follow"),
            ("--scenarios", "--scenario FILE"),
            ("--random 3 --seeds 2", "by one --seed"),
            ("--write folder", "--random draws"),
            ("--scoreboard 9 --seeds 2", "from one --seed"),
        ] {
            let fault = parse(flags).expect_err(flags);
            assert!(fault.contains(remedy), "{flags}: {fault}");
        }
    }
}
