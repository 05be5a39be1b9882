//! The scenario files: a plant, the loads on it, and the ranges that the default rule must
//! stay within.

use std::{
    collections::BTreeMap,
    fs,
    path::{Path, PathBuf},
};

use ferry_layers::batch::WindowSettings;
use serde::{Deserialize, Serialize};

use super::{load::LoadShape, plant::PlantShape, sim::ENTRY_BYTES, unseen};

/// A file of `tests/scenarios`.
#[derive(Clone, Debug, Deserialize, Serialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct Scenario {
    /// The file's name without its extension.
    #[serde(skip)]
    pub(crate) name: String,
    #[serde(skip)]
    pub(crate) file: PathBuf,
    /// One sentence that says what a good rule does here.
    pub(crate) expect: String,
    pub(crate) plant: PlantShape,
    pub(crate) loads: Vec<LoadShape>,
    /// The length of a run, in virtual seconds.
    pub(crate) seconds: f64,
    /// How long a run takes to warm up, in virtual seconds. Only `start_rtts` counts this time.
    pub(crate) warmup: f64,
    /// Entries in a full batch.
    #[serde(default = "hundred")]
    pub(crate) batch: u32,
    /// Sidecars that share the plant.
    #[serde(default = "one")]
    pub(crate) sidecars: usize,
    /// How far apart the clocks of the first and the last sidecar are, in milliseconds. The
    /// others lie evenly between them.
    #[serde(default)]
    pub(crate) clocks_ms: f64,
    /// Over how many seconds the sidecars get their first callers, one after the other.
    #[serde(default)]
    pub(crate) join_s: f64,
    /// How long a sidecar takes on average to send the next batch after an answer, in
    /// milliseconds: on a busy machine it waits for a core. Each time is drawn, as from a queue.
    #[serde(default)]
    pub(crate) turnaround_ms: f64,
    /// Each seed multiplies every size and time of the plant by a factor of its own,
    /// `exp(±vary)`.
    #[serde(default)]
    pub(crate) vary: f64,
    /// For a figure, the least and the most that the default rule may have, as a mean over
    /// the seeds.
    #[serde(default)]
    pub(crate) hold: BTreeMap<String, (f64, f64)>,
}

const fn hundred() -> u32 {
    100
}

const fn one() -> usize {
    1
}

/// Refuses a `value` of a key that is not in `from` to `to`; NaN never is.
pub(crate) fn within(key: &str, value: f64, (from, to): (f64, f64)) -> Result<(), String> {
    match (from..=to).contains(&value) {
        true => Ok(()),
        false => Err(format!("{key} {value}: must be {from} to {to}")),
    }
}

impl Scenario {
    /// Reads a file and checks what a run relies on. If there is no such file, a name like
    /// `random-7-12` stands for the 12th scenario that seed 7 draws.
    pub(crate) fn read(path: &Path) -> Result<Self, String> {
        if let Some(drawn) = path.to_str().and_then(unseen::named)
            && !path.exists()
        {
            return Ok(drawn);
        }
        let named = |fault: String| format!("{}: {fault}", path.display());
        let text = fs::read_to_string(path).map_err(|error| named(error.to_string()))?;
        let mut scenario = Self::parse(&text).map_err(named)?;
        let name = path.file_stem().unwrap_or_default();
        scenario.name = name.to_string_lossy().into_owned();
        scenario.file = path.to_owned();
        Ok(scenario)
    }

    fn parse(text: &str) -> Result<Self, String> {
        let scenario: Self = serde_yaml::from_str(text).map_err(|error| error.to_string())?;
        scenario.check()?;
        Ok(scenario)
    }

    pub(crate) fn check(&self) -> Result<(), String> {
        within("seconds", self.seconds, (1.0, 600.0))?;
        within("warmup", self.warmup, (0.0, self.seconds - 0.5))?;
        // A window closes at its most bytes, so batches with more entries would never be full.
        let most = WindowSettings::default().max_bytes / ENTRY_BYTES;
        within("batch", self.batch.into(), (1.0, most as f64))?;
        within("sidecars", self.sidecars as f64, (1.0, 256.0))?;
        within("clocks_ms", self.clocks_ms, (0.0, 1e4))?;
        within("join_s", self.join_s, (0.0, self.warmup))?;
        within("turnaround_ms", self.turnaround_ms, (0.0, 1e4))?;
        within("vary", self.vary, (0.0, 1.0))?;
        for (name, (least, most)) in &self.hold {
            if !super::figures::FIGURES.contains(&name.as_str()) {
                let known = super::figures::FIGURES.join(", ");
                return Err(format!("hold: no figure {name}; there are {known}"));
            }
            if (least..=most).is_empty() {
                return Err(format!(
                    "hold: {name} [{least}, {most}]: the least comes first"
                ));
            }
        }
        let plant = self.plant.check(self.batch, self.seconds);
        plant.map_err(|fault| format!("plant: {fault}"))?;
        let (from, to) = self.segments()[0];
        if to - from < 0.5 {
            return Err(format!(
                "plant: steps: at_s {to}: must be 0.5 s after warmup {from}"
            ));
        }
        let (quickest, _) = self.plant.extremes(self.batch);
        let most = (self.seconds - self.warmup) / 2.0;
        within("plant: seconds to a batch's answer:", quickest, (0.0, most))
            .map_err(|fault| format!("{fault}, half of the run; raise seconds"))?;
        if self.loads.is_empty() {
            return Err("loads: must name at least one".into());
        }
        self.loads.iter().try_for_each(|load| {
            let fault = |fault| format!("load {}: {fault}", load.name);
            load.check(self).map_err(fault)
        })
    }

