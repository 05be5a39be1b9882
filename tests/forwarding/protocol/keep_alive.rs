//! Tests that ferry doubles its keepalive time after each GOAWAY `too_many_pings` (gRFC A8).
//!
//! The test needs its own process, because it expects one upstream connection at a time, and their
//! number grows with the number of clients in the whole process.

use std::time::Duration;

use tokio::{
    io::{AsyncReadExt, AsyncWriteExt},
    net::{TcpListener, TcpStream},
    time::Instant,
};

use crate::support::{
    echo_sidecar::{FORWARDED, Keys, PATIENT, Sidecar, send, skip_seconds},
    frames::{ACK, GOAWAY, PING, SETTINGS, frame},
    served::ANY,
    soon,
};

/// Long enough that a stalled machine cannot make it look doubled.
const KEEP_ALIVE: Duration = Duration::from_secs(20);
const ENHANCE_YOUR_CALM: u32 = 11;

/// Answers no call, and ends the connection with `why` at the first keepalive PING. Returns how
/// long that PING took to come.
async fn until_pinged(mut socket: TcpStream, why: &str) -> std::io::Result<Duration> {
    let began = Instant::now();
    socket.read_exact(&mut [0; 24]).await?;
    socket.write_all(&frame(SETTINGS, 0, 0, &[])).await?;
    loop {
        let mut head = [0; 9];
        socket.read_exact(&mut head).await?;
        let mut payload = vec![0; u32::from_be_bytes([0, head[0], head[1], head[2]]) as usize];
        socket.read_exact(&mut payload).await?;
        match (head[3], head[4] & ACK) {
            (SETTINGS, 0) => socket.write_all(&frame(SETTINGS, ACK, 0, &[])).await?,
            (PING, 0) => break,
            _ => {}
        }
    }
    let [last, code] = [1, ENHANCE_YOUR_CALM].map(u32::to_be_bytes);
    let payload = [&last, &code, why.as_bytes()].concat();
    socket.write_all(&frame(GOAWAY, 0, 0, &payload)).await?;
    Ok(began.elapsed())
}

#[tokio::test]
#[ignore = "needs its own process"]
async fn keep_alive_doubles_after_too_many_pings_and_only_then() {
    let listener = TcpListener::bind(ANY).await.unwrap();
    let upstream = &format!("connections: {{keep_alive: {KEEP_ALIVE:?}}}");
    let ferry = Sidecar::start(
        listener.local_addr().unwrap(),
        Keys {
            upstream,
            ..PATIENT
        },
    )
    .await;
    let line = ferry.line().await;
    let calmed = "too_many_pings";
    for (times, why) in [
        (1, "too_many_resets"),
        (1, calmed),
        (2, calmed),
        (4, calmed),
    ] {
        let call = send(&line, FORWARDED, "a", None).await;
        let (socket, _) = soon("ferry connects", listener.accept()).await.unwrap();
        let pinged = tokio::spawn(until_pinged(socket, why));
        while !pinged.is_finished() {
            skip_seconds(1).await;
        }
        let took = pinged.await.unwrap().unwrap();
        let expected = KEEP_ALIVE * times;
        assert!(
            (expected..2 * expected).contains(&took),
            "{times}: {took:?}"
        );
        call.answer().await.unwrap();
    }
}
