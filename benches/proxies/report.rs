//! Formats the results of the proxy benchmark: each side's medians over the rounds, and its ratios
//! to the fastest other proxy and to direct calls.

use std::{collections::BTreeMap, fmt::Write as _};

use comfy_table::{Table, presets::UTF8_FULL_CONDENSED};
use serde::Serialize;

use super::{cell::Cell, measure::Figures, proxy::Side};
use crate::harness::flags::median;

const PEERS: [Side; 3] = [Side::Haproxy, Side::Nginx, Side::Envoy];
/// The utilisation above which a core is considered the bottleneck.
const BUSY: f64 = 0.95;

/// The result of a run.
#[derive(Debug, Serialize)]
pub(crate) struct Report {
    pub(crate) machine: BTreeMap<&'static str, String>,
    pub(crate) rounds: u32,
    /// The length of one measurement.
    pub(crate) seconds: f64,
    pub(crate) cells: Vec<Compared>,
}

/// The figures of all sides of a comparison.
#[derive(Debug, Serialize)]
pub(crate) struct Compared {
    pub(crate) cell: Cell,
    pub(crate) sides: Vec<Rounds>,
}

/// One side's rounds.
#[derive(Debug, Serialize)]
pub(crate) struct Rounds {
    pub(crate) side: Side,
    pub(crate) rounds: Vec<Figures>,
}

type Figure = fn(&Figures) -> f64;

const RATE: Figure = |figures| figures.calls_per_second;
const CPU: Figure = |figures| figures.proxy_cpu_us;
const CPU_OF_BOTH: Figure = |figures| figures.proxy_cpu_us + figures.upstream_cpu_us;
const PEAK: Figure = |figures| figures.peak_mib;
const P50: Figure = |figures| figures.p50_us.unwrap_or_default();

fn of(rounds: &[Figures], figure: Figure) -> f64 {
    median(rounds.iter().map(figure).collect())
}

/// Returns the median of the per-round ratios. The sides of a round are measured back to back, so
/// they see similar conditions.
fn ratio(rounds: &[Figures], others: &[Figures], figure: Figure) -> f64 {
    let pairs = rounds.iter().zip(others);
    median(
        pairs
            .map(|(own, other)| figure(own) / figure(other))
            .collect(),
    )
}

impl Compared {
    fn of(&self, side: Side) -> Option<&[Figures]> {
        let found = self.sides.iter().find(|rounds| rounds.side == side);
        found.map(|rounds| &rounds.rounds[..])
    }

    /// The rounds of the fastest proxy that is not ferry.
    fn best_peer(&self) -> Option<&[Figures]> {
        let peers = PEERS.into_iter().filter_map(|side| self.of(side));
        peers.max_by(|one, other| of(one, RATE).total_cmp(&of(other, RATE)))
    }
}

impl Report {
    pub(crate) fn table(&self) -> String {
        let mut told = format!("{}\n", self.rows());
        let machine = self.machine.iter();
        let machine: Vec<_> = machine.map(|(name, is)| format!("{name}: {is}")).collect();
        let _ = write!(
            told,
            "medians of {} rounds of {} s, the sides alternating; *: the load's core was busy and \
             the proxy's was not\n{}",
            self.rounds,
            self.seconds,
            machine.join("\n")
        );
        told
    }

    fn rows(&self) -> Table {
        let mut table = Table::new();
        table.load_style(UTF8_FULL_CONDENSED).set_header([
            "calls",
            "through",
            "calls/s",
            "slowest–fastest",
            "× best peer",
            "× direct",
            "CPU µs a call",
            "with upstream",
            "p50 µs",
            "added",
            "peak MiB",
            "calls a batch",
        ]);
        for compared in &self.cells {
            let direct = compared.of(Side::None).map(|rounds| of(rounds, P50));
            for (place, Rounds { side, rounds }) in compared.sides.iter().enumerate() {
                let rates = || rounds.iter().map(RATE);
                let limited = rounds
                    .iter()
                    .any(|round| round.load_busy > BUSY && round.proxy_busy < BUSY);
                let alone = |figure: f64| match compared.cell.alone() {
                    true => format!("{figure:.0}"),
                    false => String::new(),
                };
                let times = |others: Option<&[Figures]>| {
                    others.map_or_else(String::new, |others| {
                        format!("{:.2}", ratio(rounds, others, RATE))
                    })
                };
                table.add_row([
                    if place == 0 {
                        compared.cell.to_string()
                    } else {
                        String::new()
                    },
                    side.name().to_owned(),
                    format!("{:.0}{}", of(rounds, RATE), if limited { "*" } else { "" }),
                    format!(
                        "{:.0}–{:.0}",
                        rates().fold(f64::INFINITY, f64::min),
                        rates().fold(0.0, f64::max)
                    ),
                    times(compared.best_peer()),
                    times(compared.of(Side::None)),
                    format!("{:.1}", of(rounds, CPU)),
                    format!("{:.1}", of(rounds, CPU_OF_BOTH)),
                    alone(of(rounds, P50)),
                    alone(of(rounds, P50) - direct.unwrap_or_default()),
                    format!("{:.0}", of(rounds, PEAK)),
                    format!("{:.1}", of(rounds, |figures| figures.calls_per_batch)),
                ]);
            }
        }
        table
    }
}
