//! Tests the load generator against a real gRPC server on a loopback socket.

mod open_loop;

use std::{
    cell::RefCell,
    collections::HashMap,
    net::SocketAddr,
    num::NonZeroU32,
    rc::Rc,
    sync::{Arc, Mutex, MutexGuard},
    thread,
    time::{Duration, Instant},
};

use ferry_base::proto::mqtt::{
    CreateSessionReply, CreateSessionRequest, DeleteSessionReply, DeleteSessionRequest,
    DeleteSubscribeReply, DeleteSubscribeRequest, ListSessionReply, ListSessionRequest,
    ListSubscribeReply, ListSubscribeRequest, SetSubscribeReply, SetSubscribeRequest,
    mqtt_service_server::{MqttService, MqttServiceServer},
};
use tokio::{
    net::{TcpListener, TcpSocket},
    runtime::Runtime,
};
use tonic::{Request, Response, Status};

use super::{
    arrivals::{Arrivals, Rate},
    caller::{Caller, Workload},
    connection::{Connection, Crew, Ended},
    load::Load,
    message::Sessions,
    plan::{AfterTimeout, Deadline, Form, LoadPlan, tests::plan},
    report::Report,
    tally::Progress,
};

/// Decides how the server treats a call, given the call's number (from 0).
type Script = fn(u64) -> Verdict;

enum Verdict {
    Store,
    Stall(Duration),
    Refuse,
    Ignore,
}

#[derive(Default)]
struct Seen {
    calls: u64,
    /// Calls whose caller left before they were answered.
    left: u64,
    grpc_timeouts: u64,
    sessions: HashMap<String, Vec<u8>>,
    attempts: HashMap<String, u32>,
}

/// The test server's service. It decodes only the batch form; other tests check the bytes of the
/// generator's legacy form.
struct Stage {
    seen: Arc<Mutex<Seen>>,
    script: Script,
}

/// Increments `Seen::left` when dropped. An ignored call holds one until its caller leaves.
struct Presence(Arc<Mutex<Seen>>);

impl Drop for Presence {
    fn drop(&mut self) {
        self.0.lock().unwrap().left += 1;
    }
}

#[tonic::async_trait]
impl MqttService for Stage {
    async fn create_session(
        &self,
        request: Request<CreateSessionRequest>,
    ) -> Result<Response<CreateSessionReply>, Status> {
        let verdict = {
            let mut seen = self.seen.lock().unwrap();
            seen.calls += 1;
            seen.grpc_timeouts += u64::from(request.metadata().contains_key("grpc-timeout"));
            for session in &request.get_ref().sessions {
                *seen.attempts.entry(session.client_id.clone()).or_default() += 1;
            }
            (self.script)(seen.calls - 1)
        };
        match verdict {
            Verdict::Refuse => return Err(Status::resource_exhausted("the queue is full")),
            Verdict::Ignore => {
                let _presence = Presence(Arc::clone(&self.seen));
                return std::future::pending().await;
            }
            Verdict::Stall(stall) => tokio::time::sleep(stall).await,
            Verdict::Store => {}
        }
        let mut seen = self.seen.lock().unwrap();
        for session in request.into_inner().sessions {
            seen.sessions
                .insert(session.client_id, session.session.to_vec());
        }
        Ok(Response::new(CreateSessionReply {}))
    }

    async fn delete_session(
        &self,
        _: Request<DeleteSessionRequest>,
    ) -> Result<Response<DeleteSessionReply>, Status> {
        Err(Status::unimplemented("the load deletes nothing"))
    }

    type ListSessionStream = tonic::codegen::BoxStream<ListSessionReply>;

    async fn list_session(
        &self,
        _: Request<ListSessionRequest>,
    ) -> Result<Response<Self::ListSessionStream>, Status> {
        Err(Status::unimplemented("the load lists nothing"))
    }

    async fn set_subscribe(
        &self,
        _: Request<SetSubscribeRequest>,
    ) -> Result<Response<SetSubscribeReply>, Status> {
        Err(Status::unimplemented("the load subscribes to nothing"))
    }

    async fn delete_subscribe(
        &self,
        _: Request<DeleteSubscribeRequest>,
    ) -> Result<Response<DeleteSubscribeReply>, Status> {
        Err(Status::unimplemented("the load deletes nothing"))
    }

    type ListSubscribeStream = tonic::codegen::BoxStream<ListSubscribeReply>;

