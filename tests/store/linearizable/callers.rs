//! Callers that set, get, delete and swap a few registers, and record what they saw.

use std::{
    net::SocketAddr,
    sync::{
        Arc,
        atomic::{AtomicBool, AtomicU64, Ordering::SeqCst},
    },
    time::Duration,
};

use ferry_base::proto::meta::{
    DeleteRequest, GetOffsetDataRequest, GetRequest, SaveOffsetData, SaveOffsetDataRequest,
    SaveOffsetDataRequestOffset, SetRequest, meta_service_service_client::MetaServiceServiceClient,
};
use tokio::{task::JoinHandle, time};
use tonic::{
    Code, Request, Status,
    transport::{Channel, Endpoint},
};

use super::model::{History, Operation, Step};
use crate::support::until_counted;

const CALLERS: usize = 12;
/// The callers' timeouts. Most callers wait out a fault, and the others abandon batches that are
/// still being retried.
const TIMEOUTS: [Duration; 3] = [
    Duration::from_secs(8),
    Duration::from_secs(8),
    Duration::from_millis(700),
];
/// All callers move to fresh registers after this many successful calls. That bounds the number of
/// unknown outcomes per register, in which the checker's running time is exponential.
const GENERATION: u64 = 400;

type Client = MetaServiceServiceClient<Channel>;

#[derive(Default)]
struct Shared {
    /// A logical clock; its readings also serve as unique values.
    clock: AtomicU64,
    answered: AtomicU64,
    is_over: AtomicBool,
}

pub(super) struct Callers(Arc<Shared>, Vec<JoinHandle<History>>);

impl Callers {
    /// Starts callers of these `sidecars`. With `stale`, their reads ask for stale data.
    pub(super) fn start(sidecars: &[SocketAddr], seed: u64, stale: bool) -> Self {
        let shared = Arc::new(Shared::default());
        let mut seeds = fastrand::Rng::with_seed(seed);
        let callers = (0..CALLERS).map(|n| {
            let sidecar = format!("http://{}", sidecars[n % sidecars.len()]);
            let caller = Caller {
                client: Client::new(Endpoint::from_shared(sidecar).unwrap().connect_lazy()),
                chance: seeds.fork(),
                timeout: TIMEOUTS[n % TIMEOUTS.len()],
                stale,
                offset: 0,
            };
            tokio::spawn(caller.run(Arc::clone(&shared), seed))
        });
        let callers = callers.collect();
        Self(shared, callers)
    }

    /// Waits until `more` further calls have succeeded.
    pub(super) async fn until_answered(&self, more: u64) {
        let answered = || self.0.answered.load(SeqCst);
        until_counted("calls succeed", answered() + more, answered).await;
    }

    pub(super) async fn stop(self) -> History {
        self.0.is_over.store(true, SeqCst);
        let mut history = Vec::new();
        for caller in self.1 {
            history.extend(caller.await.unwrap());
        }
        history
    }
}

struct Caller {
    client: Client,
    chance: fastrand::Rng,
    timeout: Duration,
    stale: bool,
    /// The offset that this caller read last, which its next swap expects.
    offset: u64,
}

impl Caller {
    async fn run(mut self, shared: Arc<Shared>, seed: u64) -> History {
        let mut history = Vec::new();
        while !shared.is_over.load(SeqCst) {
            let generation = shared.answered.load(SeqCst) / GENERATION;
            let register = self.chance.u8(..4);
            let name = format!("{seed}-{generation}-{register}");
            let called = shared.clock.fetch_add(1, SeqCst) + 1;
            let new = called;
            let mut step = match (register, self.chance.u8(..10)) {
                (_, 0..5) => Step::Read(0),
                (0, 5..9) => Step::Swap {
                    expected: self.offset,
                    new,
                    committed: None,
                },
                (1.., 5) => Step::Write(0),
                _ => Step::Write(new),
            };
            let answer = match register {
                0 => self.on_offset(name.clone(), &mut step).await,
                _ => self.on_value(name.clone(), &mut step).await,
            };
            let returned = match &answer {
                Ok(()) => shared.clock.fetch_add(1, SeqCst) + 1,
                Err(_) => u64::MAX,
            };
            // UNAVAILABLE promises that nothing was written, and the checker holds ferry to that.
            let is_void = |status: &Status| {
                matches!(step, Step::Read(_)) || status.code() == Code::Unavailable
            };
            if !answer.as_ref().is_err_and(is_void) {
                let operation = Operation {
                    called,
                    returned,
                    step,
                };
                history.push((name, operation));
            }
            shared.answered.fetch_add(answer.is_ok().into(), SeqCst);
            time::sleep(Duration::from_millis(if answer.is_ok() { 5 } else { 200 })).await;
        }
        history
    }

    fn request<T>(&self, message: T, is_read: bool) -> Request<T> {
        let mut request = Request::new(message);
        request.set_timeout(self.timeout);
        if is_read && self.stale {
            let stale = "stale".parse().unwrap();
            request.metadata_mut().insert("ferry-read", stale);
        }
        request
    }

    async fn on_value(&mut self, key: String, step: &mut Step) -> Result<(), Status> {
        let entries = Vec::new();
        match step {
            Step::Read(found) => {
                let reply = self.client.get(self.request(GetRequest { key }, true));
                let value = reply.await?.into_inner().value;
                *found = if value.is_empty() {
                    0
                } else {
                    value.parse().unwrap()
                };
            }
            Step::Write(0) => {
                let request = DeleteRequest {
                    key,
                    entries: Vec::new(),
                };
                self.client.delete(self.request(request, false)).await?;
            }
            Step::Write(new) => {
                let request = SetRequest {
                    key,
                    value: new.to_string(),
                    entries,
                };
                self.client.set(self.request(request, false)).await?;
            }
            Step::Swap { .. } => unreachable!("values have no conditional write"),
        }
        Ok(())
    }

    async fn on_offset(&mut self, group: String, step: &mut Step) -> Result<(), Status> {
        let tenant = String::new();
        let (offset, expected_offset) = match step {
            Step::Read(found) => {
                let request = self.request(GetOffsetDataRequest { tenant, group }, true);
                let reply = self.client.get_offset_data(request).await?.into_inner();
                *found = reply.offsets.first().map_or(0, |stored| stored.offset);
                self.offset = *found;
                return Ok(());
            }
            Step::Write(new) => (*new, None),
            Step::Swap { expected, new, .. } => (*new, Some(*expected)),
        };
        let offsets = vec![SaveOffsetDataRequestOffset {
            offset,
            expected_offset,
            ..SaveOffsetDataRequestOffset::default()
        }];
        let offsets = vec![SaveOffsetData {
            group,
            offsets,
            tenant,
        }];
        let request = self.request(SaveOffsetDataRequest { offsets }, false);
        let reply = self.client.save_offset_data(request).await?.into_inner();
        if let Step::Swap { committed, .. } = step {
            *committed = Some(reply.committed);
        }
        Ok(())
    }
}
