//! Decides whether an address's verdict on one service comes from Check or from the first message
//! of Watch. `poll.rs` orders the calls. Pure logic, with no clock or IO.
//!
//! gRPC clients with health checking call only Watch (gRFC A17), so a server may require
//! credentials for Check, or let Check run long. But a handwritten Watch may ignore cancellation,
//! and each poll then leaks one of the server's threads. So ferry calls Watch only if Check gives
//! no verdict.

use std::time::{Duration, Instant};

use tonic::Code;
use tonic_health::pb::health_check_response::ServingStatus;

/// If Check has never worked and has not answered within this time, Watch is called too. A
/// kubelet's probe has the same timeout.
pub(super) const SLOW_CHECK: Duration = Duration::from_secs(1);
/// How long a method is skipped while the other one is polled.
const SKIP_FOR: Duration = Duration::from_secs(60);

/// The outcome of one call of the health service.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Answer {
    Verdict(ServingStatus),
    /// The server does not implement the method.
    Absent,
    /// The method needs credentials.
    Refused,
    /// Any other error, which may be transient.
    Failed,
    /// The call hung or broke off.
    Silent,
}

impl Answer {
    pub(super) const fn of(reply: Option<Result<ServingStatus, Code>>) -> Self {
        match reply {
            Some(Ok(status)) => Self::Verdict(status),
            Some(Err(Code::NotFound)) => Self::Verdict(ServingStatus::ServiceUnknown),
            Some(Err(Code::Unimplemented)) => Self::Absent,
            Some(Err(Code::Unauthenticated | Code::PermissionDenied)) => Self::Refused,
            None | Some(Err(Code::DeadlineExceeded | Code::Cancelled)) => Self::Silent,
            Some(Err(_)) => Self::Failed,
        }
    }

    pub(super) const fn is_verdict(self) -> bool {
        matches!(self, Self::Verdict(_))
    }

    /// Returns whether Watch is worth trying after a Check with this outcome.
    const fn needs_watch(self) -> bool {
        matches!(self, Self::Refused | Self::Failed | Self::Silent)
    }
}

/// The result of a poll.
#[derive(Clone, Copy, Debug)]
pub(super) struct Polled {
    pub(super) answer: Answer,
    /// The duration of those calls that the next poll will repeat. It determines the pause.
    pub(super) took: Duration,
}

/// Where the verdicts on one service at one address come from.
///
/// Check *has worked* if it has ever returned a quick verdict, or a late NOT_SERVING. If such a
/// Check is slow later, the server is in trouble, and the poll waits for Check. A Watch might cost
/// that server a thread, or be a stub that always reports SERVING.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Source {
    /// Check is polled, and Watch is called if Check gives no verdict.
    Check {
        has_worked: bool,
        /// Until this time, a Check that ends as `Failed` is not followed by a Watch.
        skip_watch_until: Option<Instant>,
    },
    /// A working Check has begun to fail. It is still polled, and whenever it fails, the `verdict`
    /// that Watch gave at the time `asked` is reused. After [`SKIP_FOR`], Watch is asked again.
    StandIn { verdict: Answer, asked: Instant },
    /// Watch is polled instead of Check.
    Watch {
        has_check_worked: bool,
        retry_check_at: Instant,
    },
}

/// What the calls of a [`Step`] returned.
#[derive(Clone, Copy, Debug)]
pub(super) enum Event {
    Checked(Polled),
    Watched(Polled),
    /// Watch returned this verdict while a slow Check was still running.
    Overtook(Polled),
    WatchedAfterCheck {
        checked: Polled,
        watched: Polled,
    },
}

/// What a poll does next.
#[derive(Clone, Copy, Debug)]
pub(super) enum Step {
    /// Call Check. With `watch_if_slow`, also call Watch once Check has taken [`SLOW_CHECK`].
    Check {
        watch_if_slow: bool,
    },
    Watch,
    /// Call Watch, since Check has returned this instead of a verdict.
    WatchAfterCheck(Polled),
    /// The poll ends with this result.
    Done(Polled),
}

impl Default for Source {
    fn default() -> Self {
        Self::check(false)
    }
}

impl Source {
    const fn check(has_worked: bool) -> Self {
        Self::Check {
            has_worked,
            skip_watch_until: None,
        }
    }

    const fn has_check_worked(self) -> bool {
        match self {
            Self::Check { has_worked, .. } => has_worked,
            Self::StandIn { .. } => true,
            Self::Watch {
                has_check_worked, ..
            } => has_check_worked,
        }
    }