    async fn list_subscribe(
        &self,
        _: Request<ListSubscribeRequest>,
    ) -> Result<Response<Self::ListSubscribeStream>, Status> {
        Err(Status::unimplemented("the load lists nothing"))
    }
}

/// A server on its own runtime, as in production.
struct Server {
    address: SocketAddr,
    seen: Arc<Mutex<Seen>>,
    _runtime: Runtime,
    /// Reserves the port, so that no other test gets it even after the server has stopped.
    _port: TcpSocket,
}

impl Server {
    fn start(script: Script) -> Self {
        Self::start_with(script, |server| server)
    }

    fn start_with(
        script: Script,
        settings: impl FnOnce(tonic::transport::Server) -> tonic::transport::Server,
    ) -> Self {
        let runtime = tokio::runtime::Builder::new_multi_thread()
            .worker_threads(1)
            .enable_all()
            .build()
            .unwrap();
        let seen = Arc::new(Mutex::new(Seen::default()));
        let stage = Stage {
            seen: Arc::clone(&seen),
            script,
        };
        let port = ferry_base::transport::bind_tcp(([127, 0, 0, 1], 0).into()).unwrap();
        let address = port.local_addr().unwrap();
        let listener = runtime.block_on(TcpListener::bind(address)).unwrap();
        runtime.spawn(
            settings(tonic::transport::Server::builder())
                .add_service(MqttServiceServer::new(stage))
                .serve_with_incoming(tonic::transport::server::TcpIncoming::from(listener)),
        );
        Self {
            address,
            seen,
            _runtime: runtime,
            _port: port,
        }
    }

    /// Waits until `enough` returns true for the server's counters, and returns them. Waiting is
    /// needed because the server notices only later that a caller has left. There is no timeout
    /// other than the test runner's.
    fn seen_when(&self, enough: impl Fn(&Seen) -> bool) -> MutexGuard<'_, Seen> {
        loop {
            let seen = self.seen.lock().unwrap();
            if enough(&seen) {
                return seen;
            }
            drop(seen);
            thread::sleep(Duration::from_millis(1));
        }
    }

    fn batches(&self, batch: u32) -> LoadPlan {
        let mut plan = plan(self.address);
        plan.form = Form::Batch;
        plan.batch_size = NonZeroU32::new(batch).unwrap();
        plan
    }
}

fn load(plan: LoadPlan) -> Report {
    let run = move || Load::run(&plan.checked().unwrap(), &Progress::default()).unwrap();
    thread::spawn(run).join().unwrap()
}

#[test]
fn every_session_reaches_the_server_once_with_its_own_bytes() {
    let server = Server::start(|_| Verdict::Store);
    let mut plan = server.batches(7);
    plan.count = Some(5_000);
    plan.concurrency = NonZeroU32::new(50).unwrap();
    plan.connections = NonZeroU32::new(3).unwrap();
    let sent = Sessions::new(&plan.client_id_prefix, plan.value_bytes);
    let report = load(plan);
    let seen = server.seen.lock().unwrap();
    assert_eq!(
        (report.total, report.success, report.failed),
        (5_000, 5_000, 0)
    );
    assert_eq!(seen.calls, 5_000_u64.div_ceil(7));
    assert_eq!(seen.sessions.len(), 5_000);
    assert!(seen.attempts.values().all(|&attempts| attempts == 1));
    assert_eq!(seen.grpc_timeouts, 0, "old clients announce no deadline");
    assert_eq!(report.acknowledged.total(), 5_000);
    for number in report.acknowledged.iter() {
        assert_eq!(seen.sessions[&sent.client_id(number)], sent.value(number));
    }
}

/// Runs a load, and stops its server after the first call.
fn cut_short(count: Option<u64>, duration: Option<Duration>) -> Report {
    let server = Server::start(|_| Verdict::Store);
    let plan = LoadPlan {
        count,
        duration,
        ..server.batches(1)
    };
    let report = thread::spawn(move || load(plan));
    drop(server.seen_when(|seen| seen.calls > 0));
    // Keep the port reserved, or the load might reconnect to another test's server.
    drop(server._runtime);
    report.join().unwrap()
}

