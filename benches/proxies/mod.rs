//! Compares ferry with nginx, HAProxy and Envoy, each running as a sidecar. Each contender is
//! called a *side*.
//!
//! The proxy has one core, and the upstream and the load share the other. The load comes from
//! `h2load`, which shares no code with any of the proxies.
//!
//! There are three upstreams. The lean one uses almost no CPU, so that the proxy is the bottleneck.
//! A plain tonic server shows how much of the upstream's work batching saves. The third is
//! `ferry node`, which syncs each write; with it, nothing is pinned, and each proxy has one thread.
//! The sides run in an order that rotates from round to round, each with a fresh proxy and a fresh
//! upstream.
//!
//! `h2load` counts a gRPC error as a success, so the benchmark makes three checks. First, a call by
//! a real client must succeed. Second, the replies must have exactly the expected size, since an
//! error has no body. Third, the upstream's counters must show that each call arrived once, as far
//! as that upstream can tell.

use anyhow::Result;
use clap::ValueEnum;
use ferry::internal::Output;

use crate::harness::{flags::Flags, machine, turns::by_turns};

mod cell;
mod lean;
mod measure;
pub(crate) mod proxy;
mod report;
pub(crate) mod upstream;
mod usual;

use cell::{Cell, Part};
use measure::Bench;
use report::{Compared, Report, Rounds};
pub(crate) use upstream::Serve;

#[derive(Debug, clap::Args)]
pub(crate) struct Arguments {
    #[command(flatten)]
    flags: Flags,
    /// Run only these parts
    #[arg(long, value_enum, value_delimiter = ',')]
    only: Vec<Part>,
}

pub(crate) fn run(Arguments { flags, only }: &Arguments) -> Result<()> {
    let parts = match only.is_empty() {
        true => Part::value_variants(),
        false => only,
    };
    let report = compare(flags, parts)?;
    match flags.output {
        Output::Json => println!("{}", serde_json::to_string_pretty(&report)?),
        Output::Table => println!("{}", report.table()),
    }
    Ok(())
}

fn compare(flags: &Flags, parts: &[Part]) -> Result<Report> {
    let cores = machine::allowed_cores()?;
    let folder = tempfile::Builder::new().prefix("ferry-bench-").tempdir()?;
    let bench = Bench {
        duration: flags.duration.0,
        proxy_core: cores[0],
        load_core: cores[1],
        folder: folder.path().to_owned(),
    };
    let mut cells = Vec::new();
    for cell in parts.iter().copied().flat_map(Cell::of) {
        let sides = cell.sides();
        let figures = by_turns(
            flags.rounds,
            &sides,
            |side| format!("{cell}, {}", side.name()),
            |side, _| bench.measure(cell, side),
        )?;
        let sides = sides.into_iter().zip(figures);
        let sides = sides
            .map(|(side, rounds)| Rounds { side, rounds })
            .collect();
        cells.push(Compared { cell, sides });
    }
    Ok(Report {
        machine: machine::description(folder.path())?,
        rounds: flags.rounds,
        seconds: flags.duration.0.as_secs_f64(),
        cells,
    })
}
