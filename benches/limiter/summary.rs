//! The results as Markdown tables.

use std::fmt::Write as _;

use super::report::Line;

/// A case is good with at least this much of the oracle's throughput …
const GOOD_THROUGHPUT: f64 = 0.95;
/// … and at most this much of its p99.
const GOOD_P99: f64 = 1.5;

/// Each rule over all its cases. A case is one load of one plant.
pub(crate) fn table(lines: &[Line], rules: &[&'static str]) -> String {
    let mut table = String::from(
        "| rule | good cases | median throughput | median p99 | worst throughput |\n\
         |---|---|---|---|---|",
    );
    for rule in rules {
        let own: Vec<_> = lines.iter().filter(|it| it.algorithm == *rule).collect();
        let (throughputs, p99s): (Vec<_>, Vec<_>) = (own.iter())
            .map(|line| (line.figures.throughput_ratio, line.figures.p99_ratio))
            .unzip();
        let cases = throughputs.iter().zip(&p99s);
        let good = cases.filter(|(x, p99)| **x >= GOOD_THROUGHPUT && **p99 <= GOOD_P99);
        let _ = write!(
            table,
            "\n| {rule} | {} of {} | {:.3} | {:.2} | {:.2} |",
            good.count(),
            own.len(),
            median(&throughputs),
            median(&p99s),
            throughputs.iter().copied().fold(f64::INFINITY, f64::min),
        );
    }
    table
}

fn median(values: &[f64]) -> f64 {
    let mut values = values.to_vec();
    values.sort_by(f64::total_cmp);
    values.get(values.len() / 2).copied().unwrap_or(f64::NAN)
}
