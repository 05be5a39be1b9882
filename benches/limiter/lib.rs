//! Compares ferry's limit with other known limiters and with the best fixed limit, in a
//! simulator that runs in virtual time. `--help` lists the flags.

// A benchmark's output is its result. The simulator counts time from an arbitrary instant.
// The counts of a run are far below 2^52, so f64 is exact.
#![allow(
    clippy::print_stdout,
    clippy::print_stderr,
    clippy::disallowed_methods,
    clippy::cast_precision_loss,
    clippy::float_cmp
)]

use std::{env, fs, path::PathBuf, process::ExitCode};

mod anchors;
mod arguments;
mod direct;
mod document;
mod evaluate;
mod figures;
mod jitter;
mod load;
mod memory;
mod oracle;
mod plant;
mod probing;
mod report;
mod scenario;
mod scoreboard;
mod sim;
mod summary;
mod trace;
mod unseen;

use arguments::{Arguments, Output};
use evaluate::{Job, Spent};
use figures::Figures;
use load::LoadShape;
use memory::Memory;
use report::Line;
use scenario::Scenario;
use scoreboard::Board;

/// Does what the command line asks for. Its paths are relative to the checkout.
pub fn run() -> ExitCode {
    env::set_current_dir(root()).expect("cargo runs this in a checkout");
    let asked = Arguments::parse(env::args().skip(1));
    match asked.and_then(|arguments| evaluate(&arguments)) {
        Ok(true) => ExitCode::SUCCESS,
        Ok(false) => ExitCode::FAILURE,
        Err(fault) => {
            eprintln!("{fault}");
            ExitCode::FAILURE
        }
    }
}

/// Runs what was asked for. Returns whether the default rule stayed within every range that
/// the scenarios set.
fn evaluate(arguments: &Arguments) -> Result<bool, String> {
    if arguments.help {
        println!("{}", arguments::HELP);
        return Ok(true);
    }
    if let Some(file) = &arguments.direct {
        return direct::print(file, &arguments.loads, &arguments.seeds);
    }
    if let Some(count) = arguments.scoreboard {
        return scoreboard(arguments, count).map(|()| true);
    }
    let scenarios = scenarios(arguments)?;
    let all = arguments.loads.is_empty();
    let asked = |load: &&LoadShape| all || arguments.loads.contains(&load.name);
    let loads = scenarios.iter().flat_map(|scenario| {
        let loads = scenario.loads.iter().filter(asked);
        loads.map(move |load| Job { scenario, load })
    });
    let jobs: Vec<Job> = loads.collect();
    if jobs.is_empty() {
        let name = arguments.loads.join(", ");
        return Err(format!(
            "--load {name}: no scenario has a load of this name"
        ));
    }
    let (output, rules) = (arguments.output(), arguments.rules());
    let memory = Memory::new(arguments.oracle_cache.as_deref(), arguments.keep_oracle);
    let threads = evaluate::threads(arguments.threads);
    let (mut lines, mut held) = (Vec::new(), true);
    if output == Output::Table {
        println!("{}", report::heading());
    }
    let seeds = &arguments.seeds;
    evaluate::run(&jobs, seeds, &rules, &memory, threads, |at, outcomes| {
        let job = &jobs[at];
        for (rule, figures) in rules.iter().zip(&outcomes.figures) {
            let line = line(job, rule, figures, seeds);
            match output {
                Output::Lines => println!("{}", report::json(&line)),
                Output::Table => println!("{}", report::row(&line)),
            }
            if *rule == "little" {
                held &= holds(job, &line);
            }
            lines.push(line);
        }
        tell(job, outcomes.spent, seeds.len());
    });
    if output == Output::Table {
        println!("\n{}", summary::table(&lines, &rules));
    }
    Ok(held)
}

