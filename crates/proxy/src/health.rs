//! ferry's own `grpc.health.v1`: whether a call made now would be served.
//!
//! In front of a remote upstream, health is the upstream's to tell unless the policy says
//! otherwise. Other proxies do the same: a client that asks through one means the service
//! behind it. `health: own` is for those that ask about the sidecar itself, a kubelet above
//! all. A group within this process has nobody else to answer for it.

use std::{
    collections::HashSet,
    pin::Pin,
    sync::{Arc, Mutex, MutexGuard},
    time::Duration,
};

use arc_swap::ArcSwap;
use ferry_layers::lock::lock;
use futures_util::{Stream, stream};
use tokio::{
    sync::watch,
    time::{MissedTickBehavior, interval},
};
use tonic::{Request, Response, Status, service::Routes};
use tonic_health::pb::{
    HealthCheckRequest, HealthCheckResponse,
    health_check_response::ServingStatus,
    health_server::{Health, HealthServer},
};

use crate::call::status::excerpt;

/// The beginning of the paths of its methods.
pub const PREFIX: &str = "/grpc.health.v1.Health/";

/// Most bytes of a request, which is only the name of a service.
const REQUEST: usize = 4 << 10;

/// How often ferry checks whether those who watch must be told of a change.
const CHECK_EVERY: Duration = Duration::from_millis(200);

/// Whether calls are served.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ServingState {
    /// Calls are served.
    Serving,
    /// They would not be: there is no upstream, or no leader.
    NotServing,
    /// No more calls are taken.
    Draining,
}

impl ServingState {
    const fn status(self) -> ServingStatus {
        match self {
            Self::Serving => ServingStatus::Serving,
            Self::NotServing | Self::Draining => ServingStatus::NotServing,
        }
    }
}

/// Tells whether calls are served now.
pub type Readiness = Arc<dyn Fn() -> ServingState + Send + Sync>;

/// The services that the policy knows. A reload changes them, also for those who watch.
pub type Services = Arc<ArcSwap<HashSet<String>>>;

/// Serves the health of the process, whose service is called "", and of `services`.
pub fn routes(readiness: Readiness, services: Services) -> Routes {
    let service = HealthServer::new(HealthService::new(readiness, services))
        .max_decoding_message_size(REQUEST);
    Routes::new(service).prepare()
}

#[derive(Clone)]
struct HealthService {
    watcher: Arc<StateWatcher>,
}

impl HealthService {
    fn new(readiness: Readiness, services: Services) -> Self {
        let watcher = StateWatcher {
            readiness,
            services,
            sender: Mutex::default(),
        };
        Self {
            watcher: Arc::new(watcher),
        }
    }
}

fn is_known(services: &HashSet<String>, service: &str) -> bool {
    service.is_empty() || services.contains(service)
}

fn response(status: ServingStatus) -> HealthCheckResponse {
    HealthCheckResponse {
        status: status.into(),
    }
}

#[tonic::async_trait]
impl Health for HealthService {
    async fn check(
        &self,
        request: Request<HealthCheckRequest>,
    ) -> Result<Response<HealthCheckResponse>, Status> {
        let service = &request.get_ref().service;
        if !is_known(&self.watcher.services.load(), service) {
            let what = format!(
                "service {}: the policy lists none of its methods; ask for \"\", ferry as a whole",
                excerpt(service)
            );
            return Err(Status::not_found(what));
        }
        Ok(Response::new(response((self.watcher.readiness)().status())))
    }

    type WatchStream = Pin<Box<dyn Stream<Item = Result<HealthCheckResponse, Status>> + Send>>;

    async fn watch(
        &self,
        request: Request<HealthCheckRequest>,
    ) -> Result<Response<Self::WatchStream>, Status> {
        let service = request.into_inner().service;
        // The last status that was sent, if any. The outer option is `None` once the drain was
        // reported, which ends the stream: if it went on, it would hold up the drain.
        let last_sent: Option<Option<ServingStatus>> = Some(None);
        let states = self.watcher.subscribe();
        let changes = stream::unfold(
            (last_sent, states, service),
            |(last_sent, mut states, service)| async move {
                let last_sent = last_sent?;
                loop {
                    let (state, services) = states.borrow_and_update().clone();
                    let status = match is_known(&services, &service) {
                        true => state.status(),
                        false => ServingStatus::ServiceUnknown,
                    };
                    let draining = state == ServingState::Draining;
                    if draining || last_sent != Some(status) {
                        let next = (!draining).then_some(Some(status));
                        return Some((Ok(response(status)), (next, states, service)));
                    }
                    // `poll_state` runs for as long as this receiver is here, or until it has
                    // told of the drain.
                    states.changed().await.ok()?;
                }
            },
        );
        Ok(Response::new(Box::pin(changes)))
    }
}

/// Checks whether calls are served: once for all who watch, and only while somebody does.
struct StateWatcher {
    readiness: Readiness,
    services: Services,
    sender: Mutex<Option<watch::Sender<Seen>>>,
}

/// What those who watch are told by: whether calls are served, and of which services.
type Seen = (ServingState, Arc<HashSet<String>>);

impl StateWatcher {
    fn look(&self) -> Seen {
        ((self.readiness)(), self.services.load_full())
    }

    fn subscribe(self: &Arc<Self>) -> watch::Receiver<Seen> {
        let mut shared = self.lock();
        if let Some(sender) = &*shared {
            return sender.subscribe();
        }
        let (sender, states) = watch::channel(self.look());
        *shared = Some(sender);
        tokio::spawn(Arc::clone(self).poll_state());
        states
    }

    async fn poll_state(self: Arc<Self>) {
        let mut checks = interval(CHECK_EVERY);
        checks.set_missed_tick_behavior(MissedTickBehavior::Delay);
        loop {
            checks.tick().await;
            let seen = self.look();
            let state = seen.0;
            let mut shared = self.lock();
            let Some(sender) = shared.as_ref().filter(|sender| !sender.is_closed()) else {
                *shared = None;
                return;
            };
            sender.send_if_modified(|last| std::mem::replace(last, seen.clone()) != seen);
            if state == ServingState::Draining {
                *shared = None; // there is nothing to come
                return;
            }
        }
    }

    fn lock(&self) -> MutexGuard<'_, Option<watch::Sender<Seen>>> {
        lock(&self.sender)
    }
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::{AtomicU32, Ordering};

    use futures_util::StreamExt;
    use tokio::{task::JoinSet, time::sleep};

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn however_many_watch_somebody_looks_once_for_all_and_then_no_more() {
        const LOOKS: u32 = 50;
        let asked = Arc::<AtomicU32>::default();
        let counted = Arc::clone(&asked);
        let own = HealthService::new(
            Arc::new(move || {
                counted.fetch_add(1, Ordering::Relaxed);
                ServingState::Serving
            }),
            Services::default(),
        );
        let mut watching = JoinSet::new();
        for _ in 0..100 {
            let watch = own.watch(Request::new(HealthCheckRequest::default())).await;
            let mut changes = watch.expect("it can be watched").into_inner();
            watching.spawn(async move { while changes.next().await.is_some() {} });
        }
        sleep(CHECK_EVERY * LOOKS).await;
        let looked = asked.swap(0, Ordering::Relaxed);
        assert!((LOOKS..LOOKS + 3).contains(&looked), "{looked}");
        watching.shutdown().await;
        sleep(CHECK_EVERY * LOOKS).await;
        assert!(asked.load(Ordering::Relaxed) < 3, "nobody watches");
    }
}
