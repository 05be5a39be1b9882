//! Endpoints that say NOT_SERVING get no calls, and clients hear whether any endpoint serves.

use std::{collections::BTreeSet, convert::Infallible, net::SocketAddr};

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

use super::sidecar::{FORWARDED, Keys, LONE, PATIENT, Sidecar, send};
use crate::support::{served::ANY, soon, until};

/// A server with tonic's health service, which answers every other call with its name as an error.
struct Replica {
    address: SocketAddr,
    health: HealthReporter,
    stop: oneshot::Sender<()>,
    serving: JoinHandle<()>,
}

async fn replica(name: &'static str) -> Replica {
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
    let serving = Server::builder().add_routes(routes);
    let serving = serving.serve_with_incoming_shutdown(TcpIncoming::from(listener), async {
        let _ = stopped.await;
    });
    let serving = tokio::spawn(async { serving.await.unwrap() });
    Replica {
        address,
        health,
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
    soon("ferry's watch holds up no graceful stop", a.serving)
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