/// Draws `count` scenarios for each row, and prints or writes their grades.
fn scoreboard(arguments: &Arguments, count: u64) -> Result<(), String> {
    let first = arguments.seeds[0];
    let board = Board::draw(first..first + count, evaluate::threads(arguments.threads));
    if arguments.write_docs {
        return document::write(&root(), &board);
    }
    let rules = arguments.rules();
    if let [rule] = rules[..] {
        println!("{}", board.misses(rule));
    }
    println!("{}", board.rules(&rules));
    Ok(())
}

/// Reads the scenarios that were asked for, or draws them.
fn scenarios(arguments: &Arguments) -> Result<Vec<Scenario>, String> {
    if let Some(count) = arguments.random {
        let seed = arguments.seeds[0];
        let drawn: Vec<Scenario> = (1..=count).map(|at| unseen::draw(seed, at)).collect();
        if let Some(folder) = &arguments.write {
            (drawn.iter()).try_for_each(|scenario| unseen::write(scenario, folder))?;
        }
        return Ok(drawn);
    }
    let files = match arguments.scenarios.is_empty() {
        true => all_scenarios()?,
        false => arguments.scenarios.clone(),
    };
    files.iter().map(|file| Scenario::read(file)).collect()
}

/// Reports on stderr how long the run took.
fn tell(job: &Job<'_>, spent: Spent, seeds: usize) {
    eprintln!(
        "{} {}: {:.1} s for the oracle ({} of {seeds} seeds remembered), {:.1} s for the rules",
        job.scenario.name,
        job.load.name,
        spent.oracle.as_secs_f64(),
        spent.remembered,
        spent.rules.as_secs_f64(),
    );
}

/// The checkout that cargo runs in, which may not be the one that this binary was built in.
fn root() -> PathBuf {
    let built_in = || env!("CARGO_MANIFEST_DIR").into();
    let package = env::var_os("CARGO_MANIFEST_DIR").map_or_else(built_in, PathBuf::from);
    package.ancestors().nth(2).unwrap_or(&package).to_owned()
}

fn folder() -> PathBuf {
    root().join("tests/scenarios")
}

fn all_scenarios() -> Result<Vec<PathBuf>, String> {
    let folder = folder();
    let entries = fs::read_dir(&folder).map_err(|e| format!("{}: {e}", folder.display()))?;
    let mut files: Vec<PathBuf> = entries
        .filter_map(|entry| entry.ok().map(|entry| entry.path()))
        .filter(|path| {
            path.extension()
                .is_some_and(|extension| extension == "yaml")
        })
        .collect();
    files.sort();
    Ok(files)
}

/// The figures of a rule under one load, as means over the seeds.
fn line(job: &Job<'_>, rule: &'static str, figures: &[Figures], seeds: &[u64]) -> Line {
    let last = seeds.last().copied().unwrap_or(1);
    let replay = match seeds.len() {
        1 => format!("--seed {last}"),
        _ => format!("--seeds {last}"),
    };
    let file = &job.scenario.file;
    Line {
        scenario: job.scenario.name.clone(),
        load: job.load.name.clone(),
        algorithm: rule,
        figures: Figures::mean(figures),
        seeds: seeds.to_vec(),
        replay: format!(
            "cargo bench --package ferry-simulator -- --scenario {} --load {} {replay}",
            file.strip_prefix(root()).unwrap_or(file).display(),
            job.load.name
        ),
    }
}

/// Whether the default rule stayed within the scenario's ranges, which apply to closed loads,
/// and made no ghosts under any load. Prints each violation.
fn holds(job: &Job<'_>, line: &Line) -> bool {
    let ranges = job.scenario.hold.iter();
    let ranges = ranges.filter(|_| job.load.is_closed());
    let ranges = ranges.map(|(name, range)| (name.as_str(), *range));
    let mut held = true;
    for (name, (least, most)) in ranges.chain([("ghosts", (0.0, 0.0))]) {
        let value = line.figures.named(name);
        if !(least..=most).contains(&value) {
            held = false;
            eprintln!(
                "{} {}: {name} {value:.3} is not in {least}..{most}: {}\n  {}",
                line.scenario, line.load, job.scenario.expect, line.replay
            );
        }
    }
    held
}
