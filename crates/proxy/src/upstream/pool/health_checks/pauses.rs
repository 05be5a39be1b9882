//! Computes how long `poll_health` pauses after a round of health checks at one address. It uses no
//! clock or IO.
//!
//! A Check may do real work, and each sidecar of a fleet sends its own. So the pause is 30 times
//! the round's duration, between 1 s and 60 s: a round of 250 ms is followed by a pause of 7.5 s.
//! The duration includes the time in the server's queue, so a larger fleet polls less often.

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

/// The result of polling each service once at one address.
#[derive(Clone, Copy, Debug)]
pub(super) struct Round {
    pub(super) outcome: Outcome,
    pub(super) took: Duration,
    /// Whether the address reported a status for any service.
    pub(super) has_verdict: bool,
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
}

impl Pauses {
    /// Returns the pause after `round`, assuming that there are calls.
    pub(super) fn after(&mut self, round: Round) -> Duration {
        if !round.is_not_serving {
            self.took_while_serving = round.took;
        }
        // A Check may be slow only while it reports NOT_SERVING. Do not lengthen the pause for
        // that, since the replica gets no calls until a later round shows that it has recovered.
        let took = round.took.min(self.took_while_serving);
        let for_cost = (PAUSE_PER_ROUND * took).clamp(POLL_EVERY, POLL_RARELY);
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

    /// Returns the pauses after rounds of these durations, all in milliseconds.
    fn pauses<const N: usize>(
        outcome: Outcome,
        is_not_serving: bool,
        rounds: [u64; N],
    ) -> [u128; N] {
        let mut pauses = Pauses::default();
        rounds.map(|ms| {
            let round = Round {
                outcome,
                took: Duration::from_millis(ms),
                has_verdict: true,
                is_not_serving,
            };
            pauses.after(round).as_millis()
        })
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
