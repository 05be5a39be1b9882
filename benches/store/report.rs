//! Formats the results of one load as a table, with a column for each side and one for this build's
//! ratio to the second side.

use comfy_table::{Table, presets::UTF8_FULL_CONDENSED};
use serde::Serialize;

use super::{
    Shape,
    figures::{Figures, PARTS},
};
use crate::harness::flags::median;

/// The rounds of all sides under one load, this build first.
#[derive(Debug, Serialize)]
pub(super) struct Compared {
    pub(super) shape: Shape,
    pub(super) sides: Vec<(&'static str, Vec<Figures>)>,
}

type Figure = fn(&Figures) -> Option<f64>;

/// The rows: a name, the decimals to show, and the figure.
pub(super) const ROWS: [(&str, usize, Figure); 13] = [
    ("sessions/s", 0, |of| Some(of.sessions_per_second)),
    ("p50, ms", 1, |of| Some(of.latency.p50)),
    ("p99, ms", 1, |of| Some(of.latency.p99)),
    ("longest call, ms", 0, |of| Some(of.latency.max)),
    ("CPU a session, µs", 2, |of| Some(of.cpu_us)),
    ("bytes written a byte stored", 1, |of| {
        Some(of.write_amplification)
    }),
    ("disk at the end, MB", 0, |of| Some(of.disk_mb)),
    ("disk a byte stored", 2, |of| Some(of.space_amplification)),
    ("MiB after the first tenth", 0, |of| {
        Some(of.parts.first()?.memory_mib)
    }),
    ("MiB at the end", 0, |of| Some(of.parts.last()?.memory_mib)),
    ("restart, ms", 0, |of| of.restart_ms),
    ("read of one key, µs", 0, |of| of.read_us),
    ("failed sessions", 0, |of| Some(of.failed as f64)),
];

/// Returns the median of `figure` over the rounds, or `None` if it was not measured.
pub(super) fn of(rounds: &[Figures], figure: impl Fn(&Figures) -> Option<f64>) -> Option<f64> {
    rounds.iter().map(figure).collect::<Option<_>>().map(median)
}

impl Compared {
    pub(super) fn table(&self) -> Table {
        let mut header = vec![self.shape.name().to_owned()];
        header.extend(self.sides.iter().map(|(name, _)| (*name).to_owned()));
        header.extend(self.sides.get(1).map(|(name, _)| format!("× {name}")));
        let mut table = Table::new();
        table.load_style(UTF8_FULL_CONDENSED).set_header(header);
        for (name, decimals, figure) in ROWS {
            table.add_row(self.row(name, decimals, figure));
        }
        for part in 0..PARTS as usize {
            let name = format!("sessions/s, tenth {}", part + 1);
            table.add_row(self.row(&name, 0, |of| Some(of.parts[part].sessions_per_second)));
        }
        table
    }

    fn row(
        &self,
        name: &str,
        decimals: usize,
        figure: impl Fn(&Figures) -> Option<f64>,
    ) -> Vec<String> {
        let shown = |value: Option<f64>, decimals: usize| {
            value.map_or_else(String::new, |value| format!("{value:.decimals$}"))
        };
        let mut row = vec![name.to_owned()];
        row.extend(
            self.sides
                .iter()
                .map(|(_, rounds)| shown(of(rounds, &figure), decimals)),
        );
        if let [(_, own), (_, other), ..] = &self.sides[..] {
            let ratios = own
                .iter()
                .zip(other)
                .map(|(own, other)| Some(figure(own)? / figure(other)?));
            let ratios = ratios.map(|ratio| ratio.filter(|ratio| ratio.is_finite()));
            row.push(shown(ratios.collect::<Option<_>>().map(median), 2));
        }
        row
    }
}
