//! Tests the flow control of uploads in virtual time: a large one over a network path with high
//! latency, and many small messages that the server is slow to read.

use bytes::Bytes;
use ferry_policy::Guards;
use h2::client::SendRequest;
use http_body_util::BodyExt as _;
use tokio::{
    io::{DuplexStream, duplex},
    time::{Instant, sleep},
};

use super::*;
use crate::http2::long_path::{ROUND_TRIP, long_path};

/// Returns a client of a new server. The server reads each request after `pause`, and reports the
/// body's length in the header `x-bytes`.
async fn client((near, far): (DuplexStream, DuplexStream), pause: Duration) -> SendRequest<Bytes> {
    let answer = move |request: Request<IncomingBody>| async move {
        sleep(pause).await;
        let body = request.into_body().collect().await.unwrap().to_bytes();
        let response = Response::builder().header("x-bytes", body.len());
        response.body(ResponseBody::Nothing).unwrap()
    };
    let (drain, accepted) = ClientConnection::before_a_drain();
    assert_eq!(*accepted.guards(), Guards::default());
    tokio::spawn(async move { serve(far, None, accepted, drain.subscribe(), answer).await });
    let (calls, connection) = h2::client::handshake(near).await.unwrap();
    tokio::spawn(connection);
    calls
}

#[tokio::test(start_paused = true)]
async fn on_a_warm_long_path_a_large_upload_takes_one_round_trip() {
    let mut calls = client(long_path(), Duration::ZERO).await;
    let mut took = Vec::new();
    for _ in 0..4 {
        let began = Instant::now();
        let (answer, mut body) = calls.send_request(Request::default(), false).unwrap();
        body.send_data(vec![7; 3 << 20].into(), true).unwrap();
        assert_eq!(answer.await.unwrap().headers()["x-bytes"], "3145728");
        took.push(began.elapsed());
    }
    assert!(
        took[0] > 2 * ROUND_TRIP && took[3] < 2 * ROUND_TRIP,
        "{took:?}"
    );
}

#[tokio::test(start_paused = true)]
#[ignore = "slow"]
async fn small_messages_that_nobody_reads_yet_get_backpressure_and_all_arrive() {
    const MESSAGES: usize = 60_000;
    let mut calls = client(duplex(64 << 10), Duration::from_secs(6)).await;
    let (answer, mut body) = calls.send_request(Request::default(), false).unwrap();
    let began = Instant::now();
    for _ in 0..MESSAGES {
        body.reserve_capacity(30);
        while body.capacity() < 30 {
            poll_fn(|cx| body.poll_capacity(cx)).await.unwrap().unwrap();
        }
        body.send_data(Bytes::from_static(&[7; 30]), false).unwrap();
    }
    assert!(
        began.elapsed() >= Duration::from_secs(6),
        "it was held back"
    );
    body.send_data(Bytes::new(), true).unwrap();
    assert_eq!(
        answer.await.unwrap().headers()["x-bytes"],
        (30 * MESSAGES).to_string()
    );
}
