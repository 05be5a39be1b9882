//! Tests every path that a call can take through ferry, under an outage, a lost connection, a
//! timeout, overload and cancellation.

use std::{net::SocketAddr, time::Duration};

use futures_util::future::join_all;
use tonic::Code;

use super::{
    cases::{self, PUSHBACK},
    clients::Client,
};
use crate::support::{
    client::{Call, Line, with},
    echo::{Behaviour, CASE, Echo, End},
    echo_sidecar::{
        FORWARDED, Keys, PATIENT, Sidecar, USUAL, assert_echo, assert_error, item, send,
        skip_seconds,
    },
    ports::Kept,
    until,
};

/// One path through ferry: how to make a call take it, and which limits apply to the call there.
#[derive(Clone, Copy, Debug)]
struct Path {
    name: &'static str,
    method: &'static str,
    /// Settings for the rules under `methods`.
    keys: &'static str,
    is_limited: bool,
    /// Whether the call has metadata that keeps it unbatched.
    is_apart: bool,
    takes_permit: bool,
    /// Whether an explicit `batch_timeout` ends the call.
    is_bound: bool,
}

const BATCHED: Path = Path {
    name: "batched",
    method: USUAL,
    keys: "read: true",
    is_limited: false,
    is_apart: false,
    takes_permit: true,
    is_bound: true,
};
const UNMERGED: Path = Path {
    name: "unmerged",
    keys: "read: true, lone_call: unchanged",
    ..BATCHED
};
const UNBATCHED: Path = Path {
    name: "unbatched",
    is_apart: true,
    takes_permit: false,
    is_bound: false,
    ..BATCHED
};
const OBSERVED: Path = Path {
    name: "observed",
    keys: "read: true, mode: observe",
    is_apart: false,
    ..UNBATCHED
};
const PLAIN: Path = Path {
    name: "forwarded",
    method: FORWARDED,
    is_apart: false,
    ..UNBATCHED
};
const PATHS: [Path; 8] = [
    BATCHED,
    UNMERGED,
    UNBATCHED,
    OBSERVED,
    PLAIN,
    UNBATCHED.limited("unbatched and limited"),
    OBSERVED.limited("observed and limited"),
    PLAIN.limited("limited"),
];
const ONE_PERMIT: &str = "limit: {algorithm: fixed, max: 1}, batch_timeout: 100s";

impl Path {
    const fn limited(self, name: &'static str) -> Self {
        Self {
            name,
            is_limited: true,
            takes_permit: true,
            ..self
        }
    }

    /// Starts ferry in front of `to`, with these `upstream` settings.
    #[expect(clippy::print_stdout, reason = "a failure shows its path")]
    async fn ferry(self, to: SocketAddr, upstream: &str, max_wait: &str) -> Sidecar {
        println!("{}", self.name);
        let (selector, queue) = (&self.method[1..], format!("max_wait: {max_wait}"));
        let limited = format!("limited: [{{selector: {selector}, queue: {{{queue}}}}}]");
        let keys = Keys {
            upstream: &format!("idempotent: [{}], {upstream}", &FORWARDED[1..]),
            method: self.keys,
            queue: &queue,
            more: if self.is_limited { &limited } else { "" },
            ..PATIENT
        };
        Sidecar::start(to, keys).await
    }

    /// Starts ferry in front of `echo`, and brings it into the state in which calls take this path.
    async fn ready(self, echo: &Echo, upstream: &str) -> Sidecar {
        let ferry = self.ferry(echo.address, upstream, "50s").await;
        let line = ferry.line().await;
        let has_skipped = async || {
            let ask = async |n: u32| {
                send(&line, USUAL, &n.to_string(), None)
                    .await
                    .answer()
                    .await
            };
            join_all((0..64).map(ask)).await;
            ask(0).await.unwrap();
            ferry.unbatched("unmerged").await > 0.0
        };
        if self.name == UNMERGED.name {
            until("calls skip the window", has_skipped).await;
        }
        ferry
    }

