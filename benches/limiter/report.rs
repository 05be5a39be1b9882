//! Prints results, as lines of JSON or as rows of a table.

use serde::Serialize;

use super::figures::Figures;

/// The result of one rule under one load.
#[derive(Clone, Debug, Serialize)]
pub(crate) struct Line {
    pub(crate) scenario: String,
    pub(crate) load: String,
    pub(crate) algorithm: &'static str,
    #[serde(flatten)]
    pub(crate) figures: Figures,
    pub(crate) seeds: Vec<u64>,
    pub(crate) replay: String,
}

/// One line of JSON.
pub(crate) fn json(line: &Line) -> String {
    serde_json::to_string(line).expect("plain figures")
}

pub(crate) fn heading() -> String {
    format!(
        "{:<14} {:<10} {:<10} {:>7} {:>8} {:>7} {:>7} {:>7} {:>7} {:>7} {:>7} {:>6} {:>7}",
        "plant",
        "load",
        "rule",
        "X/best",
        "rtt/best",
        "p99/bst",
        "p99 ms",
        "limit",
        "oracle",
        "s<95%",
        "start",
        "jain",
        "probing"
    )
}

pub(crate) fn row(line: &Line) -> String {
    let f = &line.figures;
    let probing = f.probing_cost;
    let probing = probing.map_or(String::new(), |cost| format!("{:.2}%", cost * 100.0));
    format!(
        "{:<14} {:<10} {:<10} {:>7.3} {:>8.2} {:>7.2} {:>7.1} {:>7.1} {:>7.1} {:>7.2} {:>7.0} {:>6.3} {probing:>7}",
        line.scenario,
        line.load,
        line.algorithm,
        f.throughput_ratio,
        f.latency_ratio,
        f.p99_ratio,
        f.p99_ms,
        f.mean_limit,
        f.oracle_limit,
        f.seconds_below_95,
        f.start_rtts,
        f.jain
    )
}

#[cfg(test)]
mod tests {
    use std::fs;

    use super::{super::scenario::Scenario, *};

    /// What README.md promises to programs that read the lines.
    const PROMISED: [&str; 6] = [
        "throughput_ratio",
        "latency_ratio",
        "p99_ratio",
        "mean_limit",
        "oracle_limit",
        "seconds_below_95",
    ];

    #[test]
    fn every_scenario_that_ships_is_sound_and_its_line_has_the_promised_figures() {
        let root = crate::root();
        let files = fs::read_dir(root.join("tests/scenarios"));
        for file in files.expect("they are shipped") {
            let file = file.expect("it can be read").path();
            let scenario = Scenario::read(&file).expect("a sound scenario");
            let load = &scenario.loads[0];
            let told = json(&Line {
                scenario: scenario.name.clone(),
                load: load.name.clone(),
                algorithm: "little",
                figures: Figures::default(),
                seeds: vec![1],
                replay: String::new(),
            });
            let told: serde_json::Value = serde_json::from_str(&told).expect("JSON");
            for name in PROMISED {
                assert!(told[name].is_number(), "{name}: {told}");
            }
        }
    }
}
