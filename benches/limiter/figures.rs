//! The figures of a run, compared with the oracle's.

use serde::Serialize;

use super::{
    oracle::{Best, Part},
    trace::{BIN, Trace},
};

/// The figures that a scenario's `hold` may name.
pub(crate) const FIGURES: [&str; 10] = [
    "throughput_ratio",
    "latency_ratio",
    "p99_ratio",
    "mean_limit",
    "oracle_limit",
    "seconds_below_95",
    "start_rtts",
    "jain",
    "ghosts",
    "probing_cost",
];

/// A bin counts as lost if it has less than this part of the oracle's throughput.
const LOST: f64 = 0.95;
/// The throughput at the start is taken over this many batches in a row.
const START_BATCHES: usize = 40;

/// The figures of one rule under one load with one seed, or their means over several seeds.
#[derive(Clone, Copy, Debug, Default, Serialize)]
pub(crate) struct Figures {
    /// Entries answered in time, divided by the oracle's.
    pub(crate) throughput_ratio: f64,
    /// The median time from sending a batch to its answer, divided by the oracle's.
    pub(crate) latency_ratio: f64,
    /// The 99th percentile of the callers' latencies, divided by the oracle's.
    pub(crate) p99_ratio: f64,
    pub(crate) mean_limit: f64,
    pub(crate) oracle_limit: f64,
    /// The seconds below 95 % of the oracle's throughput, in the worst segment after a step.
    /// Without steps, in the whole run.
    pub(crate) seconds_below_95: f64,
    /// The time until 40 batches in a row come at 95 % of the oracle's pace, divided by the
    /// oracle's median latency.
    pub(crate) start_rtts: f64,
    /// The 99th percentile of the callers' latencies, in milliseconds.
    pub(crate) p99_ms: f64,
    /// Jain's index of fairness among the sidecars; 1 means that all have the same
    /// throughput.
    pub(crate) jain: f64,
    /// Entries sent although their caller had left.
    pub(crate) ghosts: f64,
    /// The part of the throughput that is lost because the limit moves, compared with a limit
    /// that stays at its mean. `None` where it cannot be computed (`probing.rs`).
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) probing_cost: Option<f64>,
}

impl Figures {
    /// The figures of a run that was cut into `parts`, compared with the oracle's.
    pub(crate) fn new(
        trace: &Trace,
        parts: &[Part],
        oracle: &[Best],
        segments: &[(f64, f64)],
    ) -> Self {
        let total: f64 = segments.iter().map(|(from, to)| to - from).sum();
        let mut figures = Self {
            start_rtts: start_rtts(trace, &oracle[0].1),
            jain: jain(&trace.by_sidecar),
            ghosts: trace.ghosts as f64,
            ..Self::default()
        };
        let (mut done, mut best) = (0.0, 0.0);
        for (index, ((part, (limit, fixed)), (from, to))) in
            parts.iter().zip(oracle).zip(segments).enumerate()
        {
            let share = (to - from) / total;
            done += share * part.throughput;
            best += share * fixed.throughput;
            figures.latency_ratio += share * ratio(part.latency, fixed.latency);
            figures.p99_ratio += share * ratio(part.p99, fixed.p99);
            figures.p99_ms += share * part.p99 * 1e3;
            figures.mean_limit += share * part.mean_limit;
            figures.oracle_limit += share * f64::from(*limit);
            if index > 0 || segments.len() == 1 {
                let below = seconds_below(part, fixed);
                figures.seconds_below_95 = figures.seconds_below_95.max(below);
            }
        }
        figures.throughput_ratio = ratio(done, best);
        figures
    }

    pub(crate) fn mean(all: &[Self]) -> Self {
        let mean = |figure: fn(&Self) -> f64| {
            all.iter().map(figure).sum::<f64>() / all.len().max(1) as f64
        };
        Self {
            throughput_ratio: mean(|f| f.throughput_ratio),
            latency_ratio: mean(|f| f.latency_ratio),
            p99_ratio: mean(|f| f.p99_ratio),
            mean_limit: mean(|f| f.mean_limit),
            oracle_limit: mean(|f| f.oracle_limit),
            seconds_below_95: mean(|f| f.seconds_below_95),
            start_rtts: mean(|f| f.start_rtts),
            p99_ms: mean(|f| f.p99_ms),
            jain: mean(|f| f.jain),
            ghosts: mean(|f| f.ghosts),
            probing_cost: mean_known(all, |f| f.probing_cost),
        }
    }

    pub(crate) fn named(&self, name: &str) -> f64 {
        match name {
            "throughput_ratio" => self.throughput_ratio,
            "latency_ratio" => self.latency_ratio,
            "p99_ratio" => self.p99_ratio,
            "mean_limit" => self.mean_limit,
            "oracle_limit" => self.oracle_limit,
            "seconds_below_95" => self.seconds_below_95,
            "start_rtts" => self.start_rtts,
            "jain" => self.jain,
            "probing_cost" => self.probing_cost.unwrap_or_default(),
            _ => self.ghosts,
        }
    }
}

fn mean_known(all: &[Figures], figure: fn(&Figures) -> Option<f64>) -> Option<f64> {
    let known: Vec<f64> = all.iter().filter_map(figure).collect();
    (!known.is_empty()).then(|| known.iter().sum::<f64>() / known.len() as f64)
}

fn ratio(value: f64, best: f64) -> f64 {
    if best > 0.0 { value / best } else { 0.0 }
}

/// A bin is lost if it is below the oracle's throughput in that bin and also below the
/// oracle's mean. So neither side's luck counts against the rule.
fn seconds_below(part: &Part, oracle: &Part) -> f64 {
    let lost = part.bins.iter().zip(&oracle.bins);
    let lost = lost.filter(|(bin, best)| **bin < LOST * best.min(oracle.throughput));
    lost.count() as f64 * BIN
}

fn start_rtts(trace: &Trace, oracle: &Part) -> f64 {
    let answered = &trace.answered;
    let reached = answered.windows(START_BATCHES + 1).find(|row| {
        let (first, last) = (row[0].at, row[START_BATCHES].at);
        let entries: f64 = row[1..].iter().map(|a| f64::from(a.entries)).sum();
        entries >= LOST * oracle.throughput * (last - first)
    });
    let end = answered.last().map_or(0.0, |last| last.at);
    ratio(reached.map_or(end, |row| row[0].at), oracle.latency)
}

fn jain(shares: &[f64]) -> f64 {
    let sum: f64 = shares.iter().sum();
    let squares: f64 = shares.iter().map(|x| x * x).sum();
    ratio(sum * sum, squares * shares.len() as f64)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_p99_in_milliseconds_is_the_mean_of_the_rules_own() {
        let part = |p99| Part {
            p99,
            ..Part::default()
        };
        // In the second half the network path is longer, and the rule does worse.
        let own = [part(0.010), part(0.140)];
        let oracle = [(1, part(0.010)), (1, part(0.070))];
        let halves = [(0.0, 1.0), (1.0, 2.0)];
        let figures = Figures::new(&Trace::default(), &own, &oracle, &halves);
        assert!((figures.p99_ms - 75.0).abs() < 1e-9, "{figures:?}");
    }
}
