//! Tests which calls the health poller makes to a fake health service, and which verdicts it
//! reaches. The tests run in virtual time.

use std::sync::Mutex;

use bytes::Bytes;
use ferry_layers::internal::lock;
use ferry_wire::frame::framed;
use h2::server::SendResponse;
use http::{
    HeaderMap, Response,
    uri::{Authority, Scheme},
};
use prost::Message as _;
use tokio::{
    io::{DuplexStream, duplex},
    time::{Instant, sleep},
};
use tonic::Status;
use tonic_health::pb::HealthCheckResponse;

use super::{
    super::{
        connection::Connection,
        connection_pool::{PoolEvents, PoolSettings},
        dial::Address,
    },
    staleness::MAX_WAIT,
    *,
};
use crate::http2::long_path::long_path;

const SECOND: Duration = Duration::from_secs(1);
const MS: Duration = Duration::from_millis(1);

/// The behaviour of Check or Watch in the fake service.
#[derive(Clone, Copy, Debug)]
enum Does {
    /// Report the service's status after this delay.
    Answer(Duration),
    Fail(Code),
    AlwaysServe,
}

const QUICK: Does = Does::Answer(MS);
const HANGS: Does = Does::Answer(Duration::from_secs(3_600));
const ABSENT: Does = Does::Fail(Code::Unimplemented);

struct Service {
    check: Does,
    watch: Does,
    status: ServingStatus,
    /// The stream limit of new connections.
    streams: u32,
    checks: usize,
    watches: usize,
    open_watches: usize,
}

/// A health service, and a pool that polls it.
struct Replica {
    service: Arc<Mutex<Service>>,
    pool: Arc<ConnectionPool>,
    services: PolledServices,
}

impl Replica {
    /// Starts a replica and its poller, and records that a client has called Watch. The poller may
    /// then call Watch too.
    async fn start(check: Does, watch: Does) -> Self {
        let replica = Self::unwatched(check, watch).await;
        replica.services.on_watch("");
        replica
    }

    async fn unwatched(check: Does, watch: Does) -> Self {
        let target = crate::upstream::pool::Target {
            address: Address::Tcp(([127, 0, 0, 1], 9).into()),
            name: "replica".into(),
            scheme: Scheme::HTTP,
            authority: Authority::from_static("replica"),
            tls: None,
        };
        let events = PoolEvents::default();
        let services = events.polled.clone();
        services.add("");
        let pool = ConnectionPool::new(target, PoolSettings::default(), events);
        let service = Arc::new(Mutex::new(Service {
            check,
            watch,
            status: ServingStatus::Serving,
            streams: u32::MAX,
            checks: 0,
            watches: 0,
            open_watches: 0,
        }));
        let replica = Self {
            service,
            pool: Arc::clone(&pool),
            services: services.clone(),
        };
        replica.reconnect().await;
        tokio::spawn(async move { poll_health(&pool, services).await });
        replica
    }

    /// Replaces the pool's connection by a new one in memory.
    async fn reconnect(&self) {
        for connection in self.pool.open_connections() {
            self.pool.lose(&connection);
        }
        let (near, far) = duplex(1 << 16);
        self.connect(near, far).await;
    }

    /// Replaces the pool's connection by one that allows this many `streams`.
    async fn limit_to(&self, streams: u32) {
        lock(&self.service).streams = streams;
        self.reconnect().await;
    }

    /// Serves at the `far` end of a socket, and gives the `near` end to the pool.
    async fn connect(&self, near: DuplexStream, far: DuplexStream) {
        let service = Arc::clone(&self.service);
        tokio::spawn(async move {
            let mut server = h2::server::Builder::new();
            server.max_concurrent_streams(lock(&service).streams);
            let mut server = server.handshake::<_, Bytes>(far).await.unwrap();
            while let Some(Ok((request, respond))) = server.accept().await {
                let service = Arc::clone(&service);
                tokio::spawn(async move {
                    if request.uri().path().ends_with("/Subscribe") {
                        return std::future::pending().await;
                    }
                    let is_watch = request.uri().path().ends_with("/Watch");
                    serve(&service, is_watch, respond).await;
                    drop(request);
                });
            }
        });
        let connection = Connection::open(Box::new(near), "replica".into(), None, || {});
        self.pool.add(connection.await.unwrap());
    }

