//! Tests rolling restarts with socket activation, as systemd does it. Each process inherits the
//! same listening sockets, so no call may fail.

use std::{
    net::TcpListener as StdListener,
    sync::{
        Arc,
        atomic::{AtomicBool, AtomicUsize, Ordering},
    },
};

use bytes::Bytes;
use ferry_wire::frame::framed;
use h2::{Reason, client::SendRequest};
use tokio::{net::TcpStream, task::JoinHandle};
use tonic::{Code, Status};

use crate::support::{
    client::{CREATE, Line, acknowledged, grpc, more, old_form},
    ports::Kept,
    process::Sidecar,
    served::{ANY, Served, one_at_a_time, policy_file},
    until,
    upstream::Upstream,
};

const GENERATIONS: usize = 3;
const CALLERS: usize = 8;
/// Calls between two restarts.
const BETWEEN: usize = 100;

/// Makes calls one at a time, and retries as a gRPC client does. A call is resent only if the
/// server certainly did not accept it: its connection went away first, or its stream was refused.
struct Caller {
    address: std::net::SocketAddr,
    calls: Option<SendRequest<Bytes>>,
}

/// The outcome of one attempt.
enum Attempt {
    Answered(Code),
    NotTaken,
    Lost(h2::Error),
}

impl Caller {
    async fn connection(&mut self) -> SendRequest<Bytes> {
        loop {
            if let Some(calls) = self.calls.take()
                && let Ok(calls) = calls.ready().await
            {
                return calls;
            }
            let socket = TcpStream::connect(self.address).await;
            let socket = socket.expect("somebody listens at every moment");
            if let Ok((calls, connection)) = h2::client::handshake(socket).await {
                tokio::spawn(connection);
                self.calls = Some(calls);
            }
        }
    }

    async fn attempt(&mut self, path: &str, message: &Bytes) -> Attempt {
        let mut calls = self.connection().await;
        let Ok((answer, mut body)) = calls.send_request(grpc(path), false) else {
            return Attempt::NotTaken;
        };
        self.calls = Some(calls);
        let _ = body.send_data(message.clone(), true);
        let told = async {
            let (head, mut stream) = answer.await?.into_parts();
            while let Some(bytes) = stream.data().await {
                stream.flow_control().release_capacity(bytes?.len())?;
            }
            let trailers = stream.trailers().await?.unwrap_or_default();
            let status = Status::from_header_map(&trailers);
            Ok::<_, h2::Error>(status.or_else(|| Status::from_header_map(&head.headers)))
        };
        match told.await {
            Ok(status) => Attempt::Answered(status.map_or(Code::Unknown, |status| status.code())),
            Err(error) if not_taken(&error) => Attempt::NotTaken,
            Err(error) => Attempt::Lost(error),
        }
    }
}

/// Returns whether HTTP/2 guarantees that the call was not processed: its stream is above the last
/// stream id of a graceful GOAWAY, or was refused.
fn not_taken(error: &h2::Error) -> bool {
    (error.is_go_away() && error.is_remote() && error.reason() == Some(Reason::NO_ERROR))
        || error.reason() == Some(Reason::REFUSED_STREAM)
}

