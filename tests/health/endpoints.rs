//! Tests ferry's health checks of its endpoints. An endpoint that reports NOT_SERVING gets calls
//! only if no other one is serving, and clients' health checks report whether any endpoint is
//! serving.

use std::{
    collections::BTreeSet,
    convert::Infallible,
    net::SocketAddr,
    sync::{Arc, Mutex},
    time::Duration,
};

use tokio::{net::TcpListener, sync::oneshot, task::JoinHandle};
use tonic::{
    Status,
    service::Routes,
    transport::{Endpoint, Server, server::TcpIncoming},
};
use tonic_health::{
    ServingStatus::{NotServing, Serving},
    pb::{HealthCheckRequest, health_check_response::ServingStatus, health_client::HealthClient},
    server::{HealthReporter, health_reporter},
};

use crate::support::{
    echo_sidecar::{FORWARDED, Keys, LONE, PATIENT, Sidecar, send},
    served::ANY,
    soon, until,
};

/// A server with tonic's health service. It fails all non-health calls with its own name as the
/// message, so that tests can see which replica a call reached.
struct Replica {
    address: SocketAddr,
    health: HealthReporter,
    /// The health methods that were called.
    asked: Arc<Mutex<Vec<String>>>,
    stop: oneshot::Sender<()>,
    serving: JoinHandle<()>,
}

async fn replica(name: &'static str) -> Replica {
    replica_on(Server::builder(), name).await
}

async fn replica_on(server: Server, name: &'static str) -> Replica {
    let (listener, (stop, stopped)) = (TcpListener::bind(ANY).await.unwrap(), oneshot::channel());
    let (address, (health, service)) = (listener.local_addr().unwrap(), health_reporter());
    let named = tower::service_fn(move |_| async move {
        Ok::<_, Infallible>(Status::not_found(name).into_http::<tonic::body::Body>())
    });
    let routes = Routes::from(
        Routes::new(service)
            .into_axum_router()
            .fallback_service(named),
    );
    let asked = Arc::<Mutex<Vec<String>>>::default();
    let noted = Arc::clone(&asked);
    let note =
        tower::util::MapRequestLayer::new(move |request: http::Request<tonic::body::Body>| {
            let method = request.uri().path().strip_prefix("/grpc.health.v1.Health/");
            noted.lock().unwrap().extend(method.map(str::to_owned));
            request
        });
    let serving = server.layer(note).add_routes(routes);
    let serving = serving.serve_with_incoming_shutdown(TcpIncoming::from(listener), async {
        let _ = stopped.await;
    });
    let serving = tokio::spawn(async { serving.await.unwrap() });
    Replica {
        address,
        health,
        asked,
        stop,
        serving,
    }
}

/// Waits until 40 calls in a row reach exactly these replicas.
async fn until_reached(ferry: &Sidecar, expected: &[&str]) {
    let line = ferry.line().await;
    until(&format!("calls reach {expected:?}"), async || {
        let mut reached = BTreeSet::new();
        for path in [FORWARDED, LONE].repeat(20) {
            let answer = send(&line, path, "a", None).await.answer().await.unwrap();
            reached.insert(answer.status().message().to_owned());
        }
        reached.iter().eq(expected)
    })
    .await;
}

async fn before(replicas: [&Replica; 2], more: &str) -> Sidecar {
    let endpoints = &replicas
        .map(|it| format!("'http://{}'", it.address))
        .join(", ");
    let upstream = &format!("{}, {more}", PATIENT.upstream);
    Sidecar::start(
        ANY,
        Keys {
            endpoints,
            upstream,
            ..PATIENT
        },
    )
    .await
}

#[tokio::test]
async fn the_first_check_says_what_the_replicas_say() {
    let (a, b) = (replica("a").await, replica("b").await);
    a.health.set_service_status("down", NotServing).await;
    b.health.set_service_status("up", Serving).await;
    let ferry = before([&a, &b], "").await;
    until_reached(&ferry, &["a", "b"]).await;
    let channel = Endpoint::from_shared(format!("http://{}", ferry.address())).unwrap();
    let mut health = HealthClient::new(channel.connect_lazy());
    for (service, expected) in [
        ("down", Ok(ServingStatus::NotServing)),
        ("up", Ok(ServingStatus::Serving)),
        ("unknown", Err(tonic::Code::NotFound)),
    ] {
        let service = service.into();
        let checked = health.check(HealthCheckRequest { service }).await;
        let said = checked.map(|reply| reply.into_inner().status());
        assert_eq!(said.map_err(|status| status.code()), expected);
    }
}

