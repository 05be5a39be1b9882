//! ferry compared with the proxies that one would use otherwise (nginx, HAProxy and Envoy),
//! each as a sidecar with one core.
//!
//! The proxy has one core. The upstream and the load share the other; the load is `h2load`,
//! which shares no code with any of them. One upstream costs next to nothing, so that the proxy
//! is the limit. Another is a plain tonic server, because the upstream's work is what batching
//! saves. The third is `ferry node`, which syncs each write; there nothing is pinned, and each
//! proxy has one thread. The sides of a comparison take turns in an order that rotates from
//! round to round, each with a fresh proxy and a fresh upstream.
//!
//! `h2load` takes a gRPC error for an answer, so three things are checked. A call by a real
//! client must have succeeded before. The replies must have exactly as many bytes as the
//! upstream's (an error has none). And the upstream must have counted each call once, with
//! all its bytes.

use anyhow::Result;
use clap::ValueEnum;
use ferry::cli::Output;

use crate::harness::{flags::Flags, machine, turns::by_turns};

mod cell;
mod lean;
mod measure;
mod proxy;
mod report;
mod upstream;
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