fn calling(
    address: std::net::SocketAddr,
    name: usize,
    answered: Arc<AtomicUsize>,
    stop: Arc<AtomicBool>,
) -> JoinHandle<Vec<String>> {
    tokio::spawn(async move {
        let mut caller = Caller {
            address,
            calls: None,
        };
        let mut failed = Vec::new();
        for call in 0.. {
            if stop.load(Ordering::Relaxed) {
                break;
            }
            let (path, message) = match call % 2 {
                0 => (CREATE, old_form(&format!("{name}-{call}"), b"session")),
                _ => ("/test.Streams/Sum", framed(b"1")),
            };
            loop {
                match caller.attempt(path, &message).await {
                    Attempt::Answered(Code::Ok) => break,
                    Attempt::NotTaken => {}
                    Attempt::Answered(code) => {
                        failed.push(format!("{path}: {code:?}"));
                        break;
                    }
                    Attempt::Lost(error) => {
                        failed.push(format!("{path}: {error}"));
                        break;
                    }
                }
            }
            answered.fetch_add(1, Ordering::Relaxed);
        }
        failed
    })
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow"]
async fn in_a_rolling_restart_under_load_not_one_call_fails() {
    let upstream = Upstream::answering().await;
    let sockets = [(); 2].map(|()| StdListener::bind("127.0.0.1:0").expect("a free port"));
    let [address, admin] = sockets
        .each_ref()
        .map(|socket| socket.local_addr().expect("it is bound"));
    let endpoint = format!(
        "  endpoints: [http://{}]\n  batch_timeout: 100s",
        upstream.address
    );
    let policy = policy_file(address, ANY, &endpoint);
    let start = async || Sidecar::on_sockets(sockets.each_ref(), &policy).await;
    let mut running = start().await;
    assert_eq!((running.address, running.admin), (address, admin));

    let (answered, stop) = (Arc::<AtomicUsize>::default(), Arc::<AtomicBool>::default());
    let callers =
        (0..CALLERS).map(|name| calling(address, name, Arc::clone(&answered), Arc::clone(&stop)));
    let callers: Vec<_> = callers.collect();
    let some_more = async || {
        let from = answered.load(Ordering::Relaxed);
        until("calls are answered", async || {
            answered.load(Ordering::Relaxed) >= from + BETWEEN
        })
        .await;
    };
    for _ in 1..GENERATIONS {
        some_more().await;
        // The next process listens on the same sockets before the last one is told to end.
        let next = start().await;
        running.terminate().await;
        let (status, _home) = running.ended().await;
        assert_eq!(status.code(), Some(0), "it drains in time");
        running = next;
        some_more().await;
    }
    // Now one after the other, with the sockets kept in between, as systemd does it.
    running.terminate().await;
    let (status, _home) = running.ended().await;
    assert_eq!(status.code(), Some(0), "it drains in time");
    let _last = start().await;
    some_more().await;
    stop.store(true, Ordering::Relaxed);
    for caller in callers {
        assert_eq!(
            caller.await.expect("it does not panic"),
            Vec::<String>::new()
        );
    }
    assert!(answered.load(Ordering::Relaxed) >= GENERATIONS * BETWEEN);
}

#[tokio::test]
#[ignore = "slow"]
async fn an_open_stream_holds_up_no_restart_on_a_kept_socket() {
    let upstream = Upstream::answering().await;
    let sockets = [(); 2].map(|()| StdListener::bind("127.0.0.1:0").expect("a free port"));
    let endpoint = format!("  endpoints: [http://{}]", upstream.address);
    let listen = sockets[0].local_addr().expect("it is bound");
    let policy = policy_file(listen, ANY, &endpoint);
    let start = async || Sidecar::on_sockets(sockets.each_ref(), &policy).await;
    let running = start().await;
    let line = Line::open(listen).await;
    let path = "/test.Streams/SpeakUntilLeft";
    let mut call = line.send(grpc(path), framed(b"")).await;
    let (_, mut stream) = call.head().await.expect("it is answered");
    assert!(more(&mut stream).await.expect("no reset").is_some());

    running.terminate().await;
    let end = more(&mut stream).await.expect("it is ended, and not cut");
    assert_eq!(end, None);
    let trailers = stream.trailers().await.expect("no reset");
    let told = Status::from_header_map(&trailers.unwrap_or_default());
    assert_eq!(told.map(|told| told.code()), Some(Code::Unavailable));
    let (status, _home) = running.ended().await;
    assert_eq!(status.code(), Some(0));
    let _next = start().await;
    Line::open(listen).await.create("x", b"session").await;
}

#[tokio::test]
#[ignore = "slow"]
async fn new_clients_are_served_while_calls_hold_up_a_restart() {
    let upstream = Upstream::holding().await;
    let sockets = [(); 2].map(|()| StdListener::bind("127.0.0.1:0").expect("a free port"));
    let listen = sockets[0].local_addr().expect("it is bound");
    let policy = policy_file(listen, ANY, &one_at_a_time(upstream.address));
    let running = Sidecar::on_sockets(sockets.each_ref(), &policy).await;
    let (mut slow, mut lines) = (None, Vec::new());
    for round in 1..=3 {
        let (line, idle) = (Line::open(listen).await, Line::open(listen).await);
        for newcomer in [&line, &idle] {
            let answer = newcomer.ask(grpc("/test.Streams/Echo"), framed(b"")).await;
            assert_eq!(answer.status().code(), Code::Ok);
        }
        let next = line.send(grpc(CREATE), old_form("x", b"session")).await;
        match slow.replace(next) {
            None => {
                upstream.until_batches(round).await;
                running.terminate().await;
            }
            Some(earlier) => {
                upstream.answer();
                acknowledged(earlier).await;
            }
        }
        idle.closed().await;
        lines.push(line);
    }
    upstream.answer_all();
    acknowledged(slow.expect("the last round has a call")).await;
    assert_eq!(running.ended().await.0.code(), Some(0));
}

#[tokio::test]
async fn started_before_its_upstream_it_serves_once_that_is_there() {
    let nobody = Kept::port();
    let address = nobody.address;
    let served = Served::before(address).await;
    let line = served.line().await;
    let early = line.ask(grpc(CREATE), old_form("early", b"session")).await;
    assert_eq!(
        early.status().code(),
        Code::Unavailable,
        "{}",
        early.status()
    );
    let upstream = Upstream::answering_at(address).await;
    line.create_soon("x", b"session").await;
    assert!(
        upstream
            .batches()
            .iter()
            .all(|batch| batch.clients == ["x"])
    );
    let ready = crate::support::admin::fetch(served.admin(), "/ready").await;
    assert_eq!(ready.expect("it answers").0, 200);
}

#[tokio::test]
async fn a_socket_that_is_handed_over_and_that_no_listener_names_is_refused_by_its_place() {
    let upstream = Upstream::answering().await;
    let socket = StdListener::bind("127.0.0.1:0").expect("a free port");
    let address = socket.local_addr().expect("it is bound");
    let endpoint = format!("  endpoints: [http://{}]", upstream.address);
    let policy = policy_file(ANY, ANY, &endpoint);
    let told = Sidecar::refusal_on_socket(&socket, &policy).await;
    let place = format!("LISTEN_FDS: {address}");
    assert!(told.contains(&place), "{told}");
}

#[tokio::test]
#[ignore = "slow"]
async fn a_process_that_cannot_start_takes_nobody_from_the_line_of_a_kept_socket() {
    let sockets = [(); 2].map(|()| StdListener::bind("127.0.0.1:0").expect("a free port"));
    let [address, taken] = sockets
        .each_ref()
        .map(|socket| socket.local_addr().expect("it is bound"));
    let policy = policy_file(address, taken, "  endpoints: [http://127.0.0.1:1]");
    // With these, the first listener would have time to let somebody in.
    let others = "\n  - address: 127.0.0.1:0".repeat(50);
    let policy = policy.replacen("\nadmin:", &format!("{others}\nadmin:"), 1);
    let client = std::net::TcpStream::connect(address).expect("there is room in line");
    let told = Sidecar::refusal_on_socket(&sockets[0], &policy).await;
    assert!(told.contains(&taken.to_string()), "{told}");
    // If nobody is in line, this fails and does not wait.
    sockets[0].set_nonblocking(true).expect("it is a socket");
    let (_, peer) = sockets[0].accept().expect("the client still stands there");
    assert_eq!(Some(peer), client.local_addr().ok());
}
