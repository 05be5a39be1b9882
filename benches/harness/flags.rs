//! The command-line flags that the short benchmarks share, and a function for the median of their
//! rounds.

use std::time::Duration;

use clap::Args;
use ferry::internal::{Output, bench::parse_duration};

/// How often and how long to measure, and how to print the result.
#[derive(Debug, Args)]
pub(crate) struct Flags {
    /// Rounds; every figure is the median of them
    #[arg(long, default_value_t = 3, value_parser = clap::value_parser!(u32).range(3..=99))]
    pub(crate) rounds: u32,
    /// Length of one measurement; `wire` takes a tenth of it (units: ms, s, m)
    #[arg(long, default_value = "2s", value_parser = measurement)]
    pub(crate) duration: Measurement,
    /// How to print the report
    #[arg(long, value_enum, default_value_t = Output::Table)]
    pub(crate) output: Output,
}

/// The duration of one measurement, from 500 ms to 60 s. A shorter one would be too noisy, and a
/// longer one too slow to wait for.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Measurement(pub(crate) Duration);

pub(crate) fn measurement(text: &str) -> Result<Measurement, String> {
    let duration = parse_duration(text)?;
    match (Duration::from_millis(500)..=Duration::from_secs(60)).contains(&duration) {
        true => Ok(Measurement(duration)),
        false => Err("must be 500ms to 60s: 3s".into()),
    }
}

/// Returns the median of `values`. If their number is even, that is the mean of the middle two.
///
/// # Panics
/// If `values` is empty.
pub(crate) fn median(mut values: Vec<f64>) -> f64 {
    assert!(!values.is_empty(), "a median is of something");
    values.sort_by(f64::total_cmp);
    let middle = values.len() / 2;
    match values.len() % 2 {
        0 => f64::midpoint(values[middle - 1], values[middle]),
        _ => values[middle],
    }
}
