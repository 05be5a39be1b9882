//! Runs a write load in the background of a test, and afterwards checks that no acknowledged
//! session is missing.

use std::{
    collections::{BTreeMap, HashSet},
    net::SocketAddr,
    num::NonZeroU32,
    sync::Arc,
    thread,
    time::Duration,
};

use ferry::internal::bench::{
    Acknowledged, AfterTimeout, Arrivals, Deadline, Form, Load, LoadError, LoadPlan, Progress,
    Rate, Sessions,
};

use super::{client::Line, until_counted};

/// The number of callers in a closed-loop load.
const CALLERS: NonZeroU32 = NonZeroU32::new(64).expect("64 is not zero");
/// The number of callers in a paced load. It is large so that slow replies do not reduce the rate.
const MANY: NonZeroU32 = NonZeroU32::new(4_000).expect("4,000 is not zero");
const CONNECTIONS: NonZeroU32 = NonZeroU32::new(4).expect("4 is not zero");
/// The size of a session's value, large enough that no two values are equal by chance.
const VALUE_BYTES: usize = 64;
/// Roughly how many sessions are also read back by client id. All sessions are checked against the
/// full list.
const BY_NAME: u64 = 50;

/// A running load of legacy calls with one session each. It runs until it is stopped.
pub(crate) struct Loading {
    sessions: Sessions,
    progress: Arc<Progress>,
    load: thread::JoinHandle<(Acknowledged, BTreeMap<String, u64>)>,
}

/// The outcome of a stopped load.
pub(crate) struct Loaded {
    pub(crate) sessions: Sessions,
    pub(crate) acknowledged: Acknowledged,
    /// The number of failed calls, by status and message.
    pub(crate) errors: BTreeMap<String, u64>,
}

impl Loading {
    /// Starts a closed-loop load whose client ids begin with `prefix`.
    pub(crate) fn start(target: SocketAddr, prefix: &str) -> Self {
        Self::paced(target, prefix, None)
    }

    /// Starts a load like `start`. If `rate` is given, that many calls start per second, whether or
    /// not earlier calls were answered.
    pub(crate) fn paced(target: SocketAddr, prefix: &str, rate: Option<NonZeroU32>) -> Self {
        let plan = LoadPlan {
            target,
            form: Form::Legacy,
            batch_size: NonZeroU32::MIN,
            connections: CONNECTIONS,
            concurrency: rate.map_or(CALLERS, |_| MANY),
            rate: rate.map(|sessions_per_sec| Rate {
                sessions_per_sec,
                arrivals: Arrivals::Even,
            }),
            count: None,
            duration: Some(Duration::from_secs(3_600)),
            timeout: Duration::from_secs(60),
            after_timeout: AfterTimeout::NextSession,
            deadline: Deadline::Kept,
            value_bytes: VALUE_BYTES,
            client_id_prefix: prefix.to_owned(),
        };
        let plan = plan.checked().expect("a plan that makes sense");
        let progress = Arc::new(Progress::default());
        let shown = Arc::clone(&progress);
        let run = move || match Load::run(&plan, &shown) {
            Ok(report) => (report.acknowledged, report.errors),
            // The sidecar died before the load began.
            Err(LoadError::Connect { .. }) => Default::default(),
            Err(error) => panic!("{error}"),
        };
        Self {
            sessions: Sessions::new(prefix, VALUE_BYTES),
            progress,
            load: thread::spawn(run),
        }
    }

    /// Waits until at least `sessions` sessions have been acknowledged.
    pub(crate) async fn until_acknowledged(&self, sessions: u64) {
        until_counted("sessions are acknowledged", sessions, || {
            self.acknowledged()
        })
        .await;
    }

    /// Returns the number of sessions acknowledged so far.
    pub(crate) fn acknowledged(&self) -> u64 {
        self.progress.done()
    }

    /// Stops the load. Calls that are still in flight are treated as not acknowledged.
    pub(crate) fn stop(self) -> Loaded {
        self.progress.stop();
        let (acknowledged, errors) = self.load.join().expect("the load does not panic");
        Loaded {
            sessions: self.sessions,
            acknowledged,
            errors,
        }
    }
}

impl Loaded {
    /// Returns the client ids of the acknowledged sessions that reads on `line` do not return byte
    /// for byte.
    pub(crate) async fn missing(&self, line: &Line) -> Vec<String> {
        self.missing_with(&[], line).await
    }

    /// Finds missing sessions like `missing`, but sends `metadata` with each read.
    pub(crate) async fn missing_with(&self, metadata: &[(&str, &str)], line: &Line) -> Vec<String> {
        let listed = line.list_soon(metadata, "").await;
        let listed: HashSet<_> = listed.into_iter().collect();
        let every = (self.acknowledged.total() / BY_NAME).max(1);
        let mut missing = Vec::new();
        for (place, number) in (0_u64..).zip(self.acknowledged.iter()) {
            let (client_id, value) = (self.sessions.client_id(number), self.sessions.value(number));
            let there = listed.contains(&value[..]);
            let own = place % every != 0 || line.list_soon(metadata, &client_id).await == [value];
            if !there || !own {
                missing.push(client_id);
            }
        }
        missing
    }
}