    /// Returns the first step of a poll. While Watch replaces Check, a due retry of Check is
    /// postponed unless `may_be_slow` is set.
    pub(super) fn begin(&mut self, now: Instant, may_be_slow: bool) -> Step {
        match *self {
            Self::Watch { retry_check_at, .. } if now < retry_check_at || !may_be_slow => {
                Step::Watch
            }
            _ => self.call_check(),
        }
    }

    /// Returns the step that follows `event`.
    pub(super) fn next(&mut self, now: Instant, event: Event) -> Step {
        match event {
            Event::Checked(checked) => self.after_check(now, checked),
            Event::Watched(watched) if watched.answer.is_verdict() => Step::Done(watched),
            Event::Watched(_) => self.call_check(),
            Event::Overtook(watched) => Step::Done(self.switch_to_watch(now, watched)),
            Event::WatchedAfterCheck { checked, watched } => {
                Step::Done(self.after_both(now, checked, watched))
            }
        }
    }

    /// Records the `answer` of a Check that Watch had overtaken. Polling returns to Check if it
    /// says NOT_SERVING, since Watch may be a stub.
    pub(super) fn on_late_check(&mut self, answer: Answer) {
        if answer == Answer::Verdict(ServingStatus::NotServing) {
            *self = Self::check(true);
        }
    }

    fn call_check(&mut self) -> Step {
        let has_worked = self.has_check_worked();
        if matches!(self, Self::Watch { .. }) {
            *self = Self::check(has_worked);
        }
        Step::Check {
            watch_if_slow: !has_worked,
        }
    }

    fn after_check(&mut self, now: Instant, checked: Polled) -> Step {
        if matches!(*self, Self::StandIn { asked, .. } if now >= asked + SKIP_FOR) {
            if matches!(checked.answer, Answer::Failed | Answer::Silent) {
                return Step::WatchAfterCheck(checked);
            }
            *self = Self::check(true);
        }
        let answer = checked.answer;
        match self {
            Self::Check {
                has_worked,
                skip_watch_until,
            } => {
                *has_worked |= answer.is_verdict() && checked.took < SLOW_CHECK;
                if answer == Answer::Failed && skip_watch_until.is_some_and(|until| now < until) {
                    return Step::Done(checked);
                }
            }
            Self::StandIn { verdict, .. } if matches!(answer, Answer::Failed | Answer::Silent) => {
                return Step::Done(Polled {
                    answer: *verdict,
                    ..checked
                });
            }
            Self::StandIn { .. } | Self::Watch { .. } => {}
        }
        if answer.needs_watch() {
            Step::WatchAfterCheck(checked)
        } else {
            Step::Done(checked)
        }
    }

    /// Returns the result of a poll in which Check gave no verdict and Watch was called. Also
    /// decides which method the next poll uses.
    fn after_both(&mut self, now: Instant, checked: Polled, watched: Polled) -> Polled {
        // Keep the last verdict until Watch gives another.
        if let Self::StandIn { verdict, asked } = self
            && !watched.answer.is_verdict()
            && checked.answer != Answer::Refused
        {
            *asked = now;
            return Polled {
                answer: *verdict,
                ..checked
            };
        }
        let has_worked = self.has_check_worked();
        match (checked.answer, watched.answer) {
            // Check's failure may be transient, so the next poll starts with Check again.
            (failure, Answer::Verdict(_))
                if failure == Answer::Failed || failure == Answer::Silent && has_worked =>
            {
                if has_worked {
                    *self = Self::StandIn {
                        verdict: watched.answer,
                        asked: now,
                    };
                }
                Polled {
                    took: checked.took + watched.took,
                    ..watched
                }
            }
            (_, Answer::Verdict(_)) => self.switch_to_watch(now, watched),
            // Only Watch can give a verdict here. `Silent` makes the poller retry it with backoff.
            (Answer::Refused, Answer::Failed | Answer::Silent) => Polled {
                answer: Answer::Silent,
                ..watched
            },
            (Answer::Failed, Answer::Absent | Answer::Refused | Answer::Silent) => {
                *self = Self::Check {
                    has_worked,
                    skip_watch_until: Some(now + SKIP_FOR),
                };
                checked
            }
            _ => checked,
        }
    }

    fn switch_to_watch(&mut self, now: Instant, watched: Polled) -> Polled {
        *self = Self::Watch {
            has_check_worked: self.has_check_worked(),
            retry_check_at: now + SKIP_FOR,
        };
        watched
    }
}

#[cfg(test)]
mod tests {
    use ferry_layers::internal::now;

