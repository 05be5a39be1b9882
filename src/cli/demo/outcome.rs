//! The results of `ferry demo`, and their formatting as JSON or as a table with a row for each leg.
//! This module does no IO.

use comfy_table::{CellAlignment, Table, presets::UTF8_FULL_CONDENSED};
use ferry_load::{Report, milliseconds};
use indicatif::HumanCount;
use serde::{Serialize, Serializer, ser::SerializeMap};

use super::{
    legs::{CALLERS, HAND_BATCH, IMPATIENCE, Leg},
    verify::Verified,
};

/// The table's rows. Each has the key of a leg, and the key of the direct leg that is its baseline.
const ROWS: [(&str, Option<&str>); 9] = [
    ("before", None),
    ("ferry", Some("before")),
    ("by_hand", Some("before")),
    ("fleet", Some("before")),
    ("fleet_gateway", Some("before")),
    ("direct_pipelined", None),
    ("pipelined", Some("direct_pipelined")),
    ("before_impatient", None),
    ("ferry_impatient", Some("before_impatient")),
];

/// The result of one leg.
#[derive(Clone, Debug, Serialize)]
pub(super) struct LegOutcome {
    /// The leg that ran.
    #[serde(skip)]
    pub(super) leg: Leg,
    /// The load generator's report.
    #[serde(flatten)]
    pub(super) report: Report,
    /// The number of Raft proposals that the group received.
    pub(super) proposals: u64,
    /// The number of entries that were sent although their caller had already left.
    pub(super) ghosts: u64,
    /// ferry's concurrency limit at the end of the leg, in batches; `null` without ferry. With a
    /// fleet, this is the gateway's limit if there is a gateway, and otherwise the sum of the
    /// sidecars' limits.
    pub(super) limit: Option<f64>,
    /// The result of checking that every acknowledged session was stored.
    #[serde(skip)]
    pub(super) verified: Verified,
}

/// Ratios between pairs of legs. A ratio is NaN (`null` in JSON) if either leg has no result.
#[derive(Clone, Copy, Debug, Serialize)]
pub(super) struct Ratios {
    /// Throughput through ferry, over that of direct calls.
    pub(super) ferry_over_before: f64,
    /// Throughput through ferry, over that of clients that batch by hand.
    pub(super) ferry_over_by_hand: f64,
    /// The p99 latency of direct calls, over that through ferry.
    pub before_p99_over_ferry_p99: f64,
    /// Throughput through ferry to the pipelined group, over that to the serial group.
    pub(super) pipelined_over_ferry: f64,
    /// Throughput to the pipelined group through ferry, over that of direct calls to it.
    pub(super) pipelined_over_direct_pipelined: f64,
    /// Throughput through a fleet of sidecars, over that of direct calls.
    pub(super) fleet_over_before: f64,
    /// Throughput through a fleet and a gateway, over that of direct calls.
    pub(super) fleet_gateway_over_before: f64,
}

/// The result of the whole demonstration.
#[derive(Clone, Debug, Serialize)]
pub(super) struct Outcome {
    /// The legs' results, in the order in which they ran. In JSON, this is an object indexed by
    /// each leg's key.
    #[serde(serialize_with = "by_key")]
    pub(super) legs: Vec<LegOutcome>,
    /// The comparisons between legs.
    pub(super) ratios: Ratios,
    /// The checks of acknowledged sessions, summed over all legs.
    pub(super) verified: Verified,
}

impl Outcome {
    /// Computes the ratios and totals of the finished `legs`.
    pub(super) fn of(legs: Vec<LegOutcome>) -> Self {
        let rate = |key| find(&legs, key).map_or(f64::NAN, |leg| leg.report.avg_ops_per_sec);
        let p99 = |key| find(&legs, key).map_or(f64::NAN, |leg| leg.report.latency_ms.p99);
        let ratios = Ratios {
            ferry_over_before: rate("ferry") / rate("before"),
            ferry_over_by_hand: rate("ferry") / rate("by_hand"),
            before_p99_over_ferry_p99: p99("before") / p99("ferry"),
            pipelined_over_ferry: rate("pipelined") / rate("ferry"),
            pipelined_over_direct_pipelined: rate("pipelined") / rate("direct_pipelined"),
            fleet_over_before: rate("fleet") / rate("before"),
            fleet_gateway_over_before: rate("fleet_gateway") / rate("before"),
        };
        let verified = legs
            .iter()
            .map(|leg| leg.verified)
            .fold(Verified::default(), Verified::and);
        Self {
            legs,
            ratios,
            verified,
        }
    }

    /// Returns a table with a row for each leg. It fits 80 columns.
    pub(super) fn table(&self) -> Table {
        let mut table = Table::new();
        table.load_style(UTF8_FULL_CONDENSED);
        table.set_header(["run", "sessions/s", "gain", "p99", "timeouts"]);
        for (key, direct) in ROWS {
            let Some(LegOutcome { leg, report, .. }) = find(&self.legs, key) else {
                continue;
            };
            let direct = direct.and_then(|key| find(&self.legs, key));
            let gain = direct.map(|direct| report.avg_ops_per_sec / direct.report.avg_ops_per_sec);
            table.add_row([
                leg.label.to_owned(),
                grouped(report.avg_ops_per_sec),
                gain.map(times).unwrap_or_default(),
                milliseconds(report.latency_ms.p99),
                grouped(report.timeout as f64),
            ]);
        }
        for column in table.column_iter_mut().skip(1) {
            column.set_cell_alignment(CellAlignment::Right);
        }
        table
    }
}

