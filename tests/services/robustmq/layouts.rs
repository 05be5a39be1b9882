//! Tests `upstream.validate`, which keeps callers from sending RobustMQ a value that would stop it.

use std::io::Write as _;

use bytes::Bytes;
use ferry_base::proto::mqtt::SetSubscribeRequest;
use ferry_wire::frame::framed;
use flate2::{Compression, write::GzEncoder};
use tonic::Code;

use super::{before, created, policy, shipped};
use crate::support::{
    admin,
    client::{CREATE, batch_form, frame, grpc, old_form, with},
    robustmq::{Member, SUBSCRIBE},
    robustmq_values::{
        Session, Subscription, decode, old_session, old_subscription, session, subscription,
    },
    served::Served,
};

pub(super) fn subscribe(value: &[u8]) -> Bytes {
    frame(&SetSubscribeRequest {
        client_id: "c".into(),
        path: "a/b".into(),
        subscribe: value.to_vec().into(),
        ..SetSubscribeRequest::default()
    })
}

/// Returns variants of `value`: every non-empty prefix, the value with trailing bytes, and the
/// value with each byte replaced in turn.
fn damaged(value: &[u8]) -> Vec<Vec<u8>> {
    let mut all: Vec<_> = (1..=value.len()).map(|end| value[..end].to_vec()).collect();
    all.push([value, b"more"].concat());
    for at in 0..value.len() {
        for byte in [0, 1, 2, 3, 0xff] {
            all.push([&value[..at], &[byte], &value[at + 1..]].concat());
        }
    }
    all
}

fn gzipped(frame: &[u8]) -> Bytes {
    let mut encoder = GzEncoder::new(Vec::new(), Compression::fast());
    encoder.write_all(&frame[5..]).unwrap();
    let mut frame = framed(&encoder.finish().unwrap()).to_vec();
    frame[0] = 1;
    frame.into()
}

#[tokio::test]
#[ignore = "slow"]
async fn the_check_refuses_exactly_what_robustmqs_decoder_refuses() {
    let member = Member::leading().await;
    let served = before(&[member.address]).await;
    let line = served.line().await;
    let sessions = damaged(&session("c1")).into_iter().flat_map(|value| {
        let is_valid = decode::<Session>(&value).is_some_and(|it| it.client_id == "c1");
        let bodies = [old_form("c1", &value), batch_form(&[("c1", &value)])];
        bodies.map(|body| (CREATE, body, is_valid))
    });
    let subscriptions = damaged(&subscription("c")).into_iter().map(|value| {
        (
            SUBSCRIBE,
            subscribe(&value),
            decode::<Subscription>(&value).is_some(),
        )
    });
    for (path, body, is_valid) in sessions.chain(subscriptions) {
        let status = line.ask(grpc(path), body.clone()).await.status();
        let wanted = if is_valid {
            Code::Ok
        } else {
            Code::InvalidArgument
        };
        assert_eq!(status.code(), wanted, "{body:?}: {status}");
    }
    assert!(!member.has_halted());
}

#[tokio::test]
async fn no_route_leads_past_the_check() {
    let member = Member::leading().await;
    let (good, bad) = (session("a"), b"s");
    let poison = batch_form(&[("a", &good), ("b", bad)]);
    let joined = |parts: &[&[u8]]| framed(&parts.concat());
    for mode in ["mode: enforce", "mode: off"] {
        let served = Served::by(&policy(&[member.address]).replace("mode: enforce", mode)).await;
        let line = served.line().await;
        let gzip = [("grpc-encoding", "gzip")];
        let cases: [(_, &[_], _, _); 10] = [
            (CREATE, &[], poison.clone(), Code::InvalidArgument),
            (
                CREATE,
                &[("x-unknown", "1")],
                poison.clone(),
                Code::InvalidArgument,
            ),
            (
                CREATE,
                &[("x-unknown", "1")],
                old_form("b", bad),
                Code::InvalidArgument,
            ),
            (
                CREATE,
                &[],
                joined(&[&poison[5..], b"\x78\x01"]),
                Code::InvalidArgument,
            ),
            (CREATE, &gzip, gzipped(&poison), Code::InvalidArgument),
            (
                CREATE,
                &[("grpc-encoding", "zstd")],
                gzipped(&poison),
                Code::Unimplemented,
            ),
            (
                CREATE,
                &[],
                [&batch_form(&[("a", &good)]), &poison[..]].concat().into(),
                Code::Unimplemented,
            ),
            (
                CREATE,
                &[],
                batch_form(&[("b", &vec![1; 5 << 20])]),
                Code::ResourceExhausted,
            ),
            (
                SUBSCRIBE,
                &gzip,
                gzipped(&subscribe(bad)),
                Code::InvalidArgument,
            ),
            // Of two values of a field, the last one counts.
            (
                SUBSCRIBE,
                &[],
                joined(&[&subscribe(&subscription("c"))[5..], b"\x1a\x01s"]),
                Code::InvalidArgument,
            ),
        ];
        for (n, (path, metadata, body, code)) in cases.into_iter().enumerate() {
            let status = line.ask(with(path, metadata), body).await.status();
            assert_eq!(status.code(), code, "{mode}, case {n}: {status}");
        }
        // tonic reads protobuf whatever the content type and the HTTP method are.
        let mut odd = grpc(SUBSCRIBE);
        *odd.method_mut() = http::Method::PUT;
        odd.headers_mut()
            .insert("content-type", "application/grpc+json".parse().unwrap());
        assert_eq!(
            line.ask(odd, subscribe(bad)).await.status().code(),
            Code::InvalidArgument
        );
    }
    assert_eq!(member.calls(), 0);
}

