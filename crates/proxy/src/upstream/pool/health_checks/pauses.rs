//! Computes how long the `Poller` pauses after a round of health checks at one address. It uses no
//! clock or IO.
//!
//! A Check may do real work, and each sidecar of a fleet sends its own. So the pause is 30 times
//! the round's duration, between 1 s and 60 s: a round of 250 ms is followed by a pause of 7.5 s.
//! The duration includes the time in the server's queue, so a larger fleet polls less often.
//!
//! It also includes the network's round trips, so a distant replica is polled less often. ferry
//! cannot subtract them: a busy server delays the frames by which ferry could time the path, and
//! its cost would then pass for distance.
//!
//! A Check may also be slow only while its server is in trouble. So the pause is at most 200 times
//! the connection's quickest round that said SERVING. If that took 2 ms, a spell of 2 s Checks
//! leaves the pause at 1 s.

use std::time::Duration;

/// The shortest pause.
pub(super) const POLL_EVERY: Duration = Duration::from_secs(1);
/// The longest pause. It also applies while there are no calls, or while polls are refused or keep
/// going unanswered.
pub(super) const POLL_RARELY: Duration = Duration::from_secs(60);
/// The longest pause after the first round, which may have been slow only because the server was
/// warming up.
const MAX_FIRST_PAUSE: Duration = Duration::from_secs(16);
/// The ratio of the pause to the round's duration. One sidecar thus uses about 3 % of one server
/// worker.
const PAUSE_PER_ROUND: u32 = 30;
/// The maximum ratio of the pause to the duration of the quickest round.
const PAUSE_PER_QUICKEST_ROUND: u32 = 200;
/// The maximum ratio of a pause to the previous one, so that a short stall of the server does not
/// suspend the polls.
const MAX_GROWTH: u32 = 4;

/// How an address responded to a round of polls.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Outcome {
    Answered,
    /// The server has no health service, or none that ferry may call.
    Refused,
    /// A poll hung or broke off. Each such poll may cost the server a thread or a connection.
    Unanswered,
}

/// What a round asked. Only rounds of equal scope are compared: another connection may reach
/// another replica, and a further service may have a costlier Check.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct RoundScope {
    /// The id of the connection.
    pub(super) connection: u64,
    /// The number of polled services.
    pub(super) services: usize,
}

/// The result of polling each service once at one address.
#[derive(Clone, Copy, Debug)]
pub(super) struct Round {
    pub(super) outcome: Outcome,
    pub(super) scope: RoundScope,
    pub(super) took: Duration,
    /// Whether the address reported a status for any service.
    pub(super) has_verdict: bool,
    /// Whether the address reported any service as SERVING.
    pub(super) is_serving: bool,
    /// Whether the address reported any service as NOT_SERVING.
    pub(super) is_not_serving: bool,
}

/// The history from which the pauses at one address are computed.
#[derive(Debug, Default)]
pub(super) struct Pauses {
    /// The upper bound on the next pause; `None` before the first round.
    ceiling: Option<Duration>,
    /// The duration of the last round without NOT_SERVING.
    took_while_serving: Duration,
    /// The scope of the latest rounds, and the least duration of those that said SERVING.
    quickest: Option<(RoundScope, Duration)>,
}

