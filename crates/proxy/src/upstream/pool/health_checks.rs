//! Active health checks through `grpc.health.v1`. [`poll_health`] polls one address for the load
//! balancer, and [`check_health`] asks all addresses on behalf of a client's Check.
//!
//! A *verdict* is the serving status that an address reports for a service. A *round* is one poll
//! of each service at one address. A *use* is a call, or a client's Watch, that depends on the
//! verdicts. Without uses, an address is polled only about once a minute.
//!
//! ferry keeps no Watch stream open, since a synchronous server spends a thread on each stream. The
//! policy does not say whether the upstream has a health service. So only an explicit verdict diverts
//! calls, and no call waits for the first one.

mod ask;
mod health;
mod pauses;
mod poll;
mod services;
mod source;
mod staleness;

use std::{
    sync::{Arc, atomic::Ordering},
    time::Duration,
};

use futures_util::{StreamExt as _, stream::FuturesUnordered};
use tokio::time::{sleep, timeout};
use tonic::Code;
use tonic_health::pb::health_check_response::ServingStatus;

use self::{
    ask::{Method, ask},
    pauses::{Outcome, POLL_EVERY, POLL_RARELY, Pauses, Round, RoundScope},
    poll::{Poller, Subject},
    services::MAX_SERVICES,
    source::Answer,
    staleness::{MAX_WAIT, STALE_AFTER, refresh},
};
pub(super) use self::{
    health::Health,
    services::PolledServices,
    staleness::{Staleness, until_fresh},
};
use super::{connection::Connection, connection_pool::ConnectionPool};

/// How long an address has to answer a client's Check. It is below a kubelet's timeout of one
/// second.
const CHECK_TIMEOUT: Duration = Duration::from_millis(800);
/// Pauses vary by this fraction in either direction, so that the sidecars of a fleet do not poll at
/// the same moments.
const JITTER: f64 = 0.2;

/// Polls the `services` at the address of `pool`, one at a time, until the future is dropped.
pub(super) async fn poll_health(pool: &ConnectionPool, services: PolledServices) {
    // `services` owns the senders, so no receiver in this function can fail.
    let mut names = services.names.subscribe();
    _ = names.wait_for(|all| !all.is_empty()).await;
    let mut pauses = Pauses::default();
    let mut pollers = <[Poller; MAX_SERVICES]>::default();
    let (mut has_lost_connection, mut was_closed) = (false, false);
    let mut stale = None;
    loop {
        // Calls may be waiting for the round that refreshes a stale verdict, so it must be quick.
        let may_be_slow = stale.is_none();
        let next_round = async {
            let connection = pool.first_connection().await;
            let used = services.next_use();
            let all = names.borrow_and_update().clone();

            let round = poll_round(
                pool,
                &connection,
                &all,
                &mut pollers,
                &services,
                may_be_slow,
            )
            .await;
            (connection, used, round)
        };
        let (connection, mut used, round) = refresh(stale.take(), next_round).await;
        let state = Arc::clone(&connection.state);
        let is_lost = round.outcome == Outcome::Unanswered && connection.is_closed();
        drop(connection);
        // If the connection is lost in two rounds in a row, the poll itself is probably the cause.
        let is_lost_again = std::mem::replace(&mut has_lost_connection, is_lost) && is_lost;
        let pause = pauses.after(round);
        // If Check is slow and the server keeps replacing its connections, keep the full pause.
        // Otherwise each new connection would cost the server a slow Check.
        let is_slow = round.outcome == Outcome::Answered && pause > POLL_EVERY;
        let pause = jittered(pause);
        let min_pause = if is_slow && was_closed {
            pause
        } else {
            POLL_EVERY / 2
        };
        // Completes once the pause is over and there has been a use. If there is still no use when
        // the verdict is `STALE_AFTER` old, marks the verdict as stale, provided that the last
        // round was quick enough for a call to wait for the next.
        let is_needed = async {
            sleep(pause).await;
            if timeout(STALE_AFTER.saturating_sub(pause), used.changed())
                .await
                .is_ok()
            {
                return;
            }
            if round.has_verdict && round.took <= MAX_WAIT {
                stale = Some(pool.staleness.begin(round.took, &services.stale));
            }
            _ = used.changed().await;
        };
        tokio::select! {
            () = is_needed, if round.outcome != Outcome::Refused => {}
            () = sleep(jittered(POLL_RARELY)) => {}
            _ = names.changed() => {}
            // Poll early if the connection closes, since the next one may reach another replica.
            // Wait at least `min_pause`, since a server may close each connection after its first
            // call.
            _ = async { tokio::join!(state.closed(), sleep(min_pause)) }, if !is_lost_again => {}
        }
        was_closed = state.is_closed();
    }
}

