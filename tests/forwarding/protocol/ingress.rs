//! A proxy between ferry and the service answers batches in plain HTTP.

use std::{
    convert::Infallible,
    sync::{
        Arc,
        atomic::{AtomicUsize, Ordering::SeqCst},
    },
};

use futures_util::future::join_all;
use http::Response;
use tokio::net::TcpListener;
use tonic::{
    Code, Status,
    service::Routes,
    transport::{Server, server::TcpIncoming},
};

use super::sidecar::{Keys, LONE, PATIENT, SHARED, SHARERS, Sidecar, send};
use crate::support::served::ANY;

/// What the `callers` of `path` get from an ingress that answers with `http`, and its number of requests.
async fn behind(http: u16, keys: Keys<'_>, path: &str, callers: usize) -> (Vec<Status>, usize) {
    let listener = TcpListener::bind(ANY).await.unwrap();
    let endpoints = &format!("'http://{}'", listener.local_addr().unwrap());
    let requests = Arc::new(AtomicUsize::new(0));
    let counted = Arc::clone(&requests);
    let answer = tower::service_fn(move |_| {
        counted.fetch_add(1, SeqCst);
        let response = Response::builder().status(http).body(String::new());
        std::future::ready(Ok::<_, Infallible>(response.unwrap()))
    });
    let routes = Routes::default()
        .into_axum_router()
        .fallback_service(answer);
    let server = Server::builder().add_routes(routes.into());
    tokio::spawn(server.serve_with_incoming(TcpIncoming::from(listener)));

    let ferry = Sidecar::start(ANY, Keys { endpoints, ..keys }).await;
    let line = ferry.line().await;
    let call = async |_: usize| {
        let call = send(&line, path, "a", None).await;
        call.answer().await.unwrap().status()
    };
    (
        join_all((0..callers).map(call)).await,
        requests.load(SeqCst),
    )
}

#[tokio::test]
async fn a_bad_gateway_is_a_lost_connection() {
    let method = "on_error: {retry: {attempts: 3, on: [UNAVAILABLE], idempotent: true}}";
    for http in [502, 504] {
        for (upstream, code) in [
            (PATIENT.upstream, Code::Unavailable),
            ("idempotent: [echo.Echo/Forwarded]", Code::Unknown),
        ] {
            let keys = Keys {
                upstream,
                method,
                ..PATIENT
            };
            let (statuses, requests) = behind(http, keys, SHARED, SHARERS).await;
            assert_eq!(requests, 1, "ferry resends no write");
            for status in statuses {
                assert_eq!(status.code(), code, "{status}");
                let is_marked = status.metadata().contains_key("ferry-outcome-unknown");
                assert_eq!(is_marked, code == Code::Unavailable);
            }
        }
    }
}

#[tokio::test]
async fn a_body_limit_is_too_large() {
    let (shared, requests) = behind(413, PATIENT, SHARED, SHARERS).await;
    assert_eq!((shared[0].code(), requests), (Code::ResourceExhausted, 1));
    let (lone, _) = behind(413, PATIENT, LONE, 1).await;
    assert_eq!(lone[0].code(), Code::Unknown, "as a direct call gets");
}