    /// Simulates ten calls a second for `time`.
    async fn traffic(&self, time: Duration) {
        let end = Instant::now() + time;
        while Instant::now() < end {
            self.services.on_use();
            sleep(100 * MS).await;
        }
    }

    /// Simulates a call with this `timeout`, and returns how long it waits for a fresh verdict.
    async fn call(&self, timeout: Option<Duration>) -> Duration {
        let began = Instant::now();
        self.services.on_use();
        if self.services.has_stale() {
            let deadline = timeout.map(|timeout| began + timeout);
            until_fresh(std::slice::from_ref(&self.pool), deadline).await;
        }
        began.elapsed()
    }

    fn stop_serving(&self) {
        lock(&self.service).status = ServingStatus::NotServing;
    }

    fn is_avoided(&self) -> bool {
        self.pool.health.is_not_serving("")
    }
}

async fn serve(service: &Mutex<Service>, is_watch: bool, mut respond: SendResponse<Bytes>) {
    let does = {
        let mut service = lock(service);
        if is_watch {
            service.watches += 1;
            service.watch
        } else {
            service.checks += 1;
            service.check
        }
    };
    match does {
        Does::Answer(time) => sleep(time).await,
        Does::AlwaysServe => {}
        Does::Fail(code) => return crate::upstream::stub::fail(respond, &Status::new(code, "")),
    }
    let Ok(mut body) = respond.send_response(Response::new(()), false) else {
        return;
    };
    let status = match does {
        Does::AlwaysServe => ServingStatus::Serving.into(),
        _ => lock(service).status.into(),
    };
    _ = body.send_data(
        framed(&HealthCheckResponse { status }.encode_to_vec()),
        false,
    );
    if is_watch {
        lock(service).open_watches += 1;
        _ = std::future::poll_fn(|cx| body.poll_reset(cx)).await;
        lock(service).open_watches -= 1;
    } else {
        _ = body.send_trailers(HeaderMap::from_iter([(Status::GRPC_STATUS, 0.into())]));
    }
}

#[tokio::test(start_paused = true)]
async fn a_costly_check_is_made_seldom() {
    for (check, expected) in [(QUICK, 50..76), (Does::Answer(250 * MS), 6..11)] {
        let replica = Replica::start(check, QUICK).await;
        replica.traffic(50 * SECOND).await;
        replica.stop_serving();
        replica.traffic(10 * SECOND).await;
        assert!(replica.is_avoided());
        let service = lock(&replica.service);
        assert!(expected.contains(&service.checks), "{}", service.checks);
        assert_eq!(service.watches, 0);
    }
}

#[tokio::test(start_paused = true)]
async fn watchers_that_come_and_go_do_not_hasten_a_costly_check() {
    let replica = Replica::start(Does::Answer(500 * MS), QUICK).await;
    for _ in 0..15 {
        replica.traffic(4 * SECOND).await;
        replica.services.on_watch("");
    }
    let checks = lock(&replica.service).checks;
    assert!(checks < 8, "{checks}");
}

#[tokio::test(start_paused = true)]
async fn a_late_handshake_does_not_hide_the_cost_of_a_check() {
    for delay in [2 * SECOND, 300 * MS, 250 * MS] {
        let replica = Replica::start(Does::Answer(250 * MS), ABSENT).await;
        for connection in replica.pool.open_connections() {
            replica.pool.lose(&connection);
        }
        let ((near, mut held), (mut passed, far)) = (duplex(1 << 16), duplex(1 << 16));
        tokio::spawn(async move {
            sleep(delay).await;
            tokio::io::copy_bidirectional(&mut held, &mut passed).await
        });
        replica.connect(near, far).await;
        replica.traffic(60 * SECOND).await;
        let checks = lock(&replica.service).checks;
        assert!(checks < 12, "{delay:?}: {checks}");
    }
}

#[tokio::test(start_paused = true)]
async fn only_the_first_of_many_new_connections_hastens_a_costly_check() {
    let replica = Replica::start(Does::Answer(250 * MS), ABSENT).await;
    replica.traffic(SECOND).await;
    replica.stop_serving();
    for _ in 0..30 {
        replica.reconnect().await;
        replica.traffic(2 * SECOND).await;
        assert!(replica.is_avoided());
    }
    assert!(lock(&replica.service).checks <= 12);
}

