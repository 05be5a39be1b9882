//! Tests ferry's server, which polls all streams of a connection in one task. A stream that fails
//! must not affect the others, and no stream's wake-up may be lost.

use std::{
    future::pending,
    net::SocketAddr,
    sync::{
        Arc,
        atomic::{AtomicUsize, Ordering},
    },
    time::Duration,
};

use bytes::Bytes;
use ferry_base::transport::{ListenAddress, Listener};
use ferry_proxy::accept::{
    connection::Server,
    request::{
        IncomingBody,
        response::{self, ResponseBody},
    },
};
use http::{Request, Response};
use tokio::sync::Notify;

use crate::support::client::{Line, grpc};

/// Starts a server that, depending on the path, answers at once, never, or once `released` is
/// notified, or panics. `waiting` counts the calls that have waited for `released`.
async fn serve(released: Arc<Notify>, waiting: Arc<AtomicUsize>) -> Server {
    let answer = move |request: Request<IncomingBody>| {
        let (released, waiting) = (Arc::clone(&released), Arc::clone(&waiting));
        async move { by_path(&request, &released, &waiting).await }
    };
    let any = ListenAddress::Tcp(([127, 0, 0, 1], 0).into());
    let listener = Listener::bind(&any).await.expect("a free port");
    Server::on(listener, None, Arc::default(), Arc::default(), answer)
}

fn address(server: &Server) -> SocketAddr {
    match server.address() {
        ListenAddress::Tcp(address) => *address,
        ListenAddress::Unix(path) => panic!("{} is no TCP address", path.display()),
    }
}

async fn by_path(
    request: &Request<IncomingBody>,
    released: &Notify,
    waiting: &AtomicUsize,
) -> Response<ResponseBody> {
    match request.uri().path() {
        "/test/Panic" => panic!("asked to"),
        "/test/Never" => pending().await,
        "/test/Held" => {
            let release = released.notified();
            waiting.fetch_add(1, Ordering::SeqCst);
            release.await;
            response::message(b"held")
        }
        _ => response::message(b"now"),
    }
}

async fn server() -> (Server, Arc<Notify>, Arc<AtomicUsize>) {
    let (released, waiting) = (Arc::new(Notify::new()), Arc::default());
    let server = serve(Arc::clone(&released), Arc::clone(&waiting)).await;
    (server, released, waiting)
}

#[tokio::test]
async fn a_stream_that_panics_is_reset_and_its_connections_others_go_on() {
    let (server, released, waiting) = server().await;
    let line = Line::open(address(&server)).await;
    let held = line.send(grpc("/test/Held"), Bytes::new()).await;
    let panics = line.send(grpc("/test/Panic"), Bytes::new()).await;
    let reset = panics.answer().await;
    assert!(reset.is_err(), "a panic is no answer: {reset:?}");
    let now = line.ask(grpc("/test/Now"), Bytes::new()).await;
    assert_eq!(now.status().code(), tonic::Code::Ok);
    while waiting.load(Ordering::SeqCst) == 0 {
        tokio::task::yield_now().await;
    }
    released.notify_waiters();
    let held = held.answer().await.expect("its connection goes on");
    assert_eq!(held.status().code(), tonic::Code::Ok);
}

#[tokio::test]
async fn a_thousand_streams_woken_at_once_from_elsewhere_are_all_answered() {
    const STREAMS: usize = 1_000;
    let (server, released, waiting) = server().await;
    let line = Line::open(address(&server)).await;
    let mut calls = Vec::new();
    for _ in 0..STREAMS {
        calls.push(line.send(grpc("/test/Held"), Bytes::new()).await);
    }
    while waiting.load(Ordering::SeqCst) < STREAMS {
        tokio::task::yield_now().await;
    }
    // From another thread, whether or not the connection is being polled at that moment.
    std::thread::spawn(move || released.notify_waiters())
        .join()
        .expect("it wakes and ends");
    for call in calls {
        let answered = call.answer().await.expect("each stream is answered");
        assert_eq!(answered.status().code(), tonic::Code::Ok);
    }
}

#[tokio::test]
async fn a_drain_that_nobody_ends_cuts_what_is_left_at_its_patience() {
    let (server, ..) = server().await;
    let line = Line::open(address(&server)).await;
    let never = line.send(grpc("/test/Never"), Bytes::new()).await;
    line.ask(grpc("/test/Now"), Bytes::new()).await;
    let cut = server.drain(Duration::from_millis(50)).await;
    assert_eq!(cut, 1, "one connection still had a stream");
    assert!(never.answer().await.is_err(), "it was cut");
}
