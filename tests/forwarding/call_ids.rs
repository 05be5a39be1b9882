//! Tests the call ids and the baggage that a shared batch carries.

use std::collections::BTreeSet;

use ferry_wire::frame::framed;
use futures_util::future::join_all;
use http::HeaderMap;
use regex::Regex;
use tonic::Status;

use crate::support::{
    client::{Line, with},
    policies::newest,
    process::Sidecar,
    root,
    upstream::Upstream,
};

const UUID: &str = "^[0-9a-f]{8}-[0-9a-f]{4}-4[0-9a-f]{3}-[89ab][0-9a-f]{3}-[0-9a-f]{12}$";

/// Makes one call with the metadata of each of `callers`, merged in pairs, and returns the headers
/// of each request that `upstream` receives. `more` is appended to the policy.
async fn in_pairs(upstream: &Upstream, more: &str, callers: &[&[(&str, &str)]]) -> Vec<HeaderMap> {
    let policy = format!(
        "upstream: {{endpoints: [http://{}]}}\ndescriptors: [{}]\n\
         methods: [{{selector: records.Records/Put, call: records.Records/PutAll, \
         batched_field: records, lift: {{fields: {{record: records}}}}, apart_by: [], \
         window: {{linger: 10s, max_entries: 2}}, \
         on_error: {{retry: {{on: [UNAVAILABLE], idempotent: true}}}}}}]\n{more}",
        upstream.address,
        root().join("tests/proto/records.proto").display()
    );
    let ferry = Sidecar::with_variables(&newest(&policy), &[("FERRY_LOG", "info")]).await;
    let line = Line::open(ferry.address).await;
    let put = |metadata| {
        line.ask(
            with("/records.Records/Put", metadata),
            framed(b"\x0a\x03\x0a\x01k"),
        )
    };
    join_all(callers.iter().copied().map(put)).await;
    let batches = upstream.batches();
    assert!(batches.iter().all(|batch| batch.path.ends_with("PutAll")));
    batches.into_iter().map(|batch| batch.headers).collect()
}

/// Returns the policy's line that lists the names of `headers` as call ids. A write with a built-in
/// call id stays unbatched unless that line lists it.
fn call_ids<'a>(headers: impl IntoIterator<Item = (&'a str, &'a str)>) -> String {
    let names = BTreeSet::from_iter(headers.into_iter().map(|(name, _)| name));
    let names = Vec::from_iter(names).join(", ");
    format!("metadata: {{call_ids: [{names}]}}\n")
}

#[tokio::test]
#[ignore = "slow"]
async fn each_attempt_has_a_fresh_uuid_under_its_callers_id_headers() {
    let uuid = Regex::new(UUID).unwrap();
    let callers: [&[_]; 2] = [
        &[
            ("x-request-id", "a"),
            ("x-goog-spanner-request-id", "1.a.1.1.1.1"),
        ],
        &[
            ("x-request-id", "b"),
            ("x-correlation-id", "c"),
            ("x-order", "d"),
        ],
    ];
    for log in ["", "telemetry: {access_log: 1}"] {
        let upstream = Upstream::answering().await;
        upstream.refuse(Status::unavailable("not yet"));
        let more = call_ids(callers.concat()) + log;
        let [first, resent] = &in_pairs(&upstream, &more, &callers).await[..] else {
            panic!("one batch is sent twice");
        };
        for name in ["x-request-id", "x-correlation-id", "x-order"] {
            assert_ne!(first[name], resent[name]);
            for headers in [first, resent] {
                assert_eq!(headers.get_all(name).iter().count(), 1);
                assert!(
                    uuid.is_match(headers[name].to_str().unwrap()),
                    "{headers:?}"
                );
            }
        }
        assert!(!first.contains_key("x-goog-spanner-request-id"));
        assert!(!first.contains_key("request-id"));
    }
}