/// Returns the text that explains the table's labels.
pub(super) fn legend() -> String {
    format!(
        "{} callers write one session per call; a batch by hand has {HAND_BATCH}.\n\
         The serial store syncs one proposal at a time; the pipelined one overlaps them.\n\
         The sidecars share the callers; the gateway merges their batches again.\n\
         Impatient clients call the serial store, give up after {} ms and retry.\n\
         The gain is in sessions/s, over the direct run above.",
        grouped(f64::from(CALLERS)),
        IMPATIENCE.as_millis(),
    )
}

fn find<'a>(legs: &'a [LegOutcome], key: &str) -> Option<&'a LegOutcome> {
    legs.iter().find(|leg| leg.leg.key == key)
}

fn by_key<S: Serializer>(legs: &[LegOutcome], to: S) -> Result<S::Ok, S::Error> {
    let mut map = to.serialize_map(Some(legs.len()))?;
    for leg in legs {
        map.serialize_entry(leg.leg.key, leg)?;
    }
    map.end()
}

fn times(ratio: f64) -> String {
    if ratio.is_finite() {
        format!("{ratio:.1}x")
    } else {
        "-".into()
    }
}

/// Rounds `number`, and formats it with commas as thousands separators.
pub(super) fn grouped(number: f64) -> String {
    HumanCount(number.round() as u64).to_string()
}

#[cfg(test)]
mod tests {
    use std::{collections::BTreeMap, time::Duration};

    use ferry_load::LatencyMs;

    use super::{super::legs::LEGS, *};

    fn leg(key: &str, rate: f64, p99: f64, limit: Option<f64>) -> LegOutcome {
        let leg = *LEGS.iter().find(|leg| leg.key == key).unwrap();
        let success = (rate * 8.0) as u64;
        LegOutcome {
            leg,
            report: Report {
                config: leg.load(([127, 0, 0, 1], 1).into(), None, Duration::from_secs(8)),
                total: success,
                success,
                failed: 0,
                timeout: 0,
                seconds: 8.0,
                avg_ops_per_sec: rate,
                peak_ops_per_sec: rate,
                success_rate: 100.0,
                latency_ms: LatencyMs {
                    min: 1.0,
                    avg: 1.0,
                    p50: 1.0,
                    p95: 1.0,
                    p99,
                    p999: p99,
                    max: p99,
                },
                errors: BTreeMap::new(),
                warnings: Vec::new(),
                cut_short: false,
                acknowledged: Default::default(),
            },
            proposals: success / 4,
            ghosts: 0,
            limit,
            verified: Verified {
                acknowledged: success,
                sampled: 100,
                missing: 1,
            },
        }
    }

    fn outcome() -> Outcome {
        Outcome::of(vec![
            leg("before", 5_000.0, 480.0, None),
            leg("ferry", 60_000.0, 40.0, Some(3.25)),
            leg("by_hand", 75_000.0, 50.0, None),
        ])
    }

    #[test]
    fn the_ratios_follow_from_the_legs() {
        let ratios = outcome().ratios;
        assert_eq!(ratios.ferry_over_before, 12.0);
        assert_eq!(ratios.ferry_over_by_hand, 0.8);
        assert_eq!(ratios.before_p99_over_ferry_p99, 12.0);
        assert!(ratios.pipelined_over_ferry.is_nan(), "that leg did not run");
    }

    #[test]
    fn the_json_has_the_promised_shape() {
        let json = serde_json::to_value(outcome()).unwrap();
        assert_eq!(json["legs"]["ferry"]["avg_ops_per_sec"], 60_000.0);
        assert_eq!(json["legs"]["ferry"]["limit"], 3.25);
        assert!(json["legs"]["before"]["limit"].is_null());
        assert_eq!(json["legs"]["before"]["proposals"], 10_000);
        assert_eq!(json["legs"]["before"]["ghosts"], 0);
        assert_eq!(json["legs"]["by_hand"]["config"]["batch_size"], 100);
        assert!(json["ratios"]["pipelined_over_ferry"].is_null());
        assert_eq!(json["verified"]["sampled"], 300);
        assert_eq!(json["verified"]["missing"], 3);
    }

    #[test]
    fn a_row_shows_each_figure_once() {
        let table = outcome().table().to_string();
        let row = table.lines().find(|row| row.contains("through ferry"));
        for figure in ["60,000", "12.0x", "40.0 ms"] {
            assert!(row.unwrap().contains(figure), "{figure} in\n{table}");
            assert_eq!(table.matches(figure).count(), 1, "{figure} in\n{table}");
        }
    }

    #[test]
    fn every_leg_has_a_row_within_80_columns() {
        let legs = LEGS.map(|one| leg(one.key, 100_000.0, 480.0, None));
        let text = format!("{}\n{}", Outcome::of(legs.to_vec()).table(), legend());
        assert!(LEGS.iter().all(|leg| text.contains(leg.label)), "{text}");
        assert!(text.lines().all(|row| row.chars().count() <= 80), "{text}");
    }

    #[test]
    fn thousands_stand_apart() {
        assert_eq!(grouped(0.0), "0");
        assert_eq!(grouped(999.4), "999");
        assert_eq!(grouped(1_000.0), "1,000");
        assert_eq!(grouped(12_345_678.0), "12,345,678");
    }
}