    fn metadata(self, case: &str) -> Vec<(&str, &str)> {
        let apart = self.is_apart.then_some(("x-other", "1"));
        [(CASE, case)].into_iter().chain(apart).collect()
    }

    async fn send(self, line: &Line, case: &str) -> Call {
        let metadata = [self.metadata(case), vec![("grpc-timeout", "300S")]].concat();
        line.send(with(self.method, &metadata), item(case, 8)).await
    }

    /// Makes a call to `to` with the client `by`, and returns the status code and the pushback that
    /// it gets.
    async fn seen(self, by: &mut Client, to: SocketAddr, timeout: Duration) -> [Option<String>; 2] {
        let metadata = self.metadata("a").into_iter();
        let call = cases::Call {
            timeout: Some(timeout),
            metadata: metadata.map(|(key, it)| (key, it.to_owned())).collect(),
            ..cases::Call::default()
        };
        let seen = by.call(&to.to_string(), self.method, &call, 1).await;
        ["code", &format!("trailer {PUSHBACK}")].map(|it| seen[0].first(it).map(str::to_owned))
    }
}

fn ending(end: End) -> Behaviour {
    Behaviour {
        end,
        ..Behaviour::default()
    }
}

/// Asserts that on every path, grpcio gets the same status code and pushback as it does directly
/// from an upstream with this `behaviour`.
async fn assert_as_direct(behaviour: Behaviour, timeout: Duration, code: Code) {
    let (echo, mut grpcio) = (Echo::start().await, Client::grpcio());
    echo.plan("a", behaviour);
    let direct = PLAIN.seen(&mut grpcio, echo.address, timeout).await;
    assert_eq!(direct[0], Some((code as i32).to_string()));
    for path in PATHS {
        let ferry = path.ready(&echo, PATIENT.upstream).await;
        assert_eq!(
            path.seen(&mut grpcio, ferry.address(), timeout).await,
            direct
        );
    }
}

const LONG: Duration = Duration::from_secs(50);

#[tokio::test]
#[ignore = "needs Python"]
async fn outage_fails_at_once() {
    let (port, mut grpcio) = (Kept::port(), Client::grpcio());
    let direct = PLAIN.seen(&mut grpcio, port.address, LONG).await;
    assert_eq!(direct[0], Some((Code::Unavailable as i32).to_string()));
    for path in PATHS {
        let ferry = path.ferry(port.address, PATIENT.upstream, "50s").await;
        assert_eq!(path.seen(&mut grpcio, ferry.address(), LONG).await, direct);
    }
}

#[tokio::test]
#[ignore = "slow"]
async fn outage_is_waited_out() {
    for path in PATHS {
        let port = Kept::port();
        let upstream = "wait_for_ready: true, limit: {algorithm: fixed, max: 1}";
        // A batched call's wait is bounded only by a `max_wait` that is written.
        let max_wait = if path.is_bound { "50s" } else { "5s" };
        let ferry = path.ferry(port.address, upstream, max_wait).await;
        let line = ferry.line().await;
        let calls = join_all(["a", "b", "c"].map(|case| path.send(&line, case))).await;
        skip_seconds(12).await;
        let echo = Echo::at(port.address, None).await;
        for (call, case) in calls.into_iter().zip(["a", "b", "c"]) {
            assert_echo(&call.answer().await.unwrap(), &item(case, 8));
            assert_eq!(echo.taken(case).len(), 1);
        }
    }
}

#[tokio::test]
#[ignore = "needs Python"]
async fn lost_read_is_unavailable() {
    for end in [End::LoseConnection, End::BreakOff(None)] {
        assert_as_direct(ending(end), LONG, Code::Unavailable).await;
    }
}

