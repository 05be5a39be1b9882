//! How long the poller of one address pauses after a round of health checks. PURE.
//!
//! A Check may do real work, and each sidecar of a fleet makes its own. So the pause is a multiple
//! of the round's time. That includes the time in the server's queue, which grows with the fleet.

use std::time::Duration;

/// The shortest pause.
pub(super) const POLL_EVERY: Duration = Duration::from_secs(1);
/// The longest pause. It also applies while there are no calls, or while polls are futile.
pub(super) const POLL_RARELY: Duration = Duration::from_secs(60);
/// The longest pause after the first round, which may have met a server that was warming up.
const MAX_FIRST_PAUSE: Duration = Duration::from_secs(16);
/// The pause is this many times as long as the round, so one sidecar takes about 3 % of one worker.
const PAUSE_PER_ROUND: u32 = 30;
/// A pause is at most this many times the last, so that a short stall does not suspend the polls.
const MAX_GROWTH: u32 = 4;

/// How an address responded to a round of polls.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Outcome {
    Answered,
    /// The server has no health service, or none that ferry may call.
    Refused,
    /// A poll hung or broke off. Each may cost the server a thread or a connection.
    Unanswered,
}

/// One poll of each service at one address.
#[derive(Clone, Copy, Debug)]
pub(super) struct Round {
    pub(super) outcome: Outcome,
    pub(super) took: Duration,
    /// Whether the address gave the status of any service.
    pub(super) has_verdict: bool,
    /// Whether the address said NOT_SERVING of any service.
    pub(super) is_not_serving: bool,
}

/// Follows the rounds at one address.
#[derive(Debug, Default)]
pub(super) struct Pauses {
    /// The bound on the next pause; `None` before the first round.
    ceiling: Option<Duration>,
    /// The time of the last round without NOT_SERVING.
    took_while_serving: Duration,
}

impl Pauses {
    /// The pause after `round` while there are calls.
    pub(super) fn after(&mut self, round: Round) -> Duration {
        if !round.is_not_serving {
            self.took_while_serving = round.took;
        }
        // A Check may be slow only while it fails, and such a replica gets no calls until a later round.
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

    /// The pauses after rounds of these lengths, all in milliseconds.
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
