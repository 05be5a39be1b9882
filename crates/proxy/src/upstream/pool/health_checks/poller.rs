//! [`Poller`], the state machine that decides when and how one address is polled. PURE.
//!
//! The driver passes each event to [`Poller::handle`], and then takes all actions from
//! [`Poller::poll_action`]. It reports [`Event::Timeout`] at the time that [`Poller::poll_timeout`]
//! returns.
//!
//! The poller gets a connection, polls each service on it in turn (`poll.rs`), and pauses. The next
//! round begins at the earliest of these times:
//!
//! | when | why |
//! |---|---|
//! | the pause (`pauses.rs`) is over, and there has been a use | calls depend on the verdicts |
//! | about a minute has passed | an idle or refusing address is still polled |
//! | a service was added, or has got its first watcher | a new poll may give a verdict |
//! | the connection has closed | the next one may reach another replica |

use std::time::{Duration, Instant};

use tonic_health::pb::health_check_response::ServingStatus;

use super::{
    messages::{Action, Actions, CallId, Event},
    pauses::{Outcome, POLL_EVERY, POLL_RARELY, Pauses, Round, RoundScope},
    poll::Service,
    source::{Answer, Polled},
    staleness::{MAX_WAIT, STALE_AFTER},
};

/// Pauses vary by this fraction in either direction, so that the sidecars of a fleet do not poll at
/// the same moments.
const JITTER: f64 = 0.2;
/// The least pause after a round whose connection has closed, since a server may close each
/// connection after its first call.
const MIN_PAUSE: Duration = Duration::from_millis(500);

#[derive(Clone, Copy, Debug)]
enum State {
    /// There is no service to poll yet.
    Unneeded,
    Connecting,
    /// The service with this `index` is being polled. `round` has the results so far.
    Polling {
        index: usize,
        round: Round,
    },
    Pausing(Pause),
}

/// The times at which a pause ends.
#[derive(Clone, Copy, Debug)]
struct Pause {
    /// The end if there has been a use. `None` if uses do not shorten the pause.
    if_used: Option<Instant>,
    /// The end if the connection has closed. `None` if that does not shorten the pause.
    if_closed: Option<Instant>,
    latest: Instant,
}

/// Whether calls wait for the next round. `staleness.rs` gives the reason.
#[derive(Clone, Copy, Debug)]
enum Freshness {
    Fresh,
    /// The verdicts become stale at this time, unless there is a use first. Their round `took` so
    /// little time that a call could wait for another.
    Ageing {
        until: Instant,
        took: Duration,
    },
    Stale,
    /// A round is refreshing stale verdicts. Calls wait for it until this time.
    Refreshing {
        until: Instant,
    },
}

/// What has happened since the latest round got its connection.
#[derive(Clone, Copy, Debug, Default)]
struct News {
    is_used: bool,
    is_closed: bool,
    has_new_services: bool,
}

/// The health checks of one address.
#[derive(Debug)]
pub(super) struct Poller {
    state: State,
    freshness: Freshness,
    news: News,
    services: Vec<Service>,
    may_watch: bool,
    /// Whether the current round may try a slow method. It may not if calls were waiting when it
    /// began.
    may_be_slow: bool,
    pauses: Pauses,
    /// Whether the previous round lost its connection, and got no answer.
    was_lost: bool,
    /// Whether the previous round's connection had closed when the current round began.
    was_closed: bool,
    actions: Actions,
    rng: fastrand::Rng,
}

impl Poller {
    /// Creates a poller that draws the jitter of its pauses from `rng`.
    pub(super) fn new(rng: fastrand::Rng) -> Self {
        Self {
            state: State::Unneeded,
            freshness: Freshness::Fresh,
            news: News::default(),
            services: Vec::new(),
            may_watch: false,
            may_be_slow: true,
            pauses: Pauses::default(),
            was_lost: false,
            was_closed: false,
            actions: Actions::default(),
            rng,
        }
    }

    /// Handles `event`, and everything that is due at `now`.
    pub(super) fn handle(&mut self, now: Instant, event: Event) {
        match event {
            Event::Services { names, may_watch } => {
                let added = names.into_iter().skip(self.services.len());
                self.services.extend(added.map(Service::new));
                self.may_watch = may_watch;
                self.news.has_new_services = !self.services.is_empty();
            }
            Event::Connected(connection) => self.on_connected(now, connection),
            Event::Closed => self.news.is_closed = true,
            Event::Used => self.on_use(),
            Event::Answered(id, answer) => self.on_answer(now, id, answer),
            Event::Timeout => {}
        }
        self.on_time(now);
    }

    /// Returns the next action that the driver must take.
    pub(super) fn poll_action(&mut self) -> Option<Action> {
        self.actions.pop()
    }

    /// Returns when the driver must report [`Event::Timeout`], unless another event comes first.
    pub(super) fn poll_timeout(&self) -> Option<Instant> {
        let of_state = match self.state {
            State::Unneeded | State::Connecting => None,
            State::Polling { index, .. } => self.services[index].timeout(),
            State::Pausing(pause) => Some(self.end_of(pause)),
        };
        let of_freshness = match self.freshness {
            Freshness::Ageing { until, .. } | Freshness::Refreshing { until } => Some(until),
            Freshness::Fresh | Freshness::Stale => None,
        };
        of_state.into_iter().chain(of_freshness).min()
    }

