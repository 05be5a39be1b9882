//! Accepts and serves the admin server's HTTP/1 connections.
//!
//! Each connection takes a file descriptor, which the process needs for its gRPC clients. The
//! number of connections is therefore bounded, and a connection that sends no complete request
//! times out.

use std::{
    convert::Infallible,
    net::SocketAddr,
    pin::pin,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering::Relaxed},
    },
    time::Duration,
};

use axum::{
    Router,
    body::Body,
    extract::ConnectInfo,
    http::{Request, Response, StatusCode},
    response::IntoResponse,
};
use ferry_base::{
    telemetry::Refusals,
    transport::{ACCEPT_PAUSE, set_keepalive},
};
use http_body_util::{BodyExt, Limited};
use hyper::{body::Incoming, server::conn::http1, service::service_fn};
use hyper_util::rt::{TokioIo, TokioTimer};
use tokio::{
    io::{AsyncRead, AsyncWrite},
    net::TcpListener,
    sync::watch,
    task::JoinHandle,
    time::timeout,
};
use tower::ServiceExt;

/// The most connections open at once. At this bound, a new connection evicts the oldest one that
/// has no response in progress.
const CONNECTIONS: usize = 64;

/// The timeout for a request's headers, and then again for its body. It also closes an idle
/// connection, so only a scraper with a shorter interval keeps its connection.
const REQUEST_WITHIN: Duration = Duration::from_secs(30);

/// The maximum size of a request body, in bytes. The admin pages take only a line of text.
const BODY: usize = 64 << 10;

/// Serves `pages` on `listener` until `stopped` changes or its sender is dropped.
pub(super) async fn serve(
    listener: TcpListener,
    address: SocketAddr,
    pages: Router,
    refusals: Arc<Refusals>,
    mut stopped: watch::Receiver<()>,
) {
    let mut clients = Vec::new();
    let leave = stopped.clone();
    loop {
        let accepted = tokio::select! {
            // An error means that the sender was dropped, which is the signal to stop.
            _ = stopped.changed() => return,
            accepted = listener.accept() => accepted,
        };
        match accepted {
            Ok((socket, peer)) if make_room(&mut clients).await => {
                set_keepalive(&socket);
                let answering = Arc::default();
                let task = connection(
                    socket,
                    peer,
                    pages.clone(),
                    Arc::clone(&answering),
                    leave.clone(),
                );
                let task = tokio::spawn(task);
                clients.push(Client { task, answering });
            }
            Ok(_) => {
                let why = format!("all {CONNECTIONS} admin connections are busy");
                refusals.record_accept_error(&address, &why);
            }
            Err(error) => {
                refusals.record_accept_error(&address, &error);
                tokio::time::sleep(ACCEPT_PAUSE).await;
            }
        }
    }
}

/// An open connection, and whether it has a response in progress.
struct Client {
    task: JoinHandle<()>,
    answering: Arc<AtomicBool>,
}

/// Returns whether another connection may be opened. At the bound, first closes the oldest
/// connection that has no response in progress. `clients` is ordered oldest first.
async fn make_room(clients: &mut Vec<Client>) -> bool {
    clients.retain(|client| !client.task.is_finished());
    if clients.len() < CONNECTIONS {
        return true;
    }
    let waits = |client: &Client| !client.answering.load(Relaxed);
    let Some(oldest) = clients.iter().position(waits) else {
        return false;
    };
    let oldest = clients.remove(oldest).task;
    oldest.abort();
    // Wait until the task has dropped its socket, so that a burst of connections cannot exceed the
    // bound.
    let _ = oldest.await;
    true
}

/// Serves one connection. When `leave` changes or its sender is dropped, finishes the current
/// response and closes.
async fn connection(
    socket: impl AsyncRead + AsyncWrite + Unpin,
    peer: SocketAddr,
    pages: Router,
    answering: Arc<AtomicBool>,
    mut leave: watch::Receiver<()>,
) {
    let answer = service_fn(move |request| {
        let (pages, answering) = (pages.clone(), Arc::clone(&answering));
        async move { Ok::<_, Infallible>(answered(request, peer, pages, answering).await) }
    });
    let connection = http1::Builder::new()
        .timer(TokioTimer::new())
        .header_read_timeout(REQUEST_WITHIN)
        .serve_connection(TokioIo::new(socket), answer);
    let mut connection = pin!(connection);
    // An error is only logged: the client disconnected, timed out or sent invalid HTTP.
    let ended = tokio::select! {
        ended = connection.as_mut() => ended,
        _ = leave.changed() => {
            connection.as_mut().graceful_shutdown();
            connection.await
        }
    };
    if let Err(error) = ended {
        tracing::debug!(%error, "a connection to the admin address");
    }
}

/// Reads the whole request, and then passes it to `pages`. Sets `answering` from then until the
/// response body is dropped.
async fn answered(
    request: Request<Incoming>,
    peer: SocketAddr,
    pages: Router,
    answering: Arc<AtomicBool>,
) -> Response<Body> {
    let (head, body) = request.into_parts();
    let whole = timeout(REQUEST_WITHIN, Limited::new(body, BODY).collect());
    let body = match whole.await {
        Ok(Ok(body)) => Body::from(body.to_bytes()),
        Ok(Err(error)) => {
            let why = format!("body: {error}; must be a line of text, {BODY} bytes at most\n");
            return (StatusCode::BAD_REQUEST, why).into_response();
        }
        Err(_) => {
            let why = format!(
                "body: did not arrive completely within {} s\n",
                REQUEST_WITHIN.as_secs()
            );
            return (StatusCode::REQUEST_TIMEOUT, why).into_response();
        }
    };
    let answering = Answering::new(answering);
    let mut request = Request::from_parts(head, body);
    request.extensions_mut().insert(ConnectInfo(peer));
    let response = match pages.oneshot(request).await {
        Ok(response) => response,
        Err(never) => match never {},
    };
    response.map(|body| {
        // Move the guard into the body, so that it lives until the whole body has been sent.
        Body::new(body.map_err(move |error| {
            let _held = &answering;
            error
        }))
    })
}