#[tokio::test(start_paused = true)]
async fn watch_stands_in_for_an_unusable_check() {
    for (check, max_checks) in [
        (Does::Fail(Code::Unauthenticated), 2),
        (Does::Fail(Code::PermissionDenied), 2),
        (Does::Answer(2 * SECOND), 2),
        (HANGS, 2),
        (Does::Fail(Code::Unavailable), 130),
        (Does::Fail(Code::Internal), 130),
    ] {
        let replica = Replica::start(check, QUICK).await;
        for _ in 0..20 {
            for status in [ServingStatus::NotServing, ServingStatus::Serving] {
                lock(&replica.service).status = status;
                replica.traffic(2_500 * MS).await;
                let is_down = status == ServingStatus::NotServing;
                assert_eq!(replica.is_avoided(), is_down, "{check:?}");
                assert!(lock(&replica.service).open_watches <= 1, "{check:?}");
            }
        }
        assert!(lock(&replica.service).checks <= max_checks, "{check:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn watch_is_not_called_before_a_client_calls_it() {
    for check in [
        Does::Fail(Code::Unauthenticated),
        Does::Fail(Code::Unavailable),
        HANGS,
    ] {
        let replica = Replica::unwatched(check, QUICK).await;
        replica.stop_serving();
        replica.traffic(30 * SECOND).await;
        assert_eq!(lock(&replica.service).watches, 0, "{check:?}");
        replica.services.on_watch("");
        replica.traffic(7 * SECOND).await;
        assert!(replica.is_avoided(), "{check:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_spell_of_failed_checks_costs_one_watch_a_minute() {
    let replica = Replica::start(QUICK, QUICK).await;
    for spell in 1..=2 {
        replica.traffic(70 * SECOND).await;
        assert!(!replica.is_avoided());
        replica.stop_serving();
        lock(&replica.service).check = Does::Fail(Code::Unavailable);
        replica.traffic(100 * SECOND).await;
        assert!(replica.is_avoided());
        let mut service = lock(&replica.service);
        assert!((spell..=2 * spell).contains(&service.watches));
        (service.check, service.status) = (QUICK, ServingStatus::Serving);
    }
}

#[tokio::test(start_paused = true)]
async fn a_slow_check_counts_where_watch_is_of_no_use() {
    for watch in [ABSENT, HANGS, Does::Fail(Code::Unauthenticated)] {
        let replica = Replica::start(Does::Answer(4 * SECOND), watch).await;
        replica.stop_serving();
        replica.traffic(5 * SECOND).await;
        assert!(replica.is_avoided(), "{watch:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn futile_methods_are_called_seldom() {
    let refused = Does::Fail(Code::Unauthenticated);
    for (check, watch, max_checks, max_watches) in [
        (ABSENT, QUICK, 3, 0),
        (refused, refused, 3, 3),
        (refused, ABSENT, 3, 3),
        (HANGS, HANGS, 4, 4),
        (Does::Fail(Code::Unavailable), ABSENT, 130, 2),
        (Does::Fail(Code::Unavailable), HANGS, 130, 2),
    ] {
        let replica = Replica::start(check, watch).await;
        replica.traffic(100 * SECOND).await;
        assert!(!replica.is_avoided());
        let service = lock(&replica.service);
        assert!(service.checks <= max_checks, "{check:?} {watch:?}");
        assert!(service.watches <= max_watches, "{check:?} {watch:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_check_that_works_again_ends_the_watches() {
    for (check, within) in [(Does::Fail(Code::Unavailable), 2), (HANGS, 60)] {
        let replica = Replica::start(check, QUICK).await;
        replica.traffic(5 * SECOND).await;
        lock(&replica.service).check = QUICK;
        replica.traffic(within * SECOND).await;
        lock(&replica.service).watches = 0;
        replica.traffic(10 * SECOND).await;
        let service = lock(&replica.service);
        assert_eq!((service.watches, service.open_watches), (0, 0), "{check:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn calls_after_a_pause_meet_a_fresh_verdict() {
    for check in [
        QUICK,
        Does::Answer(80 * MS),
        Does::Fail(Code::Unavailable),
        HANGS,
    ] {
        // The 80 s pause ends between two idle rounds, at a time when a hanging Check is due to be
        // retried.
        for pause in [5, 80] {
            let replica = Replica::start(check, QUICK).await;
            sleep(pause * SECOND).await;
            replica.stop_serving();
            let call = async || {
                replica.call(None).await;
                assert!(replica.is_avoided(), "{check:?} after {pause} s");
            };
            tokio::join!(call(), call());
        }
    }
}

#[tokio::test(start_paused = true)]
async fn no_call_waits_for_a_verdict_that_would_be_late() {
    for (check, timeout) in [
        (Does::Answer(150 * MS), None),
        (Does::Answer(20 * MS), Some(150 * MS)),
        (Does::Fail(Code::Unavailable), None),
        (ABSENT, None),
        (HANGS, None),
    ] {
        let replica = Replica::start(check, ABSENT).await;
        sleep(30 * SECOND).await;
        assert_eq!(replica.call(timeout).await, Duration::ZERO, "{check:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_check_that_begins_to_hang_delays_calls_briefly_and_once() {
    let replica = Replica::start(QUICK, ABSENT).await;
    replica.stop_serving();
    sleep(5 * SECOND).await;
    lock(&replica.service).check = HANGS;
    let waits = tokio::join!(replica.call(Some(200 * MS)), replica.call(None));
    assert_eq!(waits, (20 * MS, MAX_WAIT));
    sleep(MS).await;
    assert_eq!(replica.call(None).await, Duration::ZERO);
    assert!(replica.is_avoided(), "the old verdict holds");
}

#[tokio::test(start_paused = true)]
async fn steady_traffic_never_waits() {
    let replica = Replica::start(Does::Answer(20 * MS), ABSENT).await;
    for _ in 0..200 {
        assert_eq!(replica.call(None).await, Duration::ZERO);
        sleep(SECOND).await;
    }
}

#[tokio::test(start_paused = true)]
async fn a_check_that_has_worked_is_not_replaced_while_it_is_slow() {
    for (check, max_watches) in [(Does::Answer(2 * SECOND), 0), (HANGS, 4)] {
        let replica = Replica::start(QUICK, QUICK).await;
        replica.traffic(5 * SECOND).await;
        lock(&replica.service).check = check;
        replica.stop_serving();
        replica.traffic(8 * SECOND).await;
        assert!(replica.is_avoided(), "{check:?}");
        lock(&replica.service).status = ServingStatus::Serving;
        replica.traffic(20 * SECOND).await;
        let watches = lock(&replica.service).watches;
        assert!(watches <= max_watches, "{watches} with {check:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_slow_not_serving_overrules_a_stub_of_watch() {
    let replica = Replica::start(Does::Answer(2 * SECOND), Does::AlwaysServe).await;
    replica.stop_serving();
    replica.traffic(8 * SECOND).await;
    for _ in 0..100 {
        assert!(replica.is_avoided());
        replica.traffic(SECOND).await;
    }
}

#[tokio::test(start_paused = true)]
async fn a_replica_returns_although_its_check_goes_on_failing() {
    for check in [Does::Fail(Code::Unavailable), HANGS] {
        let replica = Replica::start(QUICK, QUICK).await;
        replica.traffic(5 * SECOND).await;
        lock(&replica.service).check = check;
        replica.stop_serving();
        replica.traffic(10 * SECOND).await;
        assert!(replica.is_avoided(), "{check:?}");
        lock(&replica.service).status = ServingStatus::Serving;
        replica.traffic(70 * SECOND).await;
        assert!(!replica.is_avoided(), "{check:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn distance_counts_as_the_cost_of_a_check() {
    for (check, expected) in [(QUICK, 26..40), (Does::Answer(250 * MS), 5..10)] {
        let replica = Replica::start(check, ABSENT).await;
        for connection in replica.pool.open_connections() {
            replica.pool.lose(&connection);
        }
        let (near, far) = long_path();
        replica.connect(near, far).await;
        replica.traffic(60 * SECOND).await;
        let checks = lock(&replica.service).checks;
        assert!(expected.contains(&checks), "{checks} with {check:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_slow_spell_does_not_delay_later_checks() {
    let replica = Replica::start(QUICK, ABSENT).await;
    for (check, seconds) in [(QUICK, 3), (Does::Answer(2 * SECOND), 32), (QUICK, 3)] {
        lock(&replica.service).check = check;
        replica.traffic(seconds * SECOND).await;
    }
    replica.stop_serving();
    replica.traffic(2 * SECOND).await;
    assert!(replica.is_avoided());
}

#[tokio::test(start_paused = true)]
async fn quick_failures_do_not_hasten_a_costly_check() {
    let costly = Does::Answer(250 * MS);
    let replica = Replica::start(costly, QUICK).await;
    for check in [costly, Does::Fail(Code::Unavailable), costly] {
        lock(&replica.service).check = check;
        lock(&replica.service).checks = 0;
        replica.traffic(60 * SECOND).await;
    }
    assert!(lock(&replica.service).checks < 14);
}

#[tokio::test(start_paused = true)]
async fn checks_work_under_any_stream_limit() {
    for streams in [1, 2, 9, 10] {
        for check in [QUICK, Does::Fail(Code::Unauthenticated), HANGS] {
            let replica = Replica::start(check, QUICK).await;
            replica.limit_to(streams).await;
            replica.stop_serving();
            replica.traffic(8 * SECOND).await;
            assert!(replica.is_avoided(), "{check:?} with {streams} streams");
        }
    }
}

#[tokio::test(start_paused = true)]
async fn clients_checks_take_turns_and_displace_no_poll() {
    for streams in [1, 8] {
        let replica = Replica::start(Does::Answer(20 * MS), ABSENT).await;
        replica.limit_to(streams).await;
        replica.stop_serving();
        replica.traffic(2 * SECOND).await;
        for _ in 0..50 {
            replica.services.on_use();
            let checks = (0..4).map(|_| check_health(vec![Arc::clone(&replica.pool)], ""));
            let said = futures_util::future::join_all(checks).await;
            assert_eq!(said, [Some(ServingStatus::NotServing); 4]);
            assert!(replica.is_avoided());
        }
    }
}

#[tokio::test(start_paused = true)]
async fn concurrent_checks_of_one_service_share_a_call() {
    let replica = Replica::start(Does::Answer(200 * MS), ABSENT).await;
    replica.limit_to(8).await;
    replica.stop_serving();
    replica.traffic(2 * SECOND).await;
    let began = tokio::time::Instant::now();
    let checks = (0..10).map(|_| check_health(vec![Arc::clone(&replica.pool)], ""));
    let said = futures_util::future::join_all(checks).await;
    assert_eq!(said, [Some(ServingStatus::NotServing); 10]);
    assert!(began.elapsed() < 400 * MS);
}

#[tokio::test(start_paused = true)]
async fn a_full_connection_is_not_used_for_checks() {
    let replica = Replica::start(QUICK, ABSENT).await;
    replica.limit_to(1).await;
    replica.traffic(SECOND).await;
    let full = replica.pool.connected().await.unwrap();
    let (mut calls, _carried) = full.take(&replica.pool.call_count).unwrap();
    let subscription = http::Request::post("http://replica/shop.Orders/Subscribe").body(());
    let _open = calls.send_request(subscription.unwrap(), false).unwrap();
    let (near, far) = duplex(1 << 16);
    replica.connect(near, far).await;
    replica.stop_serving();
    replica.traffic(2 * SECOND).await;
    assert!(replica.is_avoided());
}

#[tokio::test(start_paused = true)]
async fn no_call_queues_behind_a_check_that_has_the_only_stream() {
    let replica = Replica::start(QUICK, ABSENT).await;
    replica.limit_to(1).await;
    sleep(5 * SECOND).await;
    let full = replica.pool.open_connections().remove(0);
    let check = full.take_own(&replica.pool.call_count);
    assert!(replica.pool.connection().is_none());
    let (connected, ()) = tokio::join!(replica.pool.connected(), async {
        sleep(MS).await;
        drop(check);
    });
    assert!(connected.unwrap().has_stream());
}
