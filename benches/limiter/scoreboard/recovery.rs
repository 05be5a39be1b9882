//! Grades the row `recovery`. It compares the calls after a disturbance with those of sidecars that
//! were restarted when the disturbance ended. All times are in seconds.

use super::{
    fleet::{self, Path},
    grade::{Grade, Graded, Seen},
    scenario::Scenario,
};

/// The time after the disturbance by which a good run has stopped failing calls.
const SOON: f64 = 30.0;
/// The time after the disturbance at which a run that still fails calls is graded as collapsed.
const LATE: f64 = 120.0;
/// The length of the interval that is measured from `SOON` and from `LATE`.
const SPAN: f64 = 20.0;
/// How long a run continues after the disturbance.
pub(super) const AFTERMATH: f64 = LATE + SPAN;
/// A run is considered failing if more than this share of an interval's calls fail.
const MAY_FAIL: f64 = 0.02;

/// Grades a `scenario` whose disturbance lasts until `end`. A failing interval lowers the grade
/// only if that interval does not also fail with restarted sidecars.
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