#[tokio::test]
async fn a_refusal_names_the_entry_the_field_and_the_versions() {
    let member = Member::leading().await;
    let served = before(&[member.address]).await;
    let line = served.line().await;
    let garbage = [old_session("b", 0), vec![0; 16]].concat();
    assert!(decode::<Session>(&garbage).is_some());
    let body = batch_form(&[("a", &session("a")), ("b", &garbage)]);
    assert_eq!(
        line.ask(grpc(CREATE), body).await.status().message(),
        "sessions[1].session: is not in the layout of RobustMQ v0.3.4 to v0.4.11: client_id must \
         equal the request's client_id"
    );
    created(&line, "others").await;
}

#[tokio::test]
async fn the_older_layout_is_taken_where_the_policy_names_it() {
    let member = Member::leading().await;
    let older = policy(&[member.address])
        .replace("validate: robustmq-v0.3.4", "validate: robustmq-v0.2.14");
    let served = Served::by(&older).await;
    let line = served.line().await;
    for (path, old, new) in [
        (
            CREATE,
            old_form("c", &old_session("c", 30)),
            old_form("c", &session("c")),
        ),
        (
            SUBSCRIBE,
            subscribe(&old_subscription("c")),
            subscribe(&subscription("c")),
        ),
    ] {
        let calls = member.calls();
        assert_eq!(
            line.ask(grpc(path), new).await.status().code(),
            Code::InvalidArgument
        );
        line.ask(grpc(path), old).await;
        assert_eq!(member.calls(), calls + 1, "{path}");
    }
}

#[tokio::test]
async fn observe_mode_only_counts_what_it_would_refuse() {
    let member = Member::leading().await;
    let served = Served::by(&shipped("observe", &[member.address])).await;
    let line = served.line().await;
    let large = batch_form(&[("c", &[session("c"), vec![0; 5 << 20]].concat())]);
    assert_eq!(
        line.ask(grpc(CREATE), large).await.status().code(),
        Code::Ok
    );
    for (path, body) in [
        (CREATE, batch_form(&[("c", b"s")])),
        (SUBSCRIBE, subscribe(b"s")),
    ] {
        assert_eq!(
            line.ask(grpc(path), body).await.status().code(),
            Code::Internal
        );
    }
    let counted = admin::metric(
        served.admin(),
        "ferry_validation_failures_total",
        "forwarded",
    );
    assert_eq!(counted.await, 2.0);
}

#[tokio::test(flavor = "multi_thread")]
async fn the_load_generator_can_send_sessions_that_robustmq_decodes() {
    let member = Member::leading().await;
    let served = before(&[member.address]).await;
    for form in ["legacy", "batch"] {
        let run = tokio::process::Command::new(env!("CARGO_BIN_EXE_ferry"))
            .args([
                "bench",
                "create-session",
                "--values",
                "robustmq",
                "--count",
                "300",
            ])
            .args([
                "--form",
                form,
                "--port",
                &served.address().port().to_string(),
            ])
            .output();
        let run = run.await.unwrap();
        assert!(run.status.success(), "{run:?}");
    }
    assert_eq!(member.applied().iter().flatten().count(), 600);
}
