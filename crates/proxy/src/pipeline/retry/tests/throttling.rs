//! Tests that a retry waits as long as the upstream asks, by pushback or by `RetryInfo`.

use super::*;
use crate::{
    call::rpc_status::{Detail, RpcStatus},
    call::status::PUSHBACK,
};

/// Returns UNAVAILABLE with an optional `pushback` in milliseconds, and an optional `RetryInfo`
/// with a delay of `seconds`.
fn throttled(pushback: Option<&str>, seconds: Option<u8>) -> Status {
    let info = seconds.map(|seconds| Detail {
        type_url: "type.googleapis.com/google.rpc.RetryInfo".into(),
        value: vec![0x0a, 2, 0x08, seconds],
    });
    let details = RpcStatus {
        details: info.into_iter().collect(),
        ..RpcStatus::default()
    };
    let mut status = Status::with_details(Code::Unavailable, "", details.encode_to_vec().into());
    if let Some(ms) = pushback {
        status.metadata_mut().insert(PUSHBACK, ms.parse().unwrap());
    }
    status
}

/// Sends a batch whose first attempt gets `status`. Returns whether the batch succeeds, and how
/// many milliseconds it takes.
async fn after(rules: OnError, status: Status) -> (bool, u128) {
    let first = move |attempt, _: &[String]| (attempt == 0).then(|| status.clone());
    let (began, (front, ..)) = (Instant::now(), front(rules, first));
    let reply = front.oneshot(batch(&names(2))).await;
    let is_ok = reply.is_ok_and(|reply| caller_results(reply, 2).iter().all(Result::is_ok));
    (is_ok, began.elapsed().as_millis())
}

fn retry() -> OnError {
    on_error(&[], Some((4, &[Code::Unavailable])))
}

#[tokio::test(start_paused = true)]
#[ignore = "slow"]
async fn a_retry_waits_as_long_as_asked_and_jitter_only_lengthens() {
    for (pushback, seconds) in [
        (Some("3000"), None),
        (None, Some(3)),
        (Some("3000"), Some(1)),
        (Some("1000"), Some(3)),
    ] {
        let mut waits = Vec::new();
        for _ in 0..20 {
            let (is_ok, ms) = after(retry(), throttled(pushback, seconds)).await;
            assert!(is_ok && (3_000..=3_601).contains(&ms), "{ms} ms");
            waits.push(ms);
        }
        assert!(waits.iter().any(|ms| *ms != waits[0]), "{waits:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_retry_that_is_forbidden_or_would_be_too_late_fails_at_once() {
    for (pushback, seconds) in [
        (Some("-1"), None),
        (Some("-1"), Some(1)),
        (Some("30000"), None),
        (Some("18446744073709551615"), None),
        (None, Some(30)),
    ] {
        let status = throttled(pushback, seconds);
        assert_eq!(after(retry(), status).await, (false, 0));
    }
}

#[tokio::test(start_paused = true)]
#[ignore = "slow"]
async fn jitter_never_takes_a_retry_past_the_timeout() {
    for _ in 0..20 {
        let (is_ok, ms) = after(retry(), throttled(Some("9900"), None)).await;
        assert!(is_ok && (9_900..10_000).contains(&ms), "{ms} ms");
    }
}

#[tokio::test(start_paused = true)]
async fn the_halves_of_a_rejected_batch_wait_as_long_as_asked() {
    let bisect = on_error(&[Code::Unavailable], None);
    let (is_ok, ms) = after(bisect, throttled(None, Some(3))).await;
    assert!(is_ok && ms >= 3_000, "{ms} ms");
}