    /// Returns when `pause` ends if nothing else happens.
    fn end_of(&self, pause: Pause) -> Instant {
        let early = [
            (self.news.is_used, pause.if_used),
            (self.news.is_closed, pause.if_closed),
        ];
        let mut end = pause.latest;
        for (applies, time) in early {
            if applies && let Some(time) = time {
                end = end.min(time);
            }
        }
        end
    }

    fn on_time(&mut self, now: Instant) {
        match self.freshness {
            Freshness::Ageing { until, took } if until <= now => {
                self.freshness = Freshness::Stale;
                self.actions.push(Action::MarkStale(took));
            }
            // A Check that hangs must not delay calls for its whole timeout.
            Freshness::Refreshing { until } if until <= now => self.end_refresh(),
            _ => {}
        }
        match self.state {
            State::Unneeded | State::Pausing(_) if self.news.has_new_services => self.connect(now),
            State::Pausing(pause) if self.end_of(pause) <= now => self.connect(now),
            State::Polling { index, .. } => self.services[index].on_time(now, &mut self.actions),
            State::Unneeded | State::Connecting | State::Pausing(_) => {}
        }
    }

    fn on_use(&mut self) {
        self.news.is_used = true;
        if matches!(self.freshness, Freshness::Ageing { .. }) {
            self.freshness = Freshness::Fresh;
        }
    }

    /// Begins a round by asking for its connection.
    fn connect(&mut self, now: Instant) {
        let is_stale = matches!(self.freshness, Freshness::Stale);
        self.freshness = if is_stale {
            let until = now + MAX_WAIT;
            Freshness::Refreshing { until }
        } else {
            Freshness::Fresh
        };
        self.may_be_slow = !is_stale;
        self.was_closed = self.news.is_closed;
        self.state = State::Connecting;
        self.actions.push(Action::Connect);
    }

    fn on_connected(&mut self, now: Instant, connection: u64) {
        self.news = News::default();
        let round = Round {
            outcome: Outcome::Refused,
            scope: RoundScope {
                connection,
                services: self.services.len(),
            },
            took: Duration::ZERO,
            has_verdict: false,
            is_serving: false,
            is_not_serving: false,
        };
        self.begin_poll(now, 0, round);
    }

    fn begin_poll(&mut self, now: Instant, index: usize, round: Round) {
        self.state = State::Polling { index, round };
        self.services[index].begin(now, self.may_watch, self.may_be_slow, &mut self.actions);
    }

    fn on_answer(&mut self, now: Instant, id: CallId, answer: Answer) {
        // Any service may own the call, since an overtaken Check outlasts its poll.
        let mut services = self.services.iter_mut();
        let polled = services.find_map(|each| each.on_answer(now, id, answer, &mut self.actions));
        let (Some(polled), State::Polling { index, mut round }) = (polled, self.state) else {
            return;
        };
        let service = &self.services[index];
        self.actions
            .push(Action::Store(service.name.clone(), polled.answer));
        add_poll(&mut round, polled, service.has_stand_in());
        if index + 1 < round.scope.services && !self.news.is_closed {
            self.begin_poll(now, index + 1, round);
        } else {
            self.end_round(now, round);
        }
    }

    fn end_round(&mut self, now: Instant, round: Round) {
        self.actions.push(Action::Release);
        self.end_refresh();
        let planned = self.pauses.after(round);
        let pause = self.jittered(planned);
        let is_lost = round.outcome == Outcome::Unanswered && self.news.is_closed;
        let is_slow = round.outcome == Outcome::Answered && planned > POLL_EVERY;
        let if_closed = if is_lost && self.was_lost {
            // If the connection is lost in two rounds in a row, the poll is probably the cause.
            None
        } else if is_slow && self.was_closed {
            // The server keeps replacing its connections. Each would cost it a slow Check.
            Some(now + pause)
        } else {
            Some(now + MIN_PAUSE)
        };
        self.was_lost = is_lost;
        self.state = State::Pausing(Pause {
            if_used: (round.outcome != Outcome::Refused).then_some(now + pause),
            if_closed,
            latest: now + self.jittered(POLL_RARELY),
        });
        if round.has_verdict && round.took <= MAX_WAIT && !self.news.is_used {
            self.freshness = Freshness::Ageing {
                until: now + pause.max(STALE_AFTER),
                took: round.took,
            };
        }
    }

    /// Releases the calls that wait for the current round, if any may be waiting.
    fn end_refresh(&mut self) {
        if matches!(self.freshness, Freshness::Refreshing { .. }) {
            self.freshness = Freshness::Fresh;
            self.actions.push(Action::MarkFresh);
        }
    }

    fn jittered(&mut self, pause: Duration) -> Duration {
        pause.mul_f64(1.0 + JITTER * (2.0 * self.rng.f64() - 1.0))
    }
}

/// Adds the result of one service's poll to `round`.
fn add_poll(round: &mut Round, polled: Polled, has_stand_in: bool) {
    let says = |status| polled.answer == Answer::Verdict(status);
    round.took += polled.took;
    round.has_verdict |= polled.answer.is_verdict();
    round.is_not_serving |= says(ServingStatus::NotServing);
    // A Check that fails quickly does not show what a working one costs.
    round.is_serving |= says(ServingStatus::Serving) && !has_stand_in;
    round.outcome = match (round.outcome, polled.answer) {
        (_, Answer::Verdict(_) | Answer::Failed) => Outcome::Answered,
        (Outcome::Refused, Answer::Silent) => Outcome::Unanswered,
        (outcome, _) => outcome,
    };
}

#[cfg(test)]
mod tests;
