//! Draws the scenarios of the row `recovery`: a healthy load with tight timeouts, and a temporary
//! disturbance. All times are in seconds.

use super::{Dice, Load, Scenario};
use crate::scoreboard::{
    fleet::Path,
    harm::is_healthy,
    recovery::AFTERMATH,
    scenario::{Fault, Incident},
    seen_by_load, verified,
};

/// The shortest service time of a call.
const MIN_SERVICE: f64 = 0.1;
/// The longest timeout.
const MAX_TIMEOUT: f64 = 15.0;
/// The lowest rate, in calls per second.
const MIN_RATE: f64 = 15.0;
/// A policy may declare `cheap_entries` only if an entry adds at most this fraction of a call's
/// time.
const CHEAP: f64 = 0.02;
/// The duration of the run with direct calls that checks whether the load is healthy.
const TRIAL: f64 = 30.0;
/// The undisturbed time before a disturbance that does not begin with the run.
const CALM: f64 = 20.0;
/// The delay that stands for a reply that never arrives.
const FOREVER: f64 = 1e3;
/// A burst adds this multiple of the load.
const BURST: usize = 9;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Disturbance {
    /// A slow start, in which each reply is delayed beyond the timeout.
    Loading,
    /// Like `Loading`, but lasts at most 5 s.
    BriefLoading,
    /// A slow start, in which the work itself outlasts the timeout.
    WarmingUp,
    Stall,
    Unavailable,
    Errors,
    Refusals,
    /// Ten times the load.
    Burst,
    QuickSpell,
    SlowSpell,
    /// Some replies never arrive.
    Hung,
    /// The server is faster at first, and then slows down permanently.
    SlowerForGood,
    /// The server is slower at first, though within the timeout, and then speeds up permanently.
    QuickerForGood,
}

impl Disturbance {
    const ALL: [Self; 13] = [
        Self::Loading,
        Self::WarmingUp,
        Self::Stall,
        Self::Unavailable,
        Self::Errors,
        Self::Refusals,
        Self::Burst,
        Self::QuickSpell,
        Self::SlowSpell,
        Self::Hung,
        Self::SlowerForGood,
        Self::QuickerForGood,
        Self::BriefLoading,
    ];
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Policy {
    Default,
    Linger,
    CheapEntries,
    Verified,
    OneProxy,
    Limited,
}

impl Policy {
    const ALL: [Self; 6] = [
        Self::Default,
        Self::Linger,
        Self::CheapEntries,
        Self::Verified,
        Self::OneProxy,
        Self::Limited,
    ];
}

impl Dice {
    /// Draws a scenario, and returns it with the second at which its disturbance ends. Consecutive
    /// seeds cycle through the disturbances, and each cycle uses the next policy.
    pub(in crate::scoreboard) fn disturbed(&mut self, seed: u64) -> (Scenario, f64) {
        let kinds = Disturbance::ALL.len();
        let disturbance = Disturbance::ALL[seed as usize % kinds];
        let policy = Policy::ALL[seed as usize / kinds % Policy::ALL.len()];
        let mut scenario = loop {
            if let Some(scenario) = self.try_tight(policy, seed) {
                break scenario;
            }
        };
        match policy {
            Policy::Default => {}
            Policy::Linger => scenario.linger_ms = Some(5.0),
            Policy::CheapEntries => scenario.cheap_entries = true,
            Policy::Verified => scenario = verified::scenario(&scenario, 1.0, seed),
            Policy::OneProxy => {
                scenario.ferries = 1;
                scenario.proxies = 1.try_into().ok();
            }
            Policy::Limited => scenario.loads[0].limited = true,
        }
        let end = self.disturb(&mut scenario, disturbance);
        let load = scenario.loads[0];
        scenario.seconds = end + AFTERMATH;
        scenario.about = format!(
            "{disturbance:?} until {end:.0} s, {policy:?}, {:.0} of {:.0} ms",
            load.service_ms(),
            1e3 * load.deadline_s
        );
        (scenario, end)
    }

    /// Draws a healthy load whose timeout is 1.5 to 10 times its service time. Returns `None` if it
    /// must be drawn again, for example because it is too light, or direct calls queue or fail.
    fn try_tight(&mut self, policy: Policy, seed: u64) -> Option<Scenario> {
        let mut scenario = self.healthy();
        let mut load = scenario.loads[0];
        let service = load.service_ms() / 1e3;
        load.from_s = 0.0;
        load.deadline_s = service * self.between(1.5, 10.0);
        let rate = match (load.callers, load.burst) {
            (0, 0) => load.rate,
            (0, burst) => burst as f64 / load.every_s,
            (callers, _) => callers as f64 / service,
        };
        let is_cheap = load.entry_ms <= CHEAP * load.service_ms();
        // A closed loop slows down with its server, and seldom gets stuck.
        let is_dropped = load.callers > 0 && self.chance(0.6);
        if is_dropped
            || service < MIN_SERVICE
            || rate < MIN_RATE
            || load.deadline_s > MAX_TIMEOUT
            || policy == Policy::CheapEntries && !is_cheap
        {
            return None;
        }
        scenario.loads = vec![load];
        scenario.seconds = TRIAL;
        let direct = seen_by_load(&scenario, Path::Direct, seed)[0];
        is_healthy(&load, &direct).then_some(scenario)
    }

    /// Adds `disturbance` to `scenario`, and returns the second at which it ends.
    fn disturb(&mut self, scenario: &mut Scenario, disturbance: Disturbance) -> f64 {
        use Disturbance::*;
        let from_s = match disturbance {
            Loading | BriefLoading | WarmingUp | SlowerForGood | QuickerForGood => 0.0,
            Unavailable | Errors | Refusals | QuickSpell if self.chance(0.3) => 0.0,
            _ => CALM,
        };
        let length = match disturbance {
            Loading | WarmingUp => self.between(5.0, 30.0),
            BriefLoading => self.between(0.5, 5.0),
            SlowerForGood | QuickerForGood => CALM,
            Burst => self.between(2.0, 20.0),
            _ => self.between(2.0, 60.0),
        };
        let until_s = from_s + length;
        let load = scenario.loads[0];
        let calls_in_timeout = 1e3 * load.deadline_s / load.service_ms();
        let fault = match disturbance {
            Loading | BriefLoading => Fault::Delay {
                share: 1.0,
                seconds: self.between(1.2, 4.0) * load.deadline_s,
            },
            Hung => Fault::Delay {
                share: self.between(0.02, 0.3),
                seconds: FOREVER,
            },
            WarmingUp => Fault::Work(self.between(1.2, 4.0) * calls_in_timeout),
            SlowSpell => Fault::Work(self.between(2.0, 20.0)),
            QuickerForGood => Fault::Work(self.between(2.0, 20.0).min(0.9 * calls_in_timeout)),
            QuickSpell | SlowerForGood => Fault::Work(1.0 / self.between(2.0, 20.0)),
            Unavailable => Fault::Unavailable,
            Errors => Fault::Errors,
            Refusals => Fault::Refusals,
            Stall => {
                scenario.upstream.pause = Some((from_s, length, f64::from(u32::MAX)));
                return until_s;
            }
            Burst => {
                scenario.loads.push(Load {
                    rate: BURST as f64 * load.rate,
                    callers: BURST * load.callers,
                    burst: BURST * load.burst,
                    from_s,
                    until_s: Some(until_s),
                    ..load
                });
                return until_s;
            }
        };
        scenario.upstream.incident = Some(Incident {
            from_s,
            until_s,
            fault,
        });
        until_s
    }
}