#[test]
#[ignore = "slow"]
fn a_load_whose_server_goes_before_its_end_is_cut_short_and_says_so() {
    let loads = [
        (Some(u64::from(u32::MAX)), None),
        // The duration ends before the callers give up reconnecting, but outlasts a stall of the
        // test machine.
        (None, Some(Duration::from_secs(3))),
    ];
    // Run both loads in parallel, since each spends seconds trying to reconnect.
    let loads = loads.map(|(count, duration)| thread::spawn(move || cut_short(count, duration)));
    for report in loads {
        let report = report.join().unwrap();
        assert!(report.cut_short, "{:?}", report.warnings);
        let warned = |warning: &String| warning.contains("cannot connect");
        assert!(report.warnings.iter().any(warned), "{:?}", report.warnings);
    }
    let server = Server::start(|_| Verdict::Store);
    assert!(!load(server.batches(1)).cut_short);
}

#[test]
fn the_legacy_form_is_one_session_a_call() {
    // This server decodes a legacy request as a batch without sessions, so only the calls are
    // counted. Other tests compare the request's bytes with prost's.
    let server = Server::start(|_| Verdict::Store);
    let report = load(plan(server.address));
    assert_eq!(
        (report.success, server.seen.lock().unwrap().calls),
        (100, 100)
    );
}

#[test]
fn callers_wait_for_the_streams_that_the_server_allows() {
    let server = Server::start_with(
        |_| Verdict::Store,
        |server| server.max_concurrent_streams(3),
    );
    let mut plan = server.batches(1);
    plan.concurrency = NonZeroU32::new(50).unwrap();
    let report = load(plan);
    assert_eq!((report.success, report.total), (100, 100));
    let warned = |warning: &String| warning.starts_with("the server takes at most 3 calls at once");
    assert!(report.warnings.iter().any(warned), "{:?}", report.warnings);
}

#[test]
fn a_message_larger_than_the_servers_windows_arrives_whole() {
    let server = Server::start_with(
        |_| Verdict::Store,
        |server| {
            server
                .initial_stream_window_size(70_000)
                .initial_connection_window_size(80_000)
        },
    );
    let mut plan = server.batches(300);
    plan.value_bytes = 1_000;
    plan.count = Some(6_000);
    let sent = Sessions::new(&plan.client_id_prefix, plan.value_bytes);
    let report = load(plan);
    assert_eq!((report.success, report.total), (6_000, 6_000));
    let seen = server.seen.lock().unwrap();
    assert!((0..6_000).all(|number| seen.sessions[&sent.client_id(number)] == sent.value(number)));
}

#[test]
fn errors_are_counted_by_status_and_are_not_acknowledged() {
    let server = Server::start(|call| match call % 4 {
        0 => Verdict::Refuse,
        _ => Verdict::Store,
    });
    let mut plan = server.batches(10);
    plan.count = Some(400);
    let report = load(plan);
    assert_eq!(
        (report.success, report.failed, report.timeout),
        (300, 100, 0)
    );
    assert_eq!(report.errors["RESOURCE_EXHAUSTED: the queue is full"], 100);
    assert_eq!(report.success_rate, 75.0);
    assert_eq!(report.acknowledged.total(), 300);
}

#[test]
#[ignore = "slow"]
fn a_caller_that_gives_up_resets_its_call_and_goes_on() {
    let server = Server::start(|call| match call {
        0..3 => Verdict::Ignore,
        _ => Verdict::Store,
    });
    let mut plan = server.batches(1);
    plan.timeout = Duration::from_secs(6);
    let report = load(plan);
    assert_eq!((report.success, report.timeout, report.total), (97, 3, 100));
    let seen = server.seen_when(|seen| seen.left >= 3);
    assert_eq!((seen.left, seen.calls), (3, 100));
    assert!(seen.attempts.values().all(|&attempts| attempts == 1));
}

#[test]
fn an_announced_deadline_stands_in_every_call() {
    let server = Server::start(|_| Verdict::Store);
    let mut plan = server.batches(1);
    plan.deadline = Deadline::Announced;
    let report = load(plan);
    assert_eq!((report.success, report.total), (100, 100));
    assert_eq!(server.seen.lock().unwrap().grpc_timeouts, 100);
}

#[test]
#[ignore = "slow"]
fn an_impatient_caller_sends_the_same_session_again() {
    let server = Server::start(|call| match call {
        0..3 => Verdict::Ignore,
        _ => Verdict::Store,
    });
    let mut plan = server.batches(1);
    plan.timeout = Duration::from_secs(6);
    plan.after_timeout = AfterTimeout::SameSession;
    plan.duration = Some(Duration::from_secs(60));
    let report = load(plan);
    assert_eq!(
        (report.success, report.timeout, report.total),
        (100, 3, 103)
    );
    let seen = server.seen_when(|seen| seen.left >= 3);
    assert_eq!((seen.left, seen.sessions.len()), (3, 100));
    let again: Vec<_> = seen
        .attempts
        .values()
        .filter(|&&attempts| attempts > 1)
        .collect();
    assert_eq!(again, [&2, &2, &2]);
}

