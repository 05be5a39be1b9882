//! Drives the [`Poller`] of one address: makes its calls, publishes its results, and reports what
//! happens. It takes no decisions.

use std::{
    future::{pending, poll_fn},
    sync::{Arc, atomic::Ordering},
    task::Poll,
    time::Instant,
};

use ferry_layers::internal::now;
use futures_util::{FutureExt as _, future::BoxFuture};
use tokio::time::{sleep_until, timeout};

use super::{
    ask::{POLL_TIMEOUT, ask},
    messages::{Action, CallId, Event},
    poller::Poller,
    services::PolledServices,
    source::Answer,
    staleness::StaleGuard,
};
use crate::upstream::pool::{Connection, ConnectionPool};

/// Polls the `services` at the address of `pool`, until the future is dropped.
pub(crate) async fn poll_health(pool: &ConnectionPool, services: PolledServices) {
    let mut names = services.names.subscribe();
    names.mark_changed();
    let mut poller = Poller::new(fastrand::Rng::new());
    let mut driver = Driver {
        pool,
        services: &services,
        connecting: None,
        connection: None,
        closed: None,
        used: None,
        calls: Vec::new(),
        stale: None,
    };
    loop {
        let event = tokio::select! {
            // The poller must know of a closed connection before it sees the calls on it fail.
            biased;
            Ok(()) = names.changed() => Event::Services {
                names: names.borrow_and_update().clone(),
                may_watch: services.is_watched.load(Ordering::Acquire),
            },
            () = once(&mut driver.closed) => Event::Closed,
            () = once(&mut driver.used) => Event::Used,
            connection = once(&mut driver.connecting) => driver.on_connected(connection),
            (id, answer) = next_answer(&mut driver.calls) => Event::Answered(id, answer),
            () = until(poller.poll_timeout()) => Event::Timeout,
        };
        poller.handle(now(), event);
        while let Some(action) = poller.poll_action() {
            driver.perform(action);
        }
    }
}

/// The IO that a poller has in progress.
struct Driver<'a> {
    pool: &'a ConnectionPool,
    services: &'a PolledServices,
    connecting: Option<BoxFuture<'a, Arc<Connection>>>,
    /// The connection of the current round.
    connection: Option<Arc<Connection>>,
    /// Completes when the latest round's connection closes. It does not keep that connection open.
    closed: Option<BoxFuture<'a, ()>>,
    /// Completes at the first use after the latest round got its connection.
    used: Option<BoxFuture<'a, ()>>,
    /// The open calls, oldest first.
    calls: Vec<(CallId, BoxFuture<'a, Answer>)>,
    stale: Option<StaleGuard<'a>>,
}

impl Driver<'_> {
    fn on_connected(&mut self, connection: Arc<Connection>) -> Event {
        let state = Arc::clone(&connection.state);
        self.closed = Some(async move { state.closed().await }.boxed());
        let mut used = self.services.next_use();
        // This cannot fail, since `services` owns the sender.
        self.used = Some(async move { _ = used.changed().await }.boxed());
        Event::Connected(self.connection.insert(connection).id)
    }

    fn perform(&mut self, action: Action) {
        let (pool, services) = (self.pool, self.services);
        let upstream = &pool.target;
        match action {
            Action::Connect => self.connecting = Some(pool.connection_for_checks().boxed()),
            Action::Call(id, method, service) => {
                let connection = self.connection.clone().expect("a round has a connection");
                let call = async move {
                    let reply = ask(pool, &connection, method, &service);
                    Answer::of(timeout(POLL_TIMEOUT, reply).await.ok().flatten())
                };
                self.calls.push((id, call.boxed()));
            }
            Action::Cancel(cancelled) => self.calls.retain(|(id, _)| *id != cancelled),
            Action::Store(service, answer) => {
                let is_watched = services.has_watcher(&service);
                pool.health.store(upstream, &service, answer, is_watched);
            }
            Action::Release => self.connection = None,
            Action::MarkStale(took) => {
                self.stale = Some(pool.staleness.begin(took, &services.stale));
            }
            Action::MarkFresh => drop(self.stale.take()),
            Action::LogSwitchToWatch => {
                tracing::debug!(%upstream, "the health Check is refused or slow: polling Watch");
            }
        }
    }
}

/// Waits for the future in `slot`, and then empties the slot. Never completes if it is empty.
async fn once<T>(slot: &mut Option<BoxFuture<'_, T>>) -> T {
    let Some(future) = slot else {
        return pending().await;
    };
    let output = future.await;
    *slot = None;
    output
}

/// Waits until one of the `calls` ends, and removes it. The oldest is preferred: after a stall of
/// the server, both a Check and the Watch beside it may be ready, and the Check must count.
async fn next_answer(calls: &mut Vec<(CallId, BoxFuture<'_, Answer>)>) -> (CallId, Answer) {
    poll_fn(|cx| {
        for index in 0..calls.len() {
            if let Poll::Ready(answer) = calls[index].1.poll_unpin(cx) {
                return Poll::Ready((calls.remove(index).0, answer));
            }
        }
        Poll::Pending
    })
    .await
}

async fn until(time: Option<Instant>) {
    match time {
        Some(time) => sleep_until(time.into()).await,
        None => pending().await,
    }
}
