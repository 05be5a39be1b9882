//! Polls one service at one address for the `Poller`. It starts and cancels the calls that its
//! [`Source`] asks for, and times them. PURE.

use std::{sync::Arc, time::Instant};

use tonic_health::pb::health_check_response::ServingStatus;

use super::{
    ask::Method,
    messages::{Action, Actions, CallId},
    source::{Answer, Event, Polled, SLOW_CHECK, Source, Step},
};

/// A call that has not ended.
#[derive(Clone, Copy, Debug)]
struct Call {
    id: CallId,
    began: Instant,
}

impl Call {
    fn ended(self, now: Instant, answer: Answer) -> Polled {
        let took = now - self.began;
        Polled { answer, took }
    }
}

/// What a poll is waiting for.
#[derive(Clone, Copy, Debug)]
enum Stage {
    /// No poll is in progress.
    Idle,
    Checking {
        check: Call,
        beside: Beside,
    },
    /// `checked` is the result of the Check that this Watch follows, if there was one.
    Watching {
        watch: Call,
        checked: Option<Polled>,
    },
}

/// The Watch that runs beside a slow Check. It is also the Watch that follows that Check.
#[derive(Clone, Copy, Debug)]
enum Beside {
    None,
    DueAt(Instant),
    Running(Call),
    /// The Watch has ended without a verdict.
    Ended(Polled),
}

/// The polls of one service at one address.
#[derive(Debug)]
pub(super) struct Service {
    pub(super) name: Arc<str>,
    source: Source,
    stage: Stage,
    /// Whether the current poll may call Watch.
    may_watch: bool,
    /// A slow Check that was still running when Watch answered.
    overtaken: Option<CallId>,
}

impl Service {
    pub(super) fn new(name: Arc<str>) -> Self {
        Self {
            name,
            source: Source::default(),
            stage: Stage::Idle,
            may_watch: false,
            overtaken: None,
        }
    }

    /// Returns whether a poll may return an earlier verdict of Watch, because Check is failing.
    pub(super) const fn has_stand_in(&self) -> bool {
        matches!(self.source, Source::StandIn { .. })
    }

    /// Begins a poll. Without `may_watch`, it calls only Check. [`Source::begin`] explains
    /// `may_be_slow`.
    pub(super) fn begin(
        &mut self,
        now: Instant,
        may_watch: bool,
        may_be_slow: bool,
        actions: &mut Actions,
    ) {
        self.may_watch = may_watch;
        let step = if may_watch {
            self.source.begin(now, may_be_slow)
        } else {
            Step::Check {
                watch_if_slow: false,
            }
        };
        self.take_step(now, step, Beside::None, actions);
    }

    /// Returns when a Watch is due beside a slow Check.
    pub(super) const fn timeout(&self) -> Option<Instant> {
        match self.stage {
            Stage::Checking {
                beside: Beside::DueAt(due),
                ..
            } => Some(due),
            _ => None,
        }
    }

    /// Starts the Watch beside a slow Check, if it is due.
    pub(super) fn on_time(&mut self, now: Instant, actions: &mut Actions) {
        if let Stage::Checking { check, .. } = self.stage
            && self.timeout().is_some_and(|due| due <= now)
        {
            let beside = Beside::Running(self.call(now, Method::Watch, actions));
            self.stage = Stage::Checking { check, beside };
        }
    }

    /// Handles the end of the call `id`, which may be another service's. Returns the result of the
    /// poll if that ends it.
    pub(super) fn on_answer(
        &mut self,
        now: Instant,
        id: CallId,
        answer: Answer,
        actions: &mut Actions,
    ) -> Option<Polled> {
        if self.overtaken == Some(id) {
            self.source.on_late_check(answer);
            return None;
        }
        match self.stage {
            Stage::Checking { check, beside } if check.id == id => self.decide(
                now,
                Event::Checked(check.ended(now, answer)),
                beside,
                actions,
            ),
            Stage::Checking {
                check,
                beside: Beside::Running(watch),
            } if watch.id == id => {
                let watched = watch.ended(now, answer);
                if !answer.is_verdict() {
                    let beside = Beside::Ended(watched);
                    self.stage = Stage::Checking { check, beside };
                    return None;
                }
                // Watch may be a stub that always says SERVING, so Check may still overrule it.
                if answer == Answer::Verdict(ServingStatus::NotServing) {
                    actions.push(Action::Cancel(check.id));
                } else {
                    self.overtaken = Some(check.id);
                }
                self.decide(now, Event::Overtook(watched), Beside::None, actions)
            }
            Stage::Watching { watch, checked } if watch.id == id => {
                let watched = watch.ended(now, answer);
                let event = match checked {
                    Some(checked) => Event::WatchedAfterCheck { checked, watched },
                    None => Event::Watched(watched),
                };
                self.decide(now, event, Beside::None, actions)
            }
            _ => None,
        }
    }

    /// Reports `event` to the source, and takes the step that follows.
    fn decide(
        &mut self,
        now: Instant,
        event: Event,
        beside: Beside,
        actions: &mut Actions,
    ) -> Option<Polled> {
        let was_watching = matches!(self.source, Source::Watch { .. });
        let step = self.source.next(now, event);
        if !was_watching && matches!(self.source, Source::Watch { .. }) {
            actions.push(Action::LogSwitchToWatch);
        }
        self.take_step(now, step, beside, actions)
    }

    /// Starts the call for `step`, or returns the result of the poll if it needs no further call.
    fn take_step(
        &mut self,
        now: Instant,
        step: Step,
        beside: Beside,
        actions: &mut Actions,
    ) -> Option<Polled> {
        self.stage = match step {
            Step::Check { watch_if_slow } => Stage::Checking {
                check: self.call(now, Method::Check, actions),
                beside: if watch_if_slow {
                    Beside::DueAt(now + SLOW_CHECK)
                } else {
                    Beside::None
                },
            },
            Step::Watch => Stage::Watching {
                watch: self.call(now, Method::Watch, actions),
                checked: None,
            },
            Step::WatchAfterCheck(checked) if self.may_watch => {
                let watch = match beside {
                    Beside::None | Beside::DueAt(_) => self.call(now, Method::Watch, actions),
                    Beside::Running(watch) => watch,
                    Beside::Ended(watched) => {
                        let event = Event::WatchedAfterCheck { checked, watched };
                        return self.decide(now, event, Beside::None, actions);
                    }
                };
                let checked = Some(checked);
                Stage::Watching { watch, checked }
            }
            Step::WatchAfterCheck(polled) | Step::Done(polled) => {
                if let Beside::Running(watch) = beside {
                    actions.push(Action::Cancel(watch.id));
                }
                self.stage = Stage::Idle;
                return Some(polled);
            }
        };
        None
    }

    fn call(&self, now: Instant, method: Method, actions: &mut Actions) -> Call {
        Call {
            id: actions.call(method, &self.name),
            began: now,
        }
    }
}