#[test]
#[ignore = "slow"]
fn a_load_ends_at_its_duration_with_every_call_accounted_for() {
    let server = Server::start(|_| Verdict::Store);
    let mut plan = server.batches(3);
    plan.count = None;
    // Long enough to outlast a stall of the test machine.
    plan.duration = Some(Duration::from_secs(4));
    let report = load(plan);
    assert!(report.success > 0);
    assert_eq!(report.success, report.total);
    assert_eq!(
        server.seen.lock().unwrap().sessions.len() as u64,
        report.success
    );
}

fn rate(sessions: u32, arrivals: Arrivals) -> Option<Rate> {
    Some(Rate {
        sessions_per_sec: NonZeroU32::new(sessions).unwrap(),
        arrivals,
    })
}

#[test]
fn a_stopped_load_says_so_and_counts_what_was_answered() {
    let server = Server::start(|call| match call {
        0..5 => Verdict::Store,
        _ => Verdict::Ignore,
    });
    let plan = server.batches(1);
    let progress = Arc::new(Progress::default());
    let shown = Arc::clone(&progress);
    let running = thread::spawn(move || Load::run(&plan, &shown).unwrap());
    drop(server.seen_when(|seen| seen.calls >= 9));
    progress.stop();
    let report = running.join().unwrap();
    assert_eq!((report.success, report.total), (5, 5));
    assert!(
        report
            .warnings
            .iter()
            .any(|warning| warning.starts_with("interrupted"))
    );
}

#[test]
fn a_lost_connection_fails_its_calls_and_the_load_goes_on_over_a_new_one() {
    let mut server = Server::start(|_| Verdict::Ignore);
    let mut plan = server.batches(1);
    let address = server.address;
    plan.count = Some(20);
    let running = thread::spawn(move || load(plan));
    drop(server.seen_when(|seen| seen.calls >= 4));
    // The server restarts on the same port, healthy.
    server._runtime.shutdown_background();
    server._runtime = Runtime::new().unwrap();
    let stage = Stage {
        seen: Arc::clone(&server.seen),
        script: |_| Verdict::Store,
    };
    let listener = server._runtime.block_on(async {
        loop {
            if let Ok(listener) = TcpListener::bind(address).await {
                break listener;
            }
            tokio::task::yield_now().await;
        }
    });
    server._runtime.spawn(
        tonic::transport::Server::builder()
            .add_service(MqttServiceServer::new(stage))
            .serve_with_incoming(tonic::transport::server::TcpIncoming::from(listener)),
    );
    let report = running.join().unwrap();
    assert_eq!((report.success, report.failed, report.total), (16, 4, 20));
    assert!(
        report
            .errors
            .keys()
            .all(|error| error.starts_with("connection lost")),
        "{report:?}"
    );
    assert!(
        report
            .warnings
            .iter()
            .any(|warning| warning.starts_with("connected again"))
    );
}

#[tokio::test]
async fn a_server_that_accepts_a_connection_and_says_nothing_is_given_up() {
    // The kernel accepts the connection, as it does for a hung server.
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let plan = plan(listener.local_addr().unwrap());
    let started = tokio::time::Instant::now().into_std();
    let workload = Rc::new(RefCell::new(Workload::new(&plan, started)));
    let crew = Crew {
        callers: vec![Caller::default()],
        schedule: None,
    };
    let mut connection = Connection::connect(&plan, &crate::Content::default(), crew)
        .await
        .unwrap();
    // Pause only after connecting: a paused clock would jump ahead while the kernel connects.
    tokio::time::pause();
    let ended = tokio::time::timeout(Duration::from_secs(600), connection.run(&workload)).await;
    let ended = ended.expect("it ends by itself");
    assert!(
        matches!(&ended, Ended::Lost(why) if why.contains("no response")),
        "{ended:?}"
    );
}

#[test]
fn a_target_without_a_server_is_one_clear_error() {
    // The socket reserves the port, but does not listen on it.
    let kept = ferry_base::transport::bind_tcp(([127, 0, 0, 1], 0).into()).unwrap();
    let address = kept.local_addr().unwrap();
    let told = Load::run(&plan(address), &Progress::default())
        .unwrap_err()
        .to_string();
    assert!(
        told.starts_with(&format!("{address}: cannot connect (")),
        "{told}"
    );
}
