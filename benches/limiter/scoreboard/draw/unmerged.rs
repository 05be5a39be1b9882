//! Draws the row `unmerged`: a lasting overload of calls that cannot merge.

use super::{Dice, Load, Scenario, Upstream};

/// The duration of a run, in multiples of its deadline.
const DEADLINES: f64 = 12.0;
/// A number of identities so large that two calls almost never share one.
const TOKEN_EACH: u32 = 1_000_000;

impl Dice {
    pub(super) fn unmerged(&mut self) -> Scenario {
        let answers_when_idle = self.chance(0.35);
        let workers = if answers_when_idle {
            1
        } else {
            self.one_of(&[1, 1, 2, 8])
        };
        let deadline_s = self.one_of(&[1.0, 2.0, 5.0]);
        let calls_in_deadline = self.between(10.0 * workers as f64, 250.0);
        let capacity = calls_in_deadline / deadline_s;
        // One request from each sidecar takes at most a quarter of the deadline.
        let ferries = if self.chance(0.5) {
            1
        } else {
            self.count(2.0, calls_in_deadline / 4.0)
        };
        let limited = self.chance(0.65);
        let excess = self.between(1.2, 3.0);
        let load = Load {
            limited,
            tenants: if limited {
                self.one_of(&[0, 0, 9, 254])
            } else {
                TOKEN_EACH
            },
            rate: excess * capacity,
            fixed_ms: 1e3 * workers as f64 / capacity,
            jitter: self.one_of(&[0.03, 0.1, 0.3]),
            deadline_s,
            untold: self.chance(0.6),
            ..Load::default()
        };
        let cheap_entries = workers == 1 && self.chance(0.5);
        let traits = [
            (answers_when_idle, " AnswersWhenIdle"),
            (cheap_entries, " Declared"),
            (load.untold, " Untold"),
            (load.tenants > 0, " Identities"),
        ];
        let traits: String = traits
            .iter()
            .filter_map(|(holds, name)| holds.then_some(*name))
            .collect();
        Scenario {
            about: format!("{excess:.1} times {capacity:.0}/s{traits}"),
            ferries,
            cheap_entries,
            identities: true,
            upstream: Upstream {
                workers: Some(workers),
                finishes: answers_when_idle || self.chance(0.7),
                answers_when_idle,
                ..Upstream::default()
            },
            loads: vec![load],
            seconds: DEADLINES * deadline_s,
            ..Scenario::default()
        }
    }
}
