//! The results of a load, as JSON for scripts and as a table for people. Scripts depend on the
//! JSON's keys. They match those of RobustMQ's benchmark tool, so that results can be compared.

use std::collections::BTreeMap;

use comfy_table::{Table, presets::UTF8_FULL_CONDENSED};
use ferry_base::printable::printable;
use serde::Serialize;

use super::{acknowledged::Acknowledged, plan::LoadPlan, tally::Tally};

/// The result of one load.
#[derive(Clone, Debug, Serialize)]
pub struct Report {
    /// The plan that was run.
    pub config: LoadPlan,
    /// The number of sessions whose call ended: `success + failed + timeout`. A session that is
    /// resent after a timeout counts again.
    pub total: u64,
    /// The number of sessions that the server acknowledged.
    pub success: u64,
    /// The number of sessions that got an error, or were lost with their connection.
    pub failed: u64,
    /// The number of sessions whose call timed out.
    pub timeout: u64,
    /// The time from the start of the load until its last call ended, or until it was interrupted.
    pub seconds: f64,
    /// Acknowledged sessions per second, over the whole load.
    pub avg_ops_per_sec: f64,
    /// Acknowledged sessions in the best second, but at least `avg_ops_per_sec`.
    pub peak_ops_per_sec: f64,
    /// `success` as a percentage of `total`.
    pub success_rate: f64,
    /// The latency of the successful calls.
    pub latency_ms: LatencyMs,
    /// The number of failed sessions for each error text.
    pub errors: BTreeMap<String, u64>,
    /// Warnings about conditions that affect the figures.
    pub warnings: Vec<String>,
    /// Whether some callers stopped early, because they could not keep a connection to the server.
    /// `warnings` then has the details.
    #[serde(skip)]
    pub cut_short: bool,
    /// The numbers of the sessions that the server acknowledged.
    #[serde(skip)]
    pub acknowledged: Acknowledged,
}

/// Statistics of the calls' latency, in milliseconds. If no call succeeded, each is NaN (null in
/// JSON), since 0 ms would look like a good result.
#[derive(Clone, Copy, Debug, Serialize)]
pub struct LatencyMs {
    /// The fastest call.
    pub min: f64,
    /// The mean.
    pub avg: f64,
    /// The median.
    pub p50: f64,
    /// The 95th percentile.
    pub p95: f64,
    /// The 99th percentile.
    pub p99: f64,
    /// The 99.9th percentile.
    pub p999: f64,
    /// The slowest call.
    pub max: f64,
}

impl Report {
    /// Computes the report from the counters of a finished load.
    pub(super) fn new(config: LoadPlan, tally: Tally) -> Self {
        let total = tally.success + tally.failed + tally.timeout;
        Self {
            config,
            total,
            success: tally.success,
            failed: tally.failed,
            timeout: tally.timeout,
            seconds: tally.elapsed().as_secs_f64(),
            avg_ops_per_sec: tally.mean_per_second(),
            peak_ops_per_sec: tally.peak_per_second(),
            success_rate: if total == 0 {
                0.0
            } else {
                100.0 * tally.success as f64 / total as f64
            },
            latency_ms: LatencyMs::of(&tally.latency),
            errors: tally.errors,
            warnings: tally.warnings,
            cut_short: tally.cut_short,
            acknowledged: tally.acknowledged,
        }
    }

    /// Returns the figures of a load of sessions as a table, with one row per figure.
    pub fn table(&self) -> Table {
        self.table_of(["create-session", ""], "sessions")
    }

    /// Returns the figures as a table with this `header`. The rates are labelled as `unit` per
    /// second.
    pub fn table_of(&self, header: [&str; 2], unit: &str) -> Table {
        let (mean, peak) = (format!("mean {unit}/s"), format!("peak {unit}/s"));
        let mut table = Table::new();
        table.load_style(UTF8_FULL_CONDENSED).set_header(header);
        let latency = &self.latency_ms;
        for (name, value) in [
            ("total", self.total.to_string()),
            ("success", self.success.to_string()),
            ("failed", self.failed.to_string()),
            ("timeout", self.timeout.to_string()),
            ("seconds", format!("{:.2}", self.seconds)),
            (&mean, format!("{:.0}", self.avg_ops_per_sec)),
            (&peak, format!("{:.0}", self.peak_ops_per_sec)),
            ("success rate", format!("{:.3} %", self.success_rate)),
            ("latency min", milliseconds(latency.min)),
            ("latency avg", milliseconds(latency.avg)),
            ("latency p50", milliseconds(latency.p50)),
            ("latency p95", milliseconds(latency.p95)),
            ("latency p99", milliseconds(latency.p99)),
            ("latency p99.9", milliseconds(latency.p999)),
            ("latency max", milliseconds(latency.max)),
        ] {
            table.add_row([name.to_owned(), value]);
        }
        for (error, count) in &self.errors {
            table.add_row([format!("error: {}", printable(error)), count.to_string()]);
        }
        table
    }
}

