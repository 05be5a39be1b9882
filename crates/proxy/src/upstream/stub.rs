//! A stub upstream for this crate's tests. It runs in the test's process, and serves real TCP
//! connections.

use std::{
    net::SocketAddr,
    sync::{
        Arc,
        atomic::{AtomicUsize, Ordering},
    },
};

use bytes::Bytes;
use ferry_wire::frame::framed;
use h2::{
    RecvStream,
    server::{Builder, SendResponse},
};
use http::{HeaderMap, Request, Response};
use tokio::{net::TcpListener, sync::watch};
use tonic::Status;

use crate::health;

/// A received call, and the handle on which to respond.
pub(crate) type Came = (Request<RecvStream>, SendResponse<Bytes>);

/// Answers a batch with success.
pub(crate) fn succeed(mut respond: SendResponse<Bytes>) {
    let body = respond.send_response(Response::new(()), false);
    let mut body = body.expect("ferry is there");
    body.send_data(framed(b""), false).expect("it has room");
    let mut trailers = HeaderMap::new();
    trailers.insert(Status::GRPC_STATUS, 0.into());
    body.send_trailers(trailers).expect("ferry is there");
}

/// Answers a call with a Trailers-Only response that carries `status`.
pub(crate) fn fail(mut respond: SendResponse<Bytes>, status: &Status) {
    let mut head = Response::new(());
    let added = status.add_header(head.headers_mut());
    added.expect("a text is a header's");
    let sent = respond.send_response(head, true);
    sent.expect("ferry is there");
}

/// The stub's handler for each call.
pub(crate) trait Serve: Fn(Came) + Clone + Send + 'static {}
impl<F: Fn(Came) + Clone + Send + 'static> Serve for F {}

/// A running stub upstream.
pub(crate) struct Stub {
    pub(crate) address: SocketAddr,
    made: Arc<AtomicUsize>,
    closed: Arc<AtomicUsize>,
    leaves: watch::Sender<()>,
    speaks: watch::Sender<bool>,
}

impl Stub {
    /// Starts an upstream that allows `streams` concurrent calls on each connection. It speaks
    /// HTTP/2 on the first `connections` connections, and stays silent on later ones. Health checks
    /// get UNIMPLEMENTED, and all other calls go to `serve`.
    pub(crate) async fn start(streams: u32, connections: usize, serve: impl Serve) -> Self {
        let listener = TcpListener::bind("127.0.0.1:0").await;
        let listener = listener.expect("loopback has free ports");
        let address = listener.local_addr().expect("it is bound");
        let made = Arc::<AtomicUsize>::default();
        let count = Arc::clone(&made);
        let closed = Arc::<AtomicUsize>::default();
        let gone = Arc::clone(&closed);
        let leaves = watch::Sender::new(());
        let later = leaves.clone();
        let speaks = watch::Sender::new(true);
        let spoken = speaks.clone();
        tokio::spawn(async move {
            let mut silent = Vec::new();
            while let Ok((socket, _)) = listener.accept().await {
                if count.fetch_add(1, Ordering::SeqCst) >= connections {
                    silent.push(socket);
                    continue;
                }
                let (serve, mut left) = (serve.clone(), later.subscribe());
                let (mut speaks, gone) = (spoken.subscribe(), Arc::clone(&gone));
                tokio::spawn(async move {
                    let _ = speaks.wait_for(|speaks| *speaks).await;
                    let mut server = Builder::new();
                    server.max_concurrent_streams(streams);
                    let connection = server.handshake::<_, Bytes>(socket).await;
                    let mut connection = connection.expect("ferry speaks HTTP/2");
                    loop {
                        tokio::select! {
                            Ok(()) = left.changed() => connection.graceful_shutdown(),
                            came = connection.accept() => match came {
                                Some(Ok((request, respond))) if request.uri().path().starts_with(health::PREFIX) => {
                                    fail(respond, &Status::unimplemented("no health service"));
                                }
                                Some(Ok(came)) => serve(came),
                                _ => break,
                            },
                        }
                    }
                    gone.fetch_add(1, Ordering::SeqCst);
                });
            }
        });
        Self {
            address,
            made,
            closed,
            leaves,
            speaks,
        }
    }

    /// Sets whether new connections get their HTTP/2 handshake. While `speaks` is `false`, they are
    /// accepted but kept waiting.
    pub(crate) fn speak(&self, speaks: bool) {
        self.speaks.send_replace(speaks);
    }

    /// Sends GOAWAY on every open connection.
    pub(super) fn leave(&self) {
        self.leaves.send_replace(());
    }

    /// Returns how many connections the stub has accepted.
    pub(crate) fn connections(&self) -> usize {
        self.made.load(Ordering::SeqCst)
    }

    /// Returns how many HTTP/2 connections have ended. Silent connections are not counted.
    pub(super) fn closed(&self) -> usize {
        self.closed.load(Ordering::SeqCst)
    }
}