fn jittered(pause: Duration) -> Duration {
    pause.mul_f64(1.0 + JITTER * (2.0 * fastrand::f64() - 1.0))
}

/// Polls each of the `services` once, and stores the verdicts in the pool. Stops early if the
/// connection closes.
async fn poll_round(
    pool: &ConnectionPool,
    connection: &Arc<Connection>,
    services: &[Arc<str>],
    pollers: &mut [Poller],
    shared: &PolledServices,
    may_be_slow: bool,
) -> Round {
    let mut took = Duration::ZERO;
    let mut is_serving = false;
    let (mut has_answer, mut is_silent) = (false, false);
    let (mut has_verdict, mut is_not_serving) = (false, false);
    for (service, poller) in services.iter().zip(pollers) {
        let subject = Subject {
            connection: Arc::clone(connection),
            target: pool.target.clone(),
            service: Arc::clone(service),
        };
        let polled = if shared.is_watched.load(Ordering::Acquire) {
            poller.poll(subject, may_be_slow).await
        } else {
            poller.check(subject).await
        };
        pool.health.store(
            &pool.target,
            service,
            polled.answer,
            shared.has_watcher(service),
        );
        has_verdict |= polled.answer.is_verdict();
        is_not_serving |= polled.answer == Answer::Verdict(ServingStatus::NotServing);
        // A Check that fails quickly does not show what a working one costs.
        is_serving |=
            polled.answer == Answer::Verdict(ServingStatus::Serving) && !poller.has_stand_in();
        took += polled.took;
        match polled.answer {
            Answer::Absent | Answer::Refused => {}
            Answer::Silent => is_silent = true,
            Answer::Verdict(_) | Answer::Failed => has_answer = true,
        }
        if connection.is_closed() {
            break;
        }
    }
    let outcome = if has_answer {
        Outcome::Answered
    } else if is_silent {
        Outcome::Unanswered
    } else {
        Outcome::Refused
    };
    Round {
        outcome,
        scope: RoundScope {
            connection: connection.id,
            services: services.len(),
        },
        took,
        has_verdict,
        is_serving,
        is_not_serving,
    }
}

/// Sends a Check for `service` to each of the `pools` that is not down, and returns the best
/// status.
///
/// Any SERVING wins. Otherwise returns `None` if some address responds without a status, for
/// example because it has no health service, or if no address responds in time.
pub(crate) async fn check_health(
    pools: Vec<Arc<ConnectionPool>>,
    service: &str,
) -> Option<ServingStatus> {
    let reachable = pools.iter().filter(|pool| pool.down().is_none());
    let mut answers: FuturesUnordered<_> = reachable
        .map(|pool| timeout(CHECK_TIMEOUT, check(pool, service)))
        .collect();
    let (mut best, mut has_silent) = (None, false);
    while let Some(answer) = answers.next().await {
        match answer {
            Ok(Some(ServingStatus::Serving)) => return Some(ServingStatus::Serving),
            Ok(Some(ServingStatus::ServiceUnknown)) if best.is_some() => {}
            Ok(Some(status)) => best = Some(status),
            Ok(None) => has_silent = true,
            Err(_) => {}
        }
    }
    if has_silent { None } else { best }
}

/// Sends one Check to the address of `pool`. Returns `None` if the call yields no status.
async fn check(pool: &ConnectionPool, service: &str) -> Option<ServingStatus> {
    let connection = pool.first_connection().await;
    match ask(&connection, &pool.target, Method::Check, service).await? {
        Ok(said) => Some(said),
        Err(Code::NotFound) => Some(ServingStatus::ServiceUnknown),
        Err(Code::Unavailable) => Some(ServingStatus::NotServing),
        Err(_) => None,
    }
}

#[cfg(test)]
mod tests;
