//! Tests the poller's decisions event by event. `../tests.rs` tests it with its driver.

use std::sync::Arc;

use ferry_layers::internal::now;

use super::{
    super::{ask::Method, source::SLOW_CHECK},
    *,
};

const MS: Duration = Duration::from_millis(1);
const SECOND: Duration = Duration::from_secs(1);
const SERVING: Answer = Answer::Verdict(ServingStatus::Serving);
const NOT_SERVING: Answer = Answer::Verdict(ServingStatus::NotServing);

/// A poller and its clock.
struct Clocked {
    poller: Poller,
    now: Instant,
}

fn services(names: &[&str]) -> Event {
    Event::Services {
        names: names.iter().copied().map(Arc::from).collect(),
        may_watch: true,
    }
}

fn stored(answer: Answer) -> Action {
    Action::Store("".into(), answer)
}

/// Returns the id of the last action, which must be a call of `method`.
#[track_caller]
fn called(actions: &[Action], method: Method) -> CallId {
    match actions.last() {
        Some(Action::Call(id, called, _)) if *called == method => *id,
        _ => panic!("{actions:?}"),
    }
}

impl Clocked {
    /// Returns a poller of `names` that waits for its first connection.
    fn new(names: &[&str]) -> Self {
        let mut clocked = Self {
            poller: Poller::new(fastrand::Rng::with_seed(1)),
            now: now(),
        };
        assert_eq!(clocked.on(services(names)), [Action::Connect]);
        clocked
    }

    fn on(&mut self, event: Event) -> Vec<Action> {
        self.poller.handle(self.now, event);
        std::iter::from_fn(|| self.poller.poll_action()).collect()
    }

    /// Advances to the next timeout. Returns the time until then, and the actions.
    fn wait(&mut self) -> (Duration, Vec<Action>) {
        let waited = self.poller.poll_timeout().unwrap() - self.now;
        self.now += waited;
        (waited, self.on(Event::Timeout))
    }

    /// Provides a connection, and returns the Check that the poller starts on it.
    #[track_caller]
    fn connect(&mut self) -> CallId {
        called(&self.on(Event::Connected(0)), Method::Check)
    }

    /// Runs a round of one Check, which gives `answer` after a millisecond.
    #[track_caller]
    fn round(&mut self, answer: Answer) -> Vec<Action> {
        let check = self.connect();
        self.now += MS;
        self.on(Event::Answered(check, answer))
    }

    /// Begins a round whose Check is slow. Returns that Check, and the Watch beside it.
    #[track_caller]
    fn slow_round(&mut self) -> (CallId, CallId) {
        let check = self.connect();
        let (waited, actions) = self.wait();
        assert_eq!(waited, SLOW_CHECK);
        (check, called(&actions, Method::Watch))
    }

    /// Reports a use, and asserts that the next round begins after about `expected`.
    #[track_caller]
    fn pauses_for(&mut self, expected: Duration) {
        assert_eq!(self.on(Event::Used), []);
        let (waited, actions) = self.wait();
        assert!(
            waited.abs_diff(expected) <= expected.mul_f64(JITTER),
            "{waited:?}"
        );
        assert_eq!(actions, [Action::Connect]);
    }
}

#[test]
fn nothing_happens_without_services() {
    let mut poller = Poller::new(fastrand::Rng::with_seed(1));
    poller.handle(now(), services(&[]));
    assert_eq!((poller.poll_action(), poller.poll_timeout()), (None, None));
}

#[test]
fn uses_hasten_only_polls_that_get_answers() {
    for (answer, pause) in [(SERVING, POLL_EVERY), (Answer::Absent, POLL_RARELY)] {
        let mut clocked = Clocked::new(&[""]);
        assert_eq!(clocked.round(answer), [stored(answer), Action::Release]);
        clocked.pauses_for(pause);
    }
}