    /// The plant as this seed varies it.
    pub(crate) fn plant_of(&self, seed: u64) -> PlantShape {
        let mut rng = fastrand::Rng::with_seed(seed);
        self.plant.varied(self.vary, &mut rng)
    }

    /// The times between the steps of the plant. The oracle may choose a new limit for each.
    pub(crate) fn segments(&self) -> Vec<(f64, f64)> {
        let mut from = self.warmup;
        let mut segments = Vec::new();
        for step in &self.plant.steps {
            if step.at_s > from && step.at_s < self.seconds {
                segments.push((from, step.at_s));
                from = step.at_s;
            }
        }
        segments.push((from, self.seconds));
        segments
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const SOUND: &str = "
expect: It is short.
plant: { base_ms: 1, delay_ms: 3 }
loads: [{ name: one, kind: { closed: { clients: 2000 } }, grain: 20 }]
seconds: 4
warmup: 1
batch: 100
sidecars: 1
vary: 0
hold: { jain: [0, 1] }
";

    /// What is replaced in the sound file, with what, and what is then told.
    const WRONG: &str = "
seconds: 4 | seconds: -4 | seconds -4: must be 1 to 600
seconds: 4 | seconds: .inf | seconds inf: must be 1 to 600
warmup: 1 | warmup: 4 | warmup 4: must be 0 to 3.5
warmup: 1 | warmup: .nan | warmup NaN: must be 0 to 3.5
batch: 100 | batch: 0 | batch 0: must be 1 to 4096
sidecars: 1 | sidecars: 0 | sidecars 0: must be 1 to 256
sidecars: 1 | sidecars: 200 | load one: clients 2000: must be 4000 to 20000000
vary: 0 | vary: 2 | vary 2: must be 0 to 1
[0, 1] | [1, 0] | hold: jain [1, 0]: the least comes first
base_ms: 1 | base_ms: -1 | plant: base_ms -1: must be 0 to 60000
base_ms: 1 | base_ms: 0 | in ms: 0: must be 0.01 to 60000
base_ms: 1 | base_ms: 5000 | answer: 5.003: must be 0 to 1.5
delay_ms: 3 | delay_ms: .nan | delay_ms NaN: must be 0 to 60000
delay_ms: 3 | jitter: 9 | jitter 9: must be 0 to 3
delay_ms: 3 | contention: .inf | contention inf: must be 0.001 to 1
delay_ms: 3 | contention: 1, apply: { base_ms: 1, entry_us: 0 } | leave one out
delay_ms: 3 | workers: 0 | workers 0: must be 1 to 1024
delay_ms: 3 | workers: 2, contention: 1 | workers: goes with none of
delay_ms: 3 | hang: { share: 1, for_ms: 1 } | hang: share 1: must be 0 to 0.5
delay_ms: 3 | reject_beyond: 0 | reject_beyond 0: must be 1 to 65536
delay_ms: 3 | apply: { base_ms: -1, entry_us: 0 } | apply: base_ms -1: must be 0 to 60000
delay_ms: 3 | stall: { every_s: 0, for_ms: 0 } | stall: every_s 0: must be 0.01 to 600
delay_ms: 3 | outage: { every_s: 1, for_ms: 1000 } | outage: for_ms 1000: must be 0 to 900
delay_ms: 3 | collapse: { beyond: 1, per_batch: -1 } | per_batch -1: must be 0 to 10
delay_ms: 3 | group_commit: { from_ms: 3, to_ms: 2 } | to_ms 2: must be 3 to 60000
delay_ms: 3 | steps: [{ at_s: 9, factor: 2 }] | at_s 9: must be 0.5 to 3.5
delay_ms: 3 | steps: [{ at_s: 2, factor: 2 }, { at_s: 1, factor: 2 }] | at_s 1: must be 2.5 to 3.5
delay_ms: 3 | steps: [{ at_s: 1.2, factor: 2 }] | at_s 1.2: must be 0.5 s after warmup 1
delay_ms: 3 | steps: [{ at_s: 2, factor: 0 }] | factor, with those before it, 0: must be
grain: 20 | grain: 0 | load one: grain 0: must be 1 to 100
grain: 20 | deadline_ms: .inf | deadline_ms inf: must be 0.1 to 600000
grain: 20 | leave: 2 | leave 2: must be 0 to 1
grain: 20 | leave: 0.5 | leave 0.5: needs patience_ms
clients: 2000 | clients: 0 | clients 0: must be 20 to 20000000
clients: 2000 | clients: 4000000000 | clients 4000000000: must be 20 to 20000000
closed: { clients: 2000 } | open: { share: 0 } | share 0: must be 0.001 to 100
closed: { clients: 2000 } | open: { share: .inf } | share inf: must be 0.001 to 100
closed: { clients: 2000 } | swing: { low: 1, high: 0, every_s: 1 } | high 0: must be 1 to 100
";

    #[test]
    fn a_value_that_would_hang_a_run_or_mean_nothing_is_refused_with_its_bounds() {
        Scenario::parse(SOUND).expect("a sound scenario");
        for row in WRONG.trim().lines() {
            let row: Vec<&str> = row.split(" | ").collect();
            assert!(SOUND.contains(row[0]), "{row:?}");
            let told = Scenario::parse(&SOUND.replace(row[0], row[1])).expect_err(row[1]);
            assert!(told.contains(row[2]), "{row:?}: {told}");
        }
    }
}
