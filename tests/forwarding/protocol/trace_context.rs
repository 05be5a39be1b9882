//! Tests which of the callers' trace context, baggage and other metadata reaches the upstream.

use futures_util::future::join_all;
use http::HeaderMap;

use crate::support::{
    client::with,
    echo::{CASE, Echo},
    echo_sidecar::{LONE, PATIENT, SHARED, SHARERS, Sidecar, assert_echo, item},
};

type Metadata<'a> = &'a [(&'a str, &'a str)];

const SAMPLED: &str = "00-1234567890abcdef1234567890abcdef-fedcba0987654321-01";
const UNSAMPLED: &str = "00-aaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaa-bbbbbbbbbbbbbbbb-00";

/// Makes one call with the metadata of each of `callers`, and returns the headers of the resulting
/// batches. Asserts that each batch has `size` calls.
async fn batches(path: &str, callers: &[Metadata<'_>], size: usize) -> Vec<HeaderMap> {
    let echo = Echo::start().await;
    let ferry = Sidecar::start(echo.address, PATIENT).await;
    let (line, mut calls) = (ferry.line().await, Vec::new());
    for metadata in callers {
        let metadata = [&[(CASE, "traced")], *metadata].concat();
        calls.push(
            line.send(with(path, &metadata), item("a", 8))
                .await
                .answer(),
        );
    }
    for answer in join_all(calls).await {
        assert_echo(&answer.unwrap(), &item("a", 8));
    }
    let taken = echo.taken("traced");
    assert!(
        taken.iter().all(|batch| batch.items.len() == size),
        "{taken:?}"
    );
    taken.into_iter().map(|batch| batch.headers).collect()
}

#[tokio::test]
async fn a_batch_of_one_keeps_its_callers_metadata() {
    let own = [
        ("traceparent", UNSAMPLED),
        ("tracestate", "a=1"),
        ("x-b3-traceid", "7"),
        ("baggage", "user=7, sentry-release=2"),
        ("grpc-trace-bin", "AAAA"),
        ("grpc-tags-bin", "AAAB"),
        ("x-request-id", "r"),
        ("user-agent", "old/1"),
    ];
    let framing = [("grpc-accept-encoding", "snappy")];
    let headers = batches(LONE, &[&[&own[..], &framing].concat()], 1)
        .await
        .remove(0);
    for (name, value) in own {
        assert_eq!(Vec::from_iter(headers.get_all(name)), [value], "{name}");
    }
    assert!(!headers.contains_key(framing[0].0));
}

#[tokio::test]
async fn a_shared_batch_continues_the_trace_of_a_sampled_caller() {
    // OpenCensus' binary form, without and with the sampled bit.
    let census = [
        "AAABAQEBAQEBAQEBAQEBAQEBAQICAgICAgICAgA",
        "AAADAwMDAwMDAwMDAwMDAwMDAQQEBAQEBAQEAgE",
    ];
    let formats = [
        ("traceparent", [UNSAMPLED, SAMPLED]),
        ("b3", ["a-b-0", "c-d-1"]),
        ("grpc-trace-bin", census),
    ];
    for (name, [unsampled, sampled]) in formats {
        let callers: [Metadata; SHARERS] = [
            &[
                (name, unsampled),
                ("tracestate", "other=1"),
                ("x-request-id", "1"),
            ],
            &[
                (name, sampled),
                ("tracestate", "own=1"),
                ("x-request-id", "2"),
            ],
            &[],
        ];
        let headers = batches(SHARED, &callers, SHARERS).await.remove(0);
        assert_eq!(Vec::from_iter(headers.get_all(name)), [sampled]);
        assert_eq!(Vec::from_iter(headers.get_all("tracestate")), ["own=1"]);
        assert_eq!(headers["x-request-id"].len(), 18, "a fresh number");
    }
}

#[tokio::test]
async fn calls_with_equal_baggage_share_a_batch_that_carries_it_whatever_their_tags() {
    let callers: [Metadata; 2 * SHARERS] = [
        &[("baggage", "a=1,b=2"), ("grpc-tags-bin", "AA")],
        &[("baggage", "a=2"), ("grpc-tags-bin", "AA")],
        &[
            ("baggage", "b=2, sentry-trace_id=7, a=1"),
            ("grpc-tags-bin", "AQ"),
        ],
        &[
            ("baggage", "a=2,sentry-trace_id=8"),
            ("grpc-tags-bin", "AA"),
        ],
        &[("baggage", "a=1"), ("baggage", "b=2")],
        &[("baggage", "a=2"), ("grpc-tags-bin", "AA")],
    ];
    let mut all = batches(SHARED, &callers, SHARERS).await;
    all.sort_by_key(|headers| headers["baggage"].clone());
    let carried = |name| {
        Vec::from_iter(
            all.iter()
                .map(|it| it.get(name).map(|it| it.to_str().unwrap())),
        )
    };
    assert_eq!(carried("baggage"), [Some("a=1,b=2"), Some("a=2")]);
    assert_eq!(carried("grpc-tags-bin"), [None, Some("AA")]);
}