impl LatencyMs {
    fn of(micros: &hdrhistogram::Histogram<u64>) -> Self {
        let ms = |told: f64| match micros.is_empty() {
            true => f64::NAN,
            false => told / 1_000.0,
        };
        let at = |quantile| ms(micros.value_at_quantile(quantile) as f64);
        Self {
            min: ms(micros.min() as f64),
            avg: ms(micros.mean()),
            p50: at(0.5),
            p95: at(0.95),
            p99: at(0.99),
            p999: at(0.999),
            max: ms(micros.max() as f64),
        }
    }
}

/// Formats a latency in milliseconds for display, such as `7.00 ms` or `400 ms`. Returns a dash for
/// NaN.
pub fn milliseconds(value: f64) -> String {
    match value {
        none if none.is_nan() => "-".into(),
        small if small < 10.0 => format!("{small:.2} ms"),
        large if large < 100.0 => format!("{large:.1} ms"),
        huge => format!("{huge:.0} ms"),
    }
}

#[cfg(test)]
mod tests {
    use std::time::{Duration, Instant};

    use super::*;
    use crate::plan::tests::plan;

    fn report(fill: impl FnOnce(&mut Tally, Instant)) -> Report {
        let start = Instant::now();
        let mut tally = Tally::new(start);
        fill(&mut tally, start);
        Report::new(plan(([127, 0, 0, 1], 1).into()), tally)
    }

    #[test]
    fn the_json_has_exactly_the_promised_keys() {
        let report = report(|tally, start| {
            tally.acknowledge(
                0..1,
                Duration::from_millis(2),
                start + Duration::from_secs(1),
            );
        });
        let json = serde_json::to_value(&report).unwrap();
        let keys = |value: &serde_json::Value| {
            let mut keys: Vec<_> = value.as_object().unwrap().keys().cloned().collect();
            keys.sort();
            keys.join(" ")
        };
        assert_eq!(
            keys(&json),
            "avg_ops_per_sec config errors failed latency_ms peak_ops_per_sec seconds success \
             success_rate timeout total warnings"
        );
        assert_eq!(keys(&json["latency_ms"]), "avg max min p50 p95 p99 p999");
    }

    #[test]
    fn the_figures_follow_from_what_was_counted() {
        let report = report(|tally, start| {
            for number in 0..98_u64 {
                let latency = Duration::from_millis(number + 1);
                tally.acknowledge(number..number + 1, latency, start);
            }
            tally.fail(1, "UNAVAILABLE: draining", start);
            tally.give_up(1, start + Duration::from_secs(4));
        });
        assert_eq!((report.total, report.success), (100, 98));
        assert_eq!(report.success_rate, 98.0);
        assert_eq!(report.avg_ops_per_sec, 98.0 / 4.0);
        let near = |value: f64, meant: f64| assert!((value / meant - 1.0).abs() < 0.01, "{value}");
        near(report.latency_ms.min, 1.0);
        near(report.latency_ms.p50, 49.0);
        near(report.latency_ms.p95, 94.0);
        near(report.latency_ms.p99, 98.0);
        near(report.latency_ms.p999, 98.0);
        near(report.latency_ms.max, 98.0);
        near(report.latency_ms.avg, 49.5);
        let table = report.table().to_string();
        for (name, value) in [(" p95 ", " 94.0 ms "), (" p99 ", " 98.0 ms ")] {
            let mut rows = table.lines().filter(|row| row.contains(name));
            assert!(rows.any(|row| row.contains(value)), "{name}: {table}");
        }
    }

    #[test]
    fn a_load_without_success_has_no_latency_rather_than_a_good_one() {
        let report = report(|tally, start| tally.give_up(5, start + Duration::from_secs(1)));
        let json = serde_json::to_value(&report).unwrap();
        assert!(json["latency_ms"]["p99"].is_null());
        assert_eq!(json["success_rate"], 0.0);
        assert!(report.table().to_string().contains(" - "));
    }
}
