//! Tests, in virtual time, that connections are closed if h2 keeps far more stream slots for them
//! than their calls use, and that idle connections are rarely polled.

use bytes::Bytes;
use ferry_base::telemetry::Refusals;
use ferry_policy::Guards;
use h2::{SendStream, client::SendRequest};
use http_body_util::BodyExt;
use tokio::{io::duplex, task::JoinHandle, time::sleep};

use super::*;
use crate::clients::Clients;

/// Number of calls in one connection's burst. The listener allows slots for three and a half
/// bursts.
const BURST: u32 = 1_000;
/// Long enough for every connection to be asked to leave, and to be closed if it does not.
const LONG: Duration = Duration::from_secs(60);

struct Listener {
    clients: Arc<Clients>,
    refusals: Arc<Refusals>,
    drain: watch::Sender<bool>,
}

/// The client's end of a connection.
struct Caller {
    calls: SendRequest<Bytes>,
    served: JoinHandle<()>,
}

impl Listener {
    fn new() -> Self {
        let (refusals, drain) = (Arc::<Refusals>::default(), watch::Sender::new(false));
        Self {
            clients: Clients::new(Arc::clone(&refusals), drain.subscribe()),
            refusals,
            drain,
        }
    }

    /// Opens a connection. The server answers a call once its request has ended, except on two
    /// paths. On `/early` it answers at once and keeps reading, and on `/reset` it answers at once
    /// and drops the request.
    async fn connect(&self) -> Caller {
        let guards = Arc::new(Guards {
            max_streams: BURST + 1,
            max_streams_total: 3_500,
            ..Guards::default()
        });
        let answer = async |request: Request<IncomingBody>| {
            match request.uri().path() {
                "/reset" => {}
                "/early" => drop(tokio::spawn(request.into_body().collect())),
                _ => drop(request.into_body().collect().await),
            }
            Response::new(ResponseBody::Nothing)
        };
        let (client, server) = duplex(1 << 20);
        let accepted = self.clients.admit("a client".into(), guards);
        let served = serve(server, None, accepted, self.drain.subscribe(), answer);
        let served = tokio::spawn(served);
        let handshake = h2::client::handshake(client).await;
        let (calls, connection) = handshake.expect("it speaks HTTP/2");
        tokio::spawn(connection);
        Caller { calls, served }
    }

    /// Returns how many connections were asked to leave, and how many were cut off.
    fn refused(&self) -> [u64; 2] {
        [Refusal::Idle, Refusal::Streams].map(|refusal| self.refusals.count(refusal))
    }
}

impl Caller {
    /// Opens this number of `calls` without ending their requests, and waits until they have
    /// arrived.
    async fn begin(&mut self, calls: u32, path: &str) -> Vec<SendStream<Bytes>> {
        let mut uploads = Vec::new();
        for _ in 0..calls {
            let request = Request::post(format!("http://ferry{path}")).body(());
            poll_fn(|cx| self.calls.poll_ready(cx)).await.expect("open");
            let call = self.calls.send_request(request.expect("a URI"), false);
            uploads.push(call.expect("open").1);
        }
        sleep(Duration::from_millis(10)).await;
        uploads
    }

    /// Opens this number of `calls` at once, and then ends their requests.
    async fn burst(&mut self, calls: u32, path: &str) {
        for mut upload in self.begin(calls, path).await {
            let ended = upload.send_data(Bytes::new(), true);
            assert_eq!(ended.is_err(), path == "/reset");
            // Keep the stream until the call is answered, so that the client does not cancel it.
            tokio::spawn(async move {
                sleep(Duration::from_millis(5)).await;
                drop(upload);
            });
        }
        sleep(Duration::from_millis(10)).await;
    }
}

fn left(callers: &[Caller]) -> usize {
    let left = callers.iter().filter(|caller| !caller.served.is_finished());
    left.count()
}

#[tokio::test(start_paused = true)]
#[ignore = "slow"]
async fn connections_that_keep_room_for_too_many_calls_are_asked_to_leave_and_modest_ones_are_not()
{
    // The bursts consist of calls that stay open, calls that are answered while they still send,
    // and calls that ferry resets.
    for (path, bursts) in [("/open", 1), ("/early", 1), ("/reset", 10)] {
        let listener = Listener::new();
        let mut modest = listener.connect().await;
        modest.burst(100, path).await;
        let mut callers = Vec::new();
        for _ in 0..8 {
            let mut caller = listener.connect().await;
            for _ in 0..bursts {
                caller.burst(BURST / bursts, path).await;
            }
            callers.push(caller);
        }
        sleep(LONG).await;
        assert_eq!(left(&callers), 3, "{path}");
        assert_eq!(listener.refused(), [5, 0], "{path}");
        modest.burst(1, path).await;
    }
}

#[tokio::test(start_paused = true)]
#[ignore = "slow"]
async fn a_long_call_goes_on_after_a_burst_until_too_many_such_connections_do_not_leave() {
    let listener = Listener::new();
    let (mut callers, mut long_calls) = (Vec::new(), Vec::new());
    // Three connections may stay, and three more may remain open after they were asked to leave.
    for (connections, refused) in [(3, [0, 0]), (6, [3, 0]), (10, [7, 4])] {
        while callers.len() < connections {
            let mut caller = listener.connect().await;
            long_calls.push(caller.begin(1, "/open").await);
            caller.burst(BURST, "/open").await;
            callers.push(caller);
        }
        sleep(LONG).await;
        assert_eq!(listener.refused(), refused, "of {connections}");
        assert_eq!(left(&callers), connections.min(6));
    }
}

#[tokio::test(start_paused = true)]
async fn room_that_calls_are_using_is_no_reason_to_leave() {
    let listener = Listener::new();
    let (mut callers, mut calls) = (Vec::new(), Vec::new());
    for _ in 0..5 {
        let mut caller = listener.connect().await;
        calls.push(caller.begin(BURST, "/open").await);
        callers.push(caller);
    }
    sleep(LONG).await;
    assert_eq!((left(&callers), listener.refused()), (5, [0, 0]));
}

#[tokio::test(start_paused = true)]
async fn an_idle_connection_is_not_woken_until_its_timeout() {
    let (listener, guards) = (Listener::new(), Arc::new(Guards::default()));
    let (client, server) = duplex(1 << 20);
    let (_calls, connection) = h2::client::handshake(client).await.expect("it has room");
    tokio::spawn(connection);
    let accepted = listener
        .clients
        .admit("a client".into(), Arc::clone(&guards));
    let answer = async |_| Response::new(ResponseBody::Nothing);
    let mut served = pin!(serve(
        server,
        None,
        accepted,
        listener.drain.subscribe(),
        answer
    ));
    let (began, mut polls) = (tokio::time::Instant::now(), 0);
    poll_fn(|cx| {
        polls += 1;
        served.as_mut().poll(cx)
    })
    .await;
    assert!(polls < 20, "{polls}");
    assert_eq!(began.elapsed().as_secs(), guards.idle_timeout.as_secs());
}