/// A guard that marks a connection as having a response in progress, which protects it from
/// eviction.
struct Answering(Arc<AtomicBool>);

impl Answering {
    fn new(answering: Arc<AtomicBool>) -> Self {
        answering.store(true, Relaxed);
        Self(answering)
    }
}

impl Drop for Answering {
    fn drop(&mut self) {
        self.0.store(false, Relaxed);
    }
}

#[cfg(test)]
mod tests {
    use axum::{
        body::Bytes,
        routing::{get, post},
    };
    use tokio::{
        io::{AsyncReadExt, AsyncWriteExt, duplex},
        net::TcpStream,
    };

    use super::*;

    /// Returns a router with `/`, `/echo` and `/long`, whose response never ends.
    fn pages() -> Router {
        let long = || async { Body::from_stream(futures_util::stream::pending::<Chunk>()) };
        Router::new()
            .route("/", get(|| async { "here" }))
            .route("/echo", post(|text: String| async { text }))
            .route("/long", get(long))
    }

    async fn listening() -> (SocketAddr, Arc<Refusals>, watch::Sender<()>) {
        let listener = TcpListener::bind("127.0.0.1:0").await.expect("a port");
        let address = listener.local_addr().expect("an address");
        let (stop, stopped) = watch::channel(());
        let refusals = Arc::<Refusals>::default();
        let serving = serve(listener, address, pages(), Arc::clone(&refusals), stopped);
        tokio::spawn(serving);
        (address, refusals, stop)
    }

    type Chunk = Result<Bytes, Infallible>;

    async fn saying(address: SocketAddr, text: &str) -> TcpStream {
        let mut socket = TcpStream::connect(address).await.expect("it listens");
        let said = socket.write_all(text.as_bytes()).await;
        said.expect("it listens");
        socket
    }

    /// Returns everything that arrives on `socket` until the peer closes it.
    async fn received(mut socket: impl AsyncRead + Unpin) -> String {
        let mut received = Vec::new();
        // A connection reset also counts as closing.
        let _ = socket.read_to_end(&mut received).await;
        String::from_utf8(received).expect("text")
    }

    const HALF: &str = "GET / HTTP/1.1\r\nhost: here\r\n";
    const WHOLE: &str = "GET / HTTP/1.1\r\nhost: here\r\nconnection: close\r\n\r\n";
    const LONG: &str = "GET /long HTTP/1.1\r\nhost: here\r\n\r\n";

    /// Sends `text` and nothing more, and returns the response. Panics unless the server closes the
    /// connection within twice `REQUEST_WITHIN`.
    async fn told_in_time(text: &str) -> String {
        let (mut here, there) = duplex(1 << 10);
        let (_stop, stopped) = watch::channel(());
        let peer = ([127, 0, 0, 1], 1).into();
        let serving = connection(there, peer, pages(), Arc::default(), stopped);
        here.write_all(text.as_bytes()).await.expect("it is open");
        let both = async { tokio::join!(serving, received(here)).1 };
        let both = timeout(REQUEST_WITHIN * 2, both).await;
        both.expect("it is closed in time")
    }

    #[tokio::test(start_paused = true)]
    async fn half_a_request_is_closed_in_time() {
        for half in ["", HALF] {
            assert_eq!(told_in_time(half).await, "");
        }
        let body = "POST /echo HTTP/1.1\r\nhost: here\r\ncontent-length: 9\r\n\r\nhalf";
        let half = told_in_time(body).await;
        assert!(half.starts_with("HTTP/1.1 408"), "{half}");
        let whole = told_in_time(&body.replace('9', "4")).await;
        assert!(whole.starts_with("HTTP/1.1 200"), "{whole}");
    }

    #[tokio::test]
    async fn past_the_bound_the_oldest_half_request_makes_room_and_an_answer_does_not() {
        let (address, refusals, _stop) = listening().await;
        let mut long = saying(address, LONG).await;
        // Once the response has begun, the connection cannot be evicted.
        long.read_u8().await.expect("an answer begins");
        let mut halves = Vec::new();
        for _ in 1..CONNECTIONS {
            halves.push(saying(address, HALF).await);
        }
        let whole = received(saying(address, WHOLE).await).await;
        assert!(whole.ends_with("\r\n\r\nhere"), "{whole}");
        assert!(whole.contains("content-length: 4"), "{whole}");
        assert_eq!(received(halves.swap_remove(0)).await, "");
        assert_eq!(refusals.accept_errors(), 0);
        let rest = timeout(Duration::ZERO, received(long)).await;
        assert!(rest.is_err(), "it was cut");
    }

    #[tokio::test]
    async fn past_the_bound_of_answers_one_more_is_refused_and_counted() {
        let (address, refusals, _stop) = listening().await;
        let mut long = Vec::new();
        for _ in 0..CONNECTIONS {
            let mut one = saying(address, LONG).await;
            one.read_u8().await.expect("an answer begins");
            long.push(one);
        }
        assert_eq!(received(saying(address, WHOLE).await).await, "");
        assert_eq!(refusals.accept_errors(), 1);
    }
}