#[tokio::test]
async fn skywalkings_baggage_keeps_calls_apart() {
    let (a, b) = ("dA==:YQ==", "dA==:Yg==");
    let callers = [("1-0", a), ("1-1", b), ("1-2", a), ("1-3", b)].map(|(trace, tenant)| {
        [
            ("baggage", "k=v"),
            ("sw8", trace),
            ("sw8-correlation", tenant),
        ]
    });
    let callers = callers.each_ref().map(|metadata| &metadata[..]);
    for more in ["", "metadata: {other: alone}"] {
        let batches = in_pairs(&Upstream::answering().await, more, &callers).await;
        let mut tenants = Vec::from_iter(
            batches
                .iter()
                .flat_map(|batch| batch.get_all("sw8-correlation")),
        );
        tenants.sort();
        assert_eq!(tenants, [a, b]);
    }
}

#[tokio::test]
async fn a_probe_has_the_id_of_its_batch() {
    let upstream = Upstream::answering().await;
    upstream.refuse(Status::unimplemented("no"));
    let callers: [&[_]; 2] = [&[("x-request-id", "one")], &[("x-request-id", "two")]];
    let more = call_ids(callers.concat());
    let [batch, probe] = &in_pairs(&upstream, &more, &callers).await[..] else {
        panic!("one batch is probed");
    };
    assert_eq!(batch["x-request-id"], probe["x-request-id"]);
}

#[tokio::test]
#[ignore = "slow"]
async fn a_numeric_id_keeps_its_shape() {
    for (id, shape) in [
        ("7", "^1[0-9]{17}$"),
        ("2147483647", "^1[0-9]{17}$"),
        ("0af7651916cd43dd8448eb211c80319c", "^[0-9a-f]{32}$"),
        ("B7AD6B7169203331", "^B[0-9A-F]{15}$"),
    ] {
        let shape = Regex::new(shape).unwrap();
        let caller = [("x-request-id", id), ("x-correlation-id", id)];
        for log in ["", "telemetry: {access_log: 1}"] {
            let more = call_ids(caller) + log;
            let batches = in_pairs(&Upstream::answering().await, &more, &[&caller, &caller]).await;
            for (name, _) in caller {
                let fresh = batches[0][name].to_str().unwrap();
                assert!(fresh != id && shape.is_match(fresh), "{id}: {fresh}");
            }
        }
    }
}

#[tokio::test]
#[ignore = "slow"]
async fn each_attempt_has_an_id_in_its_callers_format() {
    let formats = [
        (
            "x-request-id",
            ["01HV8Z3Y5KQ4T7W2M9XBCDEF01", "01HV8Z3Y5KQ4T7W2M9XBCDEF02"],
            "^01HV8Z3Y5K[0-9A-HJKMNP-TV-Z]{16}$",
        ),
        (
            "x-correlation-id",
            ["req_9f86d081884c7d659a2f", "req_2c26b46b68ffc68ff99b"],
            "^req_[0-9a-f]{20}$",
        ),
        (
            "x-goog-spanner-request-id",
            ["1.9f86d081884c7d65.1.1.9.1", "1.9f86d081884c7d65.1.2.10.1"],
            r"^1\.[0-9a-f]{16}(\.[1-9][0-9]*){4}$",
        ),
        (
            "x-order-bin",
            ["AAAAAAAAAAE=", "AAAAAAAAAAI"],
            "^[A-Za-z0-9+/]{10}[AEIMQUYcgkosw048]$",
        ),
    ];
    let [one, other] = [0, 1].map(|caller| formats.map(|(name, ids, _)| (name, ids[caller])));
    for log in ["", "telemetry: {access_log: 1}"] {
        let upstream = Upstream::answering().await;
        upstream.refuse(Status::unavailable("not yet"));
        let more = call_ids(one) + log;
        let [first, resent] = &in_pairs(&upstream, &more, &[&one, &other]).await[..] else {
            panic!("one batch is sent twice");
        };
        for (name, ids, format) in formats {
            let format = Regex::new(format).unwrap();
            assert_ne!(first[name], resent[name]);
            for id in [first, resent].map(|headers| headers[name].to_str().unwrap()) {
                assert!(format.is_match(id) && !ids.contains(&id), "{name}: {id}");
            }
        }
    }
}
