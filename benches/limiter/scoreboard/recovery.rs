//! Grades a run after a disturbance, against sidecars that were restarted at its end. All times are in seconds.

use super::{
    fleet::{self, Path},
    grade::{Grade, Graded, Seen},
    scenario::Scenario,
};

/// The time after the disturbance from which a good run fails no calls.
const SOON: f64 = 30.0;
/// The time after the disturbance at which a run that still fails calls is stuck.
const LATE: f64 = 120.0;
/// For how long calls are counted from each of those times.
const SPAN: f64 = 20.0;
/// How long a run goes on after the disturbance.
pub(super) const AFTERMATH: f64 = LATE + SPAN;
/// A run fails calls if it loses more than this share.
const MAY_FAIL: f64 = 0.02;

/// Grades a `scenario` whose disturbance lasts until `end`. Failures count only where a restart has none.
pub(super) fn grade(scenario: &Scenario, end: f64, path: Path<'_>, seed: u64) -> Graded {
    let run = |scenario: &Scenario| {
        let record = fleet::run(scenario, path, seed);
        assert_eq!(record.ghosts, 0, "seed {seed}: {scenario:?}");
        [SOON, LATE].map(|after| Seen::of(&record.calls[0], end + after, end + after + SPAN))
    };
    let fails = |seen: Seen| seen.failed > MAY_FAIL;
    let graded = |grade, seen, bounds| Graded {
        grade,
        seen,
        bounds,
    };
    let [soon, late] = run(scenario);
    if !fails(soon) && !fails(late) {
        return graded(Grade::Good, late, late);
    }
    let [restarted_soon, restarted_late] = run(&Scenario {
        roll: Some((end, 0.0)),
        ..scenario.clone()
    });
    if fails(late) && !fails(restarted_late) {
        graded(Grade::Collapsed, late, restarted_late)
    } else if fails(soon) && !fails(restarted_soon) {
        graded(Grade::Worse, soon, restarted_soon)
    } else {
        graded(Grade::Good, late, restarted_late)
    }
}
