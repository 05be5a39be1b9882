//! Simulates `ferry verify --write`: runs its survey against an idle copy of a scenario's upstream,
//! and adds the resulting settings to the scenario.

use std::time::Duration;

use fastrand::Rng;
use ferry_layers::internal::{Measured, Profile, Survey, SurveyStep};

use super::{
    fleet::{self, Path},
    scenario::{Load, Scenario, Upstream, Verified},
};

/// Returns `scenario` with a verified policy. Each number of a profile is multiplied by its own
/// random factor between 1/`error` and `error`.
pub(super) fn scenario(scenario: &Scenario, error: f64, seed: u64) -> Scenario {
    let mut rng = Rng::with_seed(!seed).fork();
    let mut verified = scenario.clone();
    verified.group_commit = true;
    verified.verified.clear();
    for method in 0..scenario.methods() {
        let measured = measure(scenario, method, &mut rng);
        let profile = measured.and_then(|measured| measured.profile);
        verified.group_commit &= measured.is_some_and(|measured| measured.group_commit);
        verified.verified.push(Verified {
            cheap_entries: measured.is_some_and(|measured| measured.cheap_entries),
            profile: profile.map(|exact| distorted(exact, error, &mut rng)),
        });
    }
    verified
}

fn distorted(exact: Profile, error: f64, rng: &mut Rng) -> Profile {
    let mut factor = || error.powf(2.0 * rng.f64() - 1.0);
    Profile::new(
        (f64::from(exact.concurrency()) * factor()).round() as u16,
        exact.latency().mul_f64(factor()),
        exact.entry_cost() * factor(),
        exact.jitter() * factor(),
    )
}

/// Surveys `method` on a staging server. That server has the scenario's initial costs, and no
/// pauses, incidents, quotas or slow calls.
fn measure(scenario: &Scenario, method: usize, rng: &mut Rng) -> Option<Measured> {
    let mut loads = scenario.loads.iter().filter(|load| load.method == method);
    let main = loads.next()?;
    let first = loads.find(|load| load.until_s == Some(main.from_s));
    let upstream = Upstream {
        pause: None,
        incident: None,
        requests_per_s: None,
        entries_per_s: None,
        ..scenario.upstream
    };
    let batch_calls = if main.limited {
        1
    } else {
        scenario.max_entries
    };
    let mut survey = Survey::new(batch_calls as usize, 1);
    let mut elapsed = Duration::ZERO;
    while let Some(step) = survey.step()
        && let Some((latencies, took)) = run(upstream, first.unwrap_or(main), step, rng)
        && elapsed + took < Survey::TIME
    {
        elapsed += took;
        survey.record(&latencies, elapsed);
    }
    survey.measured()
}

/// Runs one step of the survey, and returns the latency of each request and the step's duration.
/// Returns `None` if a request fails.
fn run(
    upstream: Upstream,
    call: &Load,
    step: SurveyStep,
    rng: &mut Rng,
) -> Option<(Vec<Duration>, Duration)> {
    let calls = step.calls as f64;
    let mut load = Load {
        callers: step.callers,
        max_calls: Some(step.requests),
        fixed_ms: call.fixed_ms,
        entry_ms: call.entry_ms * calls,
        deadline_s: Survey::TIME.as_secs_f64(),
        ..Load::default()
    };
    // The costs of a batch's entries vary independently, so their jitter partly averages out.
    load.jitter = call.jitter * (call.fixed_ms + call.entry_ms * calls.sqrt()) / load.service_ms();
    let staging = Scenario {
        upstream,
        loads: vec![load],
        seconds: step.length.as_secs_f64(),
        ..Scenario::default()
    };
    let mut made = fleet::run(&staging, Path::Direct, rng.u64(..))
        .calls
        .pop()?;
    let (began, took) = *made.last()?;
    made.sort_by(|one, other| one.0.total_cmp(&other.0));
    let latencies = made
        .iter()
        .map(|(_, took)| took.map(Duration::from_secs_f64));
    Some((
        latencies.collect::<Option<_>>()?,
        Duration::from_secs_f64(began + took?),
    ))
}

#[cfg(test)]
mod tests;
