//! Polls one service at one address for `poll_health`. It calls Check and Watch as its [`Source`]
//! decides, and times the calls.

use std::{
    pin::{Pin, pin},
    sync::Arc,
};

use ferry_layers::internal::now;
use futures_util::FutureExt as _;
use tokio::{task::JoinHandle, time::timeout};
use tonic_health::pb::health_check_response::ServingStatus;

use super::{
    ask::{Method, POLL_TIMEOUT, ask},
    source::{Answer, Event, Polled, SLOW_CHECK, Source, Step},
};
use crate::upstream::pool::{Connection, Target};

/// The service and the address that a poll asks.
#[derive(Clone)]
pub(super) struct Subject {
    pub(super) connection: Arc<Connection>,
    pub(super) target: Target,
    pub(super) service: Arc<str>,
}

impl Subject {
    /// Calls `method` with a timeout, and measures how long the call takes.
    async fn call(self, method: Method) -> Polled {
        let began = now();
        let reply = ask(&self.connection, &self.target, method, &self.service);
        let reply = timeout(POLL_TIMEOUT, reply).await;
        Polled {
            answer: Answer::of(reply.ok().flatten()),
            took: now() - began,
        }
    }
}

/// The state that the polls of one service at one address share.
#[derive(Debug, Default)]
pub(super) struct Poller {
    source: Source,
    /// A slow Check that was still running when Watch answered. It ends within [`POLL_TIMEOUT`].
    overtaken: Option<JoinHandle<Polled>>,
}

impl Poller {
    /// Returns whether a poll may return an earlier verdict of Watch, because Check is failing.
    pub(super) const fn has_stand_in(&self) -> bool {
        matches!(self.source, Source::StandIn { .. })
    }

    /// Polls with Check only. That applies until one of ferry's clients has called Watch itself.
    pub(super) async fn check(&mut self, subject: Subject) -> Polled {
        let checked = subject.call(Method::Check).await;
        self.source.next(now(), Event::Checked(checked));
        checked
    }

    /// Polls with Check, and falls back on Watch. [`Source::begin`] explains `may_be_slow`.
    pub(super) async fn poll(&mut self, subject: Subject, may_be_slow: bool) -> Polled {
        let overtaken = self.overtaken.take_if(|check| check.is_finished());
        if let Some(Ok(checked)) = overtaken.and_then(JoinHandle::now_or_never) {
            self.source.on_late_check(checked.answer);
        }
        let call = |method| subject.clone().call(method);
        // If this Watch has begun beside a slow Check, it is also the Watch that follows the Check.
        let mut watch = pin!(call(Method::Watch));
        let mut step = self.source.begin(now(), may_be_slow);
        loop {
            let event = match step {
                Step::Done(polled) => return polled,
                Step::Watch => Event::Watched(call(Method::Watch).await),
                Step::WatchAfterCheck(checked) => {
                    let watched = watch.as_mut().await;
                    Event::WatchedAfterCheck { checked, watched }
                }
                Step::Check { watch_if_slow } => {
                    let mut check = Box::pin(call(Method::Check));
                    match first_of(check.as_mut(), watch.as_mut(), watch_if_slow).await {
                        Event::Overtook(watched) if !watched.answer.is_verdict() => {
                            return check.await;
                        }
                        Event::Overtook(watched) => {
                            if watched.answer != Answer::Verdict(ServingStatus::NotServing) {
                                self.overtaken = Some(tokio::spawn(check));
                            }
                            Event::Overtook(watched)
                        }
                        checked => checked,
                    }
                }
            };
            let was_watching = matches!(self.source, Source::Watch { .. });
            step = self.source.next(now(), event);
            if !was_watching && matches!(self.source, Source::Watch { .. }) {
                let upstream = &subject.target;
                tracing::debug!(%upstream, "the health Check is refused or slow: polling Watch");
            }
        }
    }
}

/// Waits for `check`. With `watch_if_slow`, also starts `watch` after [`SLOW_CHECK`], and returns
/// the result that comes first.
async fn first_of(
    mut check: Pin<&mut impl Future<Output = Polled>>,
    watch: Pin<&mut impl Future<Output = Polled>>,
    watch_if_slow: bool,
) -> Event {
    if let Ok(checked) = timeout(SLOW_CHECK, check.as_mut()).await {
        return Event::Checked(checked);
    }
    tokio::select! {
        biased; // after a stall of the server, both may be ready
        checked = check => Event::Checked(checked),
        watched = watch, if watch_if_slow => Event::Overtook(watched),
    }
}