#[tokio::test]
#[ignore = "slow"]
async fn an_endpoint_that_is_not_serving_gets_calls_only_if_no_other_serves() {
    let (a, b) = (replica("a").await, replica("b").await);
    let ferry = before([&a, &b], "").await;
    let channel = Endpoint::from_shared(format!("http://{}", ferry.address())).unwrap();
    let mut health = HealthClient::new(channel.connect_lazy());
    let request = |service: &str| HealthCheckRequest {
        service: service.into(),
    };
    for service in ["", "echo.Echo"] {
        until_reached(&ferry, &["a", "b"]).await;
        let mut told = health.watch(request(service)).await.unwrap().into_inner();
        let mut next = async || {
            soon("a status", told.message())
                .await
                .unwrap()
                .unwrap()
                .status()
        };
        assert_eq!(next().await, ServingStatus::Serving);
        a.health.set_service_status(service, NotServing).await;
        b.health.set_service_status(service, Serving).await;
        until_reached(&ferry, &["b"]).await;
        for _ in 0..20 {
            let checked = health.check(request(service)).await.unwrap();
            assert_eq!(checked.into_inner().status(), ServingStatus::Serving);
        }
        b.health.set_service_status(service, NotServing).await;
        assert_eq!(next().await, ServingStatus::NotServing);
        until_reached(&ferry, &["a", "b"]).await;
        a.health.set_service_status(service, Serving).await;
        assert_eq!(next().await, ServingStatus::Serving);
        until_reached(&ferry, &["a"]).await;
        b.health.set_service_status(service, Serving).await;
    }
    a.stop.send(()).unwrap();
    soon("ferry's checks hold up no graceful stop", a.serving)
        .await
        .unwrap();
}

#[tokio::test]
async fn calls_that_follow_a_leader_leave_an_endpoint_that_is_not_serving() {
    let (a, b) = (replica("a").await, replica("b").await);
    let ferry = before([&a, &b], "leader_hint: 'leader is (.+)'").await;
    until_reached(&ferry, &["a"]).await;
    a.health.set_service_status("", NotServing).await;
    until_reached(&ferry, &["b"]).await;
}

#[tokio::test]
#[ignore = "slow"]
async fn an_idle_ferry_checks_once_and_again_with_the_next_call() {
    let (a, b) = (replica("a").await, replica("b").await);
    let ferry = before([&a, &b], "").await;
    until("a is checked", async || !a.asked.lock().unwrap().is_empty()).await;
    tokio::time::sleep(Duration::from_secs(3)).await;
    assert_eq!(*a.asked.lock().unwrap(), ["Check"]);
    a.health.set_service_status("", NotServing).await;
    until_reached(&ferry, &["b"]).await;
    assert!(
        a.asked
            .lock()
            .unwrap()
            .iter()
            .all(|method| method == "Check")
    );
}

#[tokio::test]
#[ignore = "slow"]
async fn a_bad_gateway_does_not_slow_the_checks() {
    let (a, mut b) = (replica("a").await, replica("b").await);
    let listener = TcpListener::bind(ANY).await.unwrap();
    b.address = listener.local_addr().unwrap();
    let asked = Arc::clone(&b.asked);
    let ingress = axum::Router::new().fallback(async move |uri: http::Uri| {
        asked.lock().unwrap().push(uri.path().to_owned());
        http::StatusCode::BAD_GATEWAY
    });
    let serving = Server::builder().add_routes(Routes::from(ingress));
    tokio::spawn(serving.serve_with_incoming(TcpIncoming::from(listener)));
    let ferry = before([&a, &b], "").await;
    let line = ferry.line().await;
    // With a backoff, the sixth check would take over two minutes.
    until("six checks", async || {
        _ = send(&line, FORWARDED, "a", None).await.answer().await;
        let asked = b.asked.lock().unwrap();
        asked.iter().filter(|path| path.ends_with("/Check")).count() >= 6
    })
    .await;
}

#[tokio::test]
#[ignore = "slow"]
async fn a_new_watch_hears_no_stale_status() {
    let (a, b) = (replica("a").await, replica("b").await);
    for replica in [&a, &b] {
        replica.health.set_service_status("", NotServing).await;
    }
    let ferry = before([&a, &b], "").await;
    tokio::time::sleep(Duration::from_secs(2)).await;
    a.health.set_service_status("", Serving).await;
    let channel = Endpoint::from_shared(format!("http://{}", ferry.address())).unwrap();
    let watch = HealthClient::new(channel.connect_lazy())
        .watch(HealthCheckRequest::default())
        .await;
    let first = watch
        .unwrap()
        .into_inner()
        .message()
        .await
        .unwrap()
        .unwrap();
    assert_eq!(first.status(), ServingStatus::Serving);
}

#[tokio::test]
async fn replicas_with_few_streams_are_checked() {
    for streams in [1, 8] {
        let server = || Server::builder().max_concurrent_streams(streams);
        let (a, b) = (
            replica_on(server(), "a").await,
            replica_on(server(), "b").await,
        );
        a.health.set_service_status("", NotServing).await;
        let ferry = before([&a, &b], "").await;
        until("a is checked", async || !a.asked.lock().unwrap().is_empty()).await;
        until_reached(&ferry, &["b"]).await;
    }
}

#[tokio::test]
async fn one_setting_switches_the_checks_off() {
    let (a, b) = (replica("a").await, replica("b").await);
    a.health.set_service_status("", NotServing).await;
    let ferry = before([&a, &b], "health_checks: false").await;
    until_reached(&ferry, &["a", "b"]).await;
    assert!(a.asked.lock().unwrap().is_empty());
}