#[tokio::test]
#[ignore = "needs Python"]
async fn deadline_ends_the_call() {
    let timeout = Duration::from_millis(200);
    assert_as_direct(ending(End::Never), timeout, Code::DeadlineExceeded).await;
}

#[tokio::test]
#[ignore = "slow"]
async fn batch_timeout_ends_batches_and_unmerged_calls() {
    for path in PATHS {
        let echo = Echo::start().await;
        let ferry = path.ready(&echo, "batch_timeout: 8s").await;
        let slow = Behaviour {
            delay: Duration::from_secs(20),
            ..Behaviour::default()
        };
        echo.plan("a", slow);
        let line = ferry.line().await;
        let call = path.send(&line, "a").await;
        echo.until_taken("a").await;
        skip_seconds(21).await;
        let answer = call.answer().await.unwrap();
        match path.is_bound {
            true => assert_error(&answer, Code::DeadlineExceeded, "batch_timeout"),
            false => assert_echo(&answer, &item("a", 8)),
        }
    }
}

#[tokio::test]
#[ignore = "needs Python"]
async fn upstreams_overload_passes_on() {
    let overloaded = Behaviour {
        trailers: vec![(PUSHBACK, "70".to_owned())],
        ..ending(End::TrailersOnly(Code::ResourceExhausted as u32))
    };
    assert_as_direct(overloaded, LONG, Code::ResourceExhausted).await;
}

#[tokio::test]
async fn overload_sheds_only_under_the_limit() {
    for path in PATHS {
        let echo = Echo::start().await;
        echo.plan("held", ending(End::Never));
        let ferry = path.ferry(echo.address, ONE_PERMIT, "5s").await;
        let line = ferry.line().await;
        let _held = path.send(&line, "held").await;
        echo.until_taken("held").await;
        let call = path.send(&line, "a").await;
        if path.takes_permit {
            ferry.until_queued(1).await;
            skip_seconds(6).await;
            assert_error(&call.answer().await.unwrap(), Code::ResourceExhausted, "");
            assert!(echo.taken("a").is_empty());
        } else {
            assert_echo(&call.answer().await.unwrap(), &item("a", 8));
        }
    }
}

#[tokio::test]
async fn cancellation_reaches_the_upstream() {
    let echo = Echo::start().await;
    let cancel = async |path: Path, line: Line| {
        echo.plan("a", ending(End::Never));
        let call = path.send(&line, "a").await;
        echo.until_taken("a").await;
        call.reset();
        let work = echo.taken("a").remove(0).work;
        until("the call is cancelled", async || work.strong_count() == 0).await;
        assert_echo(
            &path.send(&line, "b").await.answer().await.unwrap(),
            &item("b", 8),
        );
    };
    cancel(PLAIN, Line::open(echo.address).await).await;
    // Skip the paths on which a call may be sent as a batch, which ferry cancels separately.
    // tests/batching/overload.rs covers that.
    for path in PATHS.into_iter().filter(|path| !path.is_bound) {
        let ferry = path.ferry(echo.address, ONE_PERMIT, "50s").await;
        cancel(path, ferry.line().await).await;
    }
}

#[tokio::test]
async fn cancelled_call_that_waits_is_never_sent() {
    for path in PATHS.into_iter().filter(|path| path.takes_permit) {
        let echo = Echo::start().await;
        let slow = Behaviour {
            delay: Duration::from_secs(30),
            ..Behaviour::default()
        };
        echo.plan("held", slow);
        let ferry = path.ferry(echo.address, ONE_PERMIT, "50s").await;
        let line = ferry.line().await;
        let _held = path.send(&line, "held").await;
        echo.until_taken("held").await;
        let (leaver, stayer) = (path.send(&line, "a").await, path.send(&line, "b").await);
        ferry.until_queued(2).await;
        leaver.reset();
        skip_seconds(31).await;
        assert_echo(&stayer.answer().await.unwrap(), &item("b", 8));
        assert!(echo.taken("a").is_empty());
    }
}