impl Pauses {
    /// Returns the pause after `round`, assuming that there are calls.
    pub(super) fn after(&mut self, round: Round) -> Duration {
        if !round.is_not_serving {
            self.took_while_serving = round.took;
        }
        self.quickest.take_if(|(scope, _)| *scope != round.scope);
        if round.is_serving && self.quickest.is_none_or(|(_, least)| round.took < least) {
            self.quickest = Some((round.scope, round.took));
        }
        // A Check may be slow only while it reports NOT_SERVING. Do not lengthen the pause for
        // that, since the replica gets no calls until a later round shows that it has recovered.
        let mut for_cost = PAUSE_PER_ROUND * round.took.min(self.took_while_serving);
        if let Some((_, least)) = self.quickest {
            for_cost = for_cost.min(PAUSE_PER_QUICKEST_ROUND * least);
        }
        let for_cost = for_cost.clamp(POLL_EVERY, POLL_RARELY);
        let wanted = match round.outcome {
            Outcome::Answered | Outcome::Refused => for_cost,
            Outcome::Unanswered => POLL_RARELY,
        };
        let ceiling = self.ceiling.unwrap_or(for_cost.min(MAX_FIRST_PAUSE));
        let pause = wanted.min(ceiling);
        let growth = if wanted > POLL_EVERY { MAX_GROWTH } else { 1 };
        self.ceiling = Some(growth * pause);
        pause
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn round(outcome: Outcome, is_not_serving: bool, ms: u64) -> Round {
        Round {
            outcome,
            scope: RoundScope {
                connection: 0,
                services: 1,
            },
            took: Duration::from_millis(ms),
            has_verdict: true,
            is_serving: false,
            is_not_serving,
        }
    }

    /// Returns the pauses after rounds of these durations, all in milliseconds. No round says
    /// SERVING, so the quickest one caps nothing.
    fn pauses<const N: usize>(
        outcome: Outcome,
        is_not_serving: bool,
        rounds: [u64; N],
    ) -> [u128; N] {
        let mut pauses = Pauses::default();
        rounds.map(|ms| pauses.after(round(outcome, is_not_serving, ms)).as_millis())
    }

    fn serving(ms: u64) -> Round {
        Round {
            is_serving: true,
            ..round(Outcome::Answered, false, ms)
        }
    }

    /// Returns the pause, in milliseconds, once many rounds like `later` have followed `first`.
    fn settled_pause(first: Round, later: Round) -> u128 {
        let mut pauses = Pauses::default();
        pauses.after(first);
        let all = [later; 10].map(|round| pauses.after(round));
        all[9].as_millis()
    }

    #[test]
    fn the_quickest_serving_round_caps_the_pause() {
        assert_eq!(settled_pause(serving(2), serving(2_000)), 1_000);
        assert_eq!(settled_pause(serving(20), serving(2_000)), 4_000);
        assert_eq!(settled_pause(serving(250), serving(250)), 7_500);
    }

    #[test]
    fn a_quick_round_of_another_kind_caps_nothing() {
        let mut other_connection = serving(1);
        other_connection.scope.connection += 1;
        let mut other_services = serving(1);
        other_services.scope.services += 1;
        let not_serving = round(Outcome::Answered, true, 1);
        for first in [other_connection, other_services, not_serving] {
            assert_eq!(settled_pause(first, serving(250)), 7_500, "{first:?}");
        }
    }

    #[test]
    fn hanging_polls_back_off_although_a_round_was_quick() {
        let hangs = round(Outcome::Unanswered, false, 5_000);
        assert_eq!(settled_pause(serving(1), hangs), 60_000);
    }

    #[test]
    fn the_pause_follows_the_time_of_a_round() {
        let all = pauses(Outcome::Answered, false, [250, 250, 100, 1]);
        assert_eq!(all, [7_500, 7_500, 3_000, 1_000]);
        let all = pauses(Outcome::Answered, false, [3_000; 3]);
        assert_eq!(all, [16_000, 60_000, 60_000]);
    }

    #[test]
    fn one_slow_round_delays_no_poll() {
        let all = pauses(Outcome::Answered, false, [1, 900, 1, 900, 900, 900]);
        assert_eq!(all, [1_000, 1_000, 1_000, 1_000, 4_000, 16_000]);
    }

    #[test]
    fn the_return_of_a_replica_is_seen_soon() {
        assert_eq!(pauses(Outcome::Answered, true, [900; 4]), [1_000; 4]);
    }

    #[test]
    fn broken_polls_back_off() {
        let all = pauses(Outcome::Unanswered, false, [1; 5]);
        assert_eq!(all, [1_000, 4_000, 16_000, 60_000, 60_000]);
    }
}