    use super::{Answer::*, *};
    use crate::upstream::pool::health_checks::ask::Method;

    const SERVING: Answer = Verdict(ServingStatus::Serving);
    const NOT_SERVING: Answer = Verdict(ServingStatus::NotServing);
    const CHECK: &[Method] = &[Method::Check];
    const WATCH: &[Method] = &[Method::Watch];
    const BOTH: &[Method] = &[Method::Check, Method::Watch];

    /// A source, and the time from which the tests count seconds.
    struct Polls(Source, Instant);

    impl Polls {
        fn new() -> Self {
            Self(Source::default(), now())
        }

        /// Polls at `second`, and asserts which methods are called and what the poll returns. A
        /// `Silent` Check hangs; all other answers come at once.
        #[track_caller]
        fn at(&mut self, second: u64, [check, watch]: [Answer; 2], calls: &[Method], is: Answer) {
            let now = self.1 + Duration::from_secs(second);
            let took = Duration::ZERO;
            let [checked, watched] = [check, watch].map(|answer| Polled { answer, took });
            let (mut called, mut step) = (Vec::new(), self.0.begin(now, true));
            let polled = loop {
                let (methods, event) = match step {
                    Step::Check { watch_if_slow } if watch_if_slow && check == Silent => {
                        (BOTH, Event::Overtook(watched))
                    }
                    Step::Check { .. } => (CHECK, Event::Checked(checked)),
                    Step::Watch => (WATCH, Event::Watched(watched)),
                    Step::WatchAfterCheck(checked) => {
                        (WATCH, Event::WatchedAfterCheck { checked, watched })
                    }
                    Step::Done(polled) => break polled,
                };
                called.extend_from_slice(methods);
                step = self.0.next(now, event);
            };
            assert_eq!((&called[..], polled.answer), (calls, is));
        }
    }

    #[test]
    fn watch_replaces_a_refused_or_slow_check_for_a_minute() {
        for check in [Refused, Silent] {
            let mut polls = Polls::new();
            polls.at(0, [check, SERVING], BOTH, SERVING);
            polls.at(59, [check, NOT_SERVING], WATCH, NOT_SERVING);
            polls.at(60, [SERVING, NOT_SERVING], CHECK, SERVING);
        }
    }

    #[test]
    fn a_late_not_serving_brings_check_back() {
        let mut polls = Polls::new();
        polls.at(0, [Silent, SERVING], BOTH, SERVING);
        polls.0.on_late_check(SERVING);
        polls.at(1, [NOT_SERVING, SERVING], WATCH, SERVING);
        polls.0.on_late_check(NOT_SERVING);
        polls.at(2, [NOT_SERVING, SERVING], CHECK, NOT_SERVING);
    }

    #[test]
    fn watch_follows_each_failure_of_a_check_that_never_worked() {
        let mut polls = Polls::new();
        polls.at(0, [Failed, SERVING], BOTH, SERVING);
        polls.at(1, [Failed, NOT_SERVING], BOTH, NOT_SERVING);
    }

    #[test]
    fn one_watch_a_minute_stands_in_for_a_check_that_begins_to_fail() {
        for check in [Failed, Silent] {
            let mut polls = Polls::new();
            polls.at(0, [SERVING, SERVING], CHECK, SERVING);
            polls.at(1, [check, NOT_SERVING], BOTH, NOT_SERVING);
            polls.at(2, [check, SERVING], CHECK, NOT_SERVING);
            polls.at(3, [SERVING, SERVING], CHECK, SERVING);
            polls.at(60, [check, SERVING], CHECK, NOT_SERVING);
            polls.at(61, [check, SERVING], BOTH, SERVING);
            polls.at(62, [check, NOT_SERVING], CHECK, SERVING);
        }
    }

    #[test]
    fn a_stand_in_outlasts_a_watch_that_gives_no_verdict() {
        for watch in [Failed, Silent] {
            let mut polls = Polls::new();
            polls.at(0, [SERVING, SERVING], CHECK, SERVING);
            polls.at(1, [Failed, NOT_SERVING], BOTH, NOT_SERVING);
            polls.at(61, [Failed, watch], BOTH, NOT_SERVING);
            polls.at(62, [Failed, SERVING], CHECK, NOT_SERVING);
            polls.at(121, [Failed, SERVING], BOTH, SERVING);
        }
    }

    #[test]
    fn an_absent_check_means_no_health_service() {
        Polls::new().at(0, [Absent, NOT_SERVING], CHECK, Absent);
    }
}