#[test]
fn calls_wait_for_the_round_after_an_idle_time() {
    let mut clocked = Clocked::new(&[""]);
    clocked.round(SERVING);
    assert_eq!(clocked.wait(), (STALE_AFTER, vec![Action::MarkStale(MS)]));
    assert_eq!(clocked.on(Event::Used), [Action::Connect]);
    let ended = [stored(NOT_SERVING), Action::Release, Action::MarkFresh];
    assert_eq!(clocked.round(NOT_SERVING), ended);
}

#[test]
fn calls_do_not_wait_long_for_a_connection() {
    let mut clocked = Clocked::new(&[""]);
    clocked.round(SERVING);
    clocked.wait();
    clocked.on(Event::Used);
    assert_eq!(clocked.wait(), (MAX_WAIT, vec![Action::MarkFresh]));
    assert_eq!(clocked.poller.poll_timeout(), None);
}

#[test]
fn a_service_that_is_added_during_a_round_starts_another() {
    let mut clocked = Clocked::new(&[""]);
    let check = clocked.connect();
    assert_eq!(clocked.on(services(&["", "shop"])), []);
    let ended = clocked.on(Event::Answered(check, SERVING));
    assert_eq!(ended, [stored(SERVING), Action::Release, Action::Connect]);
    let next = clocked.round(SERVING);
    assert!(matches!(&next[1], Action::Call(_, _, name) if &**name == "shop"));
}

#[test]
fn a_closed_connection_ends_the_round_and_the_pause() {
    let mut clocked = Clocked::new(&["", "shop"]);
    let check = clocked.connect();
    clocked.on(Event::Closed);
    let ended = clocked.on(Event::Answered(check, SERVING));
    assert_eq!(ended, [stored(SERVING), Action::Release]);
    assert_eq!(clocked.wait(), (MIN_PAUSE, vec![Action::Connect]));
}

#[test]
fn polls_that_break_their_connections_back_off() {
    let mut clocked = Clocked::new(&[""]);
    for pause in [MIN_PAUSE, 4 * SECOND, 16 * SECOND, POLL_RARELY] {
        let check = clocked.connect();
        clocked.on(Event::Closed);
        let watch = called(
            &clocked.on(Event::Answered(check, Answer::Silent)),
            Method::Watch,
        );
        clocked.on(Event::Answered(watch, Answer::Silent));
        clocked.pauses_for(pause);
    }
}

#[test]
fn the_first_verdict_cancels_the_other_call() {
    let mut clocked = Clocked::new(&[""]);
    let (check, watch) = clocked.slow_round();
    assert_eq!(
        clocked.on(Event::Answered(check, SERVING))[0],
        Action::Cancel(watch)
    );
    let mut clocked = Clocked::new(&[""]);
    let (check, watch) = clocked.slow_round();
    assert_eq!(
        clocked.on(Event::Answered(watch, NOT_SERVING))[0],
        Action::Cancel(check)
    );
}

#[test]
fn an_overtaken_check_can_overrule_serving() {
    for (late, next) in [(SERVING, Method::Watch), (NOT_SERVING, Method::Check)] {
        let mut clocked = Clocked::new(&[""]);
        let (check, watch) = clocked.slow_round();
        let ended = [Action::LogSwitchToWatch, stored(SERVING), Action::Release];
        assert_eq!(clocked.on(Event::Answered(watch, SERVING)), ended);
        assert_eq!(clocked.on(Event::Answered(check, late)), []);
        clocked.pauses_for(POLL_EVERY);
        called(&clocked.on(Event::Connected(0)), next);
    }
}

#[test]
fn an_absent_watch_beside_a_failing_check_is_not_called_again() {
    let mut clocked = Clocked::new(&[""]);
    let (check, watch) = clocked.slow_round();
    assert_eq!(clocked.on(Event::Answered(watch, Answer::Absent)), []);
    let ended = [stored(Answer::Failed), Action::Release];
    assert_eq!(clocked.on(Event::Answered(check, Answer::Failed)), ended);
    clocked.pauses_for(16 * SECOND);
    assert_eq!(clocked.round(Answer::Failed), ended);
}
