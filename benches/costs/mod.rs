//! Measures the proxy's CPU time for a call with each of the features that users are likely to
//! meet. Each *row* of the table compares one feature with a reference: HAProxy under the same
//! load, or ferry without the feature.
//!
//! The proxy has one core, and the load and the upstream share the other. The two sides of a row
//! alternate, each with a fresh proxy and a fresh upstream. A run ends at the first failed call.

use anyhow::{Result, ensure};
use comfy_table::{Table, presets::UTF8_FULL_CONDENSED};
use ferry::internal::Output;
use serde::Serialize;

use crate::harness::{
    flags::{Flags, median},
    machine,
    turns::by_turns,
};

mod load;
mod measure;
mod rows;
mod setup;

use measure::{Bench, Figures};

#[derive(Debug, clap::Args)]
pub(crate) struct Arguments {
    #[command(flatten)]
    flags: Flags,
    /// Run only the rows whose names contain one of these texts
    #[arg(long, value_delimiter = ',')]
    only: Vec<String>,
}

/// The rounds of one row.
#[derive(Debug, Serialize)]
struct Compared {
    name: &'static str,
    rounds: Vec<Figures>,
    reference: &'static str,
    reference_rounds: Vec<Figures>,
}

pub(crate) fn run(Arguments { flags, only }: &Arguments) -> Result<()> {
    let mut rows = rows::all();
    rows.retain(|row| only.is_empty() || only.iter().any(|text| row.name.contains(text)));
    ensure!(!rows.is_empty(), "--only: no row's name has such a text");
    let bench = Bench::new(flags.duration.0)?;
    let mut compared = Vec::new();
    for row in &rows {
        let sides = [(row.name, &row.own), (row.reference, &row.other)];
        let mut figures = by_turns(
            flags.rounds,
            &sides,
            |(name, _)| name.to_owned(),
            |(_, setup), _| bench.measure(setup),
        )?;
        compared.push(Compared {
            name: row.name,
            rounds: figures.remove(0),
            reference: row.reference,
            reference_rounds: figures.remove(0),
        });
    }
    let machine = machine::description(&std::env::temp_dir())?;
    match flags.output {
        Output::Json => {
            let report = serde_json::json!({"machine": machine, "rows": compared});
            println!("{}", serde_json::to_string_pretty(&report)?);
        }
        Output::Table => {
            println!("{}", table(&compared));
            println!(
                "256 B at 4 × 100 unless noted; medians of {} rounds",
                flags.rounds
            );
            for (name, value) in machine {
                println!("{name}: {value}");
            }
        }
    }
    Ok(())
}

fn table(rows: &[Compared]) -> Table {
    let mut table = Table::new();
    table.load_style(UTF8_FULL_CONDENSED).set_header([
        "calls",
        "CPU µs a call",
        "beside",
        "CPU µs a call",
        "ratio",
        "lowest–highest",
        "calls a batch",
        "peak MiB",
    ]);
    let of = |rounds: &[Figures], figure: fn(&Figures) -> f64| {
        median(rounds.iter().map(figure).collect())
    };
    for row in rows {
        let pairs = row.rounds.iter().zip(&row.reference_rounds);
        let mut ratios = Vec::from_iter(pairs.map(|(own, other)| own.cpu_us / other.cpu_us));
        ratios.sort_by(f64::total_cmp);
        table.add_row([
            row.name.to_owned(),
            format!("{:.1}", of(&row.rounds, |round| round.cpu_us)),
            row.reference.to_owned(),
            format!("{:.1}", of(&row.reference_rounds, |round| round.cpu_us)),
            format!("{:.2}", median(ratios.clone())),
            format!("{:.2}–{:.2}", ratios[0], ratios[ratios.len() - 1]),
            format!("{:.1}", of(&row.rounds, |round| round.calls_per_batch)),
            format!("{:.0}", of(&row.rounds, |round| round.peak_mib)),
        ]);
    }
    table
}