/// Starts a TCP balancer that connects each new connection to the current `target`, and returns its
/// address.
async fn balancer(target: Arc<Mutex<SocketAddr>>) -> SocketAddr {
    let listener = TcpListener::bind(ANY).await.unwrap();
    let address = listener.local_addr().unwrap();
    tokio::spawn(async move {
        while let Ok((mut near, _)) = listener.accept().await {
            let to = *target.lock().unwrap();
            tokio::spawn(async move {
                let mut far = tokio::net::TcpStream::connect(to).await?;
                tokio::io::copy_bidirectional(&mut near, &mut far).await
            });
        }
    });
    address
}

#[tokio::test]
async fn a_forwarded_watch_follows_a_goaway() {
    let (a, b, c) = (replica("a").await, replica("b").await, replica("c").await);
    for (replica, status) in [(&a, NotServing), (&b, Serving), (&c, Serving)] {
        replica.health.set_service_status("shop", status).await;
    }
    let target = Arc::new(Mutex::new(a.address));
    let endpoints = &format!("'http://{}'", balancer(Arc::clone(&target)).await);
    let ferry = Sidecar::start(
        ANY,
        Keys {
            endpoints,
            ..PATIENT
        },
    )
    .await;
    let channel = Endpoint::from_shared(format!("http://{}", ferry.address())).unwrap();
    let request = HealthCheckRequest {
        service: "shop".into(),
    };
    let mut health = HealthClient::new(channel.connect_lazy());
    let mut watch = health.watch(request).await.unwrap().into_inner();
    let mut next = async || {
        soon("a status", watch.message())
            .await
            .unwrap()
            .unwrap()
            .status()
    };
    let replace = async |old: Replica, new: &Replica| {
        *target.lock().unwrap() = new.address;
        old.stop.send(()).unwrap();
        soon("the old replica exits", old.serving).await.unwrap();
    };

    assert_eq!(next().await, ServingStatus::NotServing);
    replace(a, &b).await;
    assert_eq!(next().await, ServingStatus::Serving);
    // The client sees nothing of a move that changes no status.
    replace(b, &c).await;
    c.health.set_service_status("shop", NotServing).await;
    assert_eq!(next().await, ServingStatus::NotServing);
}

#[tokio::test]
#[ignore = "slow"]
async fn a_watch_whose_token_has_expired_stays_where_it_is() {
    let (old, listener) = (replica("old").await, TcpListener::bind(ANY).await.unwrap());
    let (new, (refused, mut refusals)) = (
        listener.local_addr().unwrap(),
        tokio::sync::mpsc::unbounded_channel(),
    );
    let expired = tonic::service::InterceptorLayer::new(move |_| {
        _ = refused.send(());
        Err(Status::unauthenticated("expired"))
    });
    let refusing = Server::builder()
        .layer(expired)
        .add_service(health_reporter().1);
    tokio::spawn(refusing.serve_with_incoming(TcpIncoming::from(listener)));
    let target = Arc::new(Mutex::new(old.address));
    let endpoints = &format!("'http://{}'", balancer(Arc::clone(&target)).await);
    let ferry = Sidecar::start(
        ANY,
        Keys {
            endpoints,
            ..PATIENT
        },
    )
    .await;
    let channel = Endpoint::from_shared(format!("http://{}", ferry.address())).unwrap();
    let mut health = HealthClient::new(channel.connect_lazy());
    let mut watch = health
        .watch(HealthCheckRequest::default())
        .await
        .unwrap()
        .into_inner();
    watch.message().await.unwrap();

    *target.lock().unwrap() = new;
    old.stop.send(()).unwrap();
    soon("the move is refused", refusals.recv()).await;
    old.health.set_service_status("", NotServing).await;
    let next = soon("a status", watch.message()).await.unwrap().unwrap();
    assert_eq!(next.status(), ServingStatus::NotServing);
}

#[tokio::test]
#[ignore = "slow"]
async fn a_replica_that_does_not_know_a_watched_service_is_avoided_while_another_serves() {
    let (a, b) = (replica("a").await, replica("b").await);
    b.health.set_service_status("echo.Echo", Serving).await;
    let ferry = before([&a, &b], "").await;
    let channel = Endpoint::from_shared(format!("http://{}", ferry.address())).unwrap();
    let mut health = HealthClient::new(channel.connect_lazy());
    let request = || HealthCheckRequest {
        service: "echo.Echo".into(),
    };
    let polls = || a.asked.lock().unwrap().len();
    health.check(request()).await.unwrap();
    let earlier = polls();
    until("the name is polled", async || {
        until_reached(&ferry, &["a", "b"]).await;
        polls() > earlier + 3
    })
    .await;
    let watch = health.watch(request()).await.unwrap();
    until_reached(&ferry, &["b"]).await;
    drop(watch);
    until_reached(&ferry, &["a", "b"]).await;
    let _watch = health.watch(request()).await.unwrap();
    until_reached(&ferry, &["b"]).await;
    let mut forgetful = b.health.clone();
    forgetful.clear_service_status("echo.Echo").await;
    until_reached(&ferry, &["a", "b"]).await;
    a.health.set_service_status("echo.Echo", Serving).await;
    until_reached(&ferry, &["a"]).await;
}
