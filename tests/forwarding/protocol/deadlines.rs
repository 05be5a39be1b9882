//! Tests how a batched call's deadline and `upstream.batch_timeout` bound its duration.

use std::time::Duration;

use ferry_proxy::call::timeout;
use tonic::Code;

use crate::support::{
    client::{Answer, with},
    echo::{Behaviour, CASE, Echo, End},
    echo_sidecar::{
        Keys, LONE, PATIENT, SHARED, Sidecar, assert_echo, assert_error, item, send, skip_seconds,
    },
};

/// A policy without `batch_timeout`.
const DEFAULT: Keys = Keys {
    upstream: "",
    ..PATIENT
};
/// How long the upstream takes: more than twice the timeouts that the tests set.
const SLOW_SECONDS: u32 = 25;

/// Sends one slow batch, with a caller for each of `timeouts`. Returns the callers' answers, and
/// the `grpc-timeout` that the upstream received.
async fn slow_batch(keys: Keys<'_>, timeouts: &[Option<&str>]) -> (Vec<Answer>, Option<Duration>) {
    let echo = Echo::start().await;
    let plan = Behaviour {
        delay: Duration::from_secs(SLOW_SECONDS.into()),
        ..Behaviour::default()
    };
    echo.plan("a", plan);
    let ferry = Sidecar::start(echo.address, keys).await;
    let (line, mut calls) = (ferry.line().await, Vec::new());
    let path = if timeouts.len() == 1 { LONE } else { SHARED };
    for timeout in timeouts {
        let mut metadata = vec![(CASE, "a")];
        metadata.extend(timeout.map(|timeout| ("grpc-timeout", timeout)));
        calls.push(line.send(with(path, &metadata), item("a", 8)).await);
    }
    echo.until_taken("a").await;
    skip_seconds(SLOW_SECONDS).await;
    let mut answers = Vec::new();
    for call in calls {
        answers.push(call.answer().await.unwrap());
    }
    let [batch] = &echo.taken("a")[..] else {
        panic!("the callers share one batch, which is sent once");
    };
    (answers, timeout(&batch.headers))
}

#[tokio::test]
#[ignore = "slow"]
async fn a_batch_lasts_until_its_deadline() {
    let retry = "on_error: {retry: {attempts: 2, on: [UNAVAILABLE], idempotent: true}}";
    let leader = "leader_hint: 'leader is (\\S+)'";
    for (upstream, method) in [("", ""), ("", retry), (leader, "")] {
        let keys = Keys {
            upstream,
            method,
            ..PATIENT
        };
        let (answers, told) = slow_batch(keys, &[Some("300S")]).await;
        assert_echo(&answers[0], &item("a", 8));
        assert!((240..300).contains(&told.unwrap().as_secs()), "{told:?}");
    }
}

#[tokio::test]
#[ignore = "slow"]
async fn a_batch_has_no_deadline_if_a_caller_has_none() {
    let keys = Keys {
        upstream: "",
        ..PATIENT
    };
    for timeouts in [&[None][..], &[None, Some("300S"), Some("200S")]] {
        let (answers, told) = slow_batch(keys, timeouts).await;
        for answer in &answers {
            assert_echo(answer, &item("a", 8));
        }
        assert_eq!(told, None);
    }
}

#[tokio::test]
async fn a_shared_batch_lasts_until_its_latest_deadline() {
    let (answers, told) = slow_batch(DEFAULT, &[Some("100S"), Some("300S"), Some("200S")]).await;
    for answer in &answers {
        assert_echo(answer, &item("a", 8));
    }
    assert!((240..300).contains(&told.unwrap().as_secs()), "{told:?}");
}

#[tokio::test]
async fn a_written_batch_timeout_cuts_a_deadline_and_is_named() {
    let upstream = "batch_timeout: 10s";
    for timeouts in [
        &[Some("300S")][..],
        &[None],
        &[None, Some("300S"), Some("200S")],
    ] {
        let (answers, told) = slow_batch(
            Keys {
                upstream,
                ..PATIENT
            },
            timeouts,
        )
        .await;
        for answer in &answers {
            assert_error(answer, Code::DeadlineExceeded, "upstream.batch_timeout");
        }
        assert!(told.unwrap() <= Duration::from_secs(10), "{told:?}");
    }
}

#[tokio::test]
async fn a_hung_batch_whose_caller_has_left_frees_its_permit_before_the_deadline() {
    let echo = Echo::start().await;
    let plan = Behaviour {
        end: End::Never,
        ..Behaviour::default()
    };
    echo.plan("hung", plan);
    let upstream = "limit: {algorithm: fixed, max: 1}";
    let ferry = Sidecar::start(
        echo.address,
        Keys {
            upstream,
            ..PATIENT
        },
    )
    .await;
    let line = ferry.line().await;
    let hung = send(&line, LONE, "hung", Some("99999999H")).await;
    echo.until_taken("hung").await;
    hung.reset();
    skip_seconds(SLOW_SECONDS).await;
    let next = send(&line, LONE, "a", None).await.answer().await;
    assert_echo(&next.unwrap(), &item("a", 8));
}
