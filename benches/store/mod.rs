//! The store benchmark. It writes sessions, by default ten million, into an empty store, both in
//! batches of 100 and as single calls.
//!
//! Up to three *sides* run in turn: this build, a released build, and RocksDB used directly. Each
//! build runs as `ferry proxy` with the built-in policy, and shares all cores with the load. After
//! the load, the build is restarted, and random sessions are read back and checked.

use std::{fs, path::PathBuf};

use anyhow::Result;
use clap::ValueEnum;
use ferry::internal::{
    Output,
    bench::{Form, Sessions},
};
use serde::Serialize;

use crate::harness::{calls::Calls, machine, served::THIS_BUILD, turns::by_turns};

mod by_hand;
mod figures;
mod plot;
mod report;
mod through_ferry;

use report::Compared;

/// The prefix of the client ids, which is as long as that of `ferry bench create-session`.
const PREFIX: &str = "bench-0123456789ab-";
const VALUE_BYTES: usize = 250;

#[derive(Debug, clap::Args)]
pub(crate) struct Arguments {
    /// Rounds; every figure is the median of them
    #[arg(long, default_value_t = 3, value_parser = clap::value_parser!(u32).range(1..=99))]
    rounds: u32,
    /// Sessions to write; the rate is taken for each tenth of them
    #[arg(long, default_value_t = 10_000_000, value_parser = clap::value_parser!(u64).range(100_000..))]
    count: u64,
    /// Run only these loads
    #[arg(
        long,
        value_enum,
        value_delimiter = ',',
        default_value = "batched,single"
    )]
    only: Vec<Shape>,
    /// The binary to measure
    #[arg(long, value_name = "FILE", env = "FERRY_BUILD", default_value = THIS_BUILD)]
    build: PathBuf,
    /// The binary of a release, to compare with
    #[arg(long, value_name = "FILE", env = "FERRY_RELEASED")]
    released: Option<PathBuf>,
    /// Where to write the plot
    #[arg(
        long,
        value_name = "FILE",
        default_value = "store.svg",
        env = "FERRY_PLOT"
    )]
    plot: PathBuf,
    /// How to print the report
    #[arg(long, value_enum, default_value_t = Output::Table)]
    output: Output,
}

/// How the sessions are sent. Either way, 2,000 are in flight.
#[derive(Clone, Copy, Debug, Serialize, ValueEnum)]
#[serde(rename_all = "lowercase")]
enum Shape {
    /// 20 callers, with 100 sessions a call
    Batched,
    /// 2,000 callers, with one session a call
    Single,
}

impl Shape {
    const fn name(self) -> &'static str {
        match self {
            Self::Batched => "batches of 100",
            Self::Single => "single calls",
        }
    }

    const fn calls(self) -> Calls {
        let (form, batch_size, callers) = match self {
            Self::Batched => (Form::Batch, 100, 20),
            Self::Single => (Form::Legacy, 1, 2_000),
        };
        Calls {
            form,
            batch_size,
            connections: 8,
            callers,
            value_bytes: VALUE_BYTES,
        }
    }
}

fn sessions() -> Sessions {
    Sessions::new(PREFIX, VALUE_BYTES)
}

pub(crate) fn run(arguments: &Arguments) -> Result<()> {
    let this_build = fs::canonicalize(&arguments.build)?;
    let released = arguments.released.as_ref().map(fs::canonicalize);
    let released = released.transpose()?;
    let mut all = Vec::new();
    for &shape in &arguments.only {
        let mut sides = vec![("this build", Some(&this_build))];
        sides.extend(released.iter().map(|program| ("release", Some(program))));
        // RocksDB has no calls, so it writes batches only.
        if matches!(shape, Shape::Batched) {
            sides.push(("RocksDB by hand", None));
        }
        let name = |(name, _)| format!("{}, {name}", shape.name());
        let rounds = by_turns(arguments.rounds, &sides, name, |(_, program), _| {
            let home = tempfile::Builder::new().prefix("ferry-bench-").tempdir()?;
            // Flush the previous side's files, so that their writeback does not slow this side
            // down.
            rustix::fs::sync();
            match program {
                Some(program) => {
                    through_ferry::measure(program, shape, arguments.count, home.path())
                }
                None => by_hand::measure(arguments.count, home.path()),
            }
        })?;
        let sides = sides.iter().map(|(name, _)| *name).zip(rounds).collect();
        all.push(Compared { shape, sides });
    }
    match arguments.output {
        Output::Json => println!("{}", serde_json::to_string_pretty(&all)?),
        Output::Table => {
            for compared in &all {
                println!("{}", compared.table());
            }
            for (name, value) in machine::description(&std::env::temp_dir())? {
                println!("{name}: {value}");
            }
        }
    }
    plot::draw(&all, arguments.count, &arguments.plot)?;
    eprintln!("plot: {}", arguments.plot.display());
    Ok(())
}
