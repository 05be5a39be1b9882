//! Tests a request type that has both a list and the field of a single entry. ferry must lift such
//! a request only when it merges the call.

use std::{
    fs,
    sync::{Arc, Mutex},
};

use ferry_wire::frame::framed;
use futures_util::future::join_all;
use prost::Message;
use prost_reflect::DynamicMessage;
use tonic::Code;

use crate::support::{
    client::{Line, grpc},
    described, policies,
    process::Sidecar,
};

const PROTO: &str = "syntax = 'proto3'; package hall;
service Seats { rpc Free(FreeRequest) returns (Freed); }
message FreeRequest { string seat = 1; repeated string seats = 2; bool force = 3; }
message Freed {}";
const POLICY: &str = "
upstream: {endpoints: [http://ADDRESS], limit: {algorithm: fixed, max: 1}}
descriptors: [PROTO]
methods:
  - selector: hall.Seats/Free
    batched_field: seats
    apart_by: []
    lift: {fields: {seat: seats}}
    unbatchable_if: [{field: force, is: present}]
    window: {close: fixed, linger: 500ms, max_entries: 2}
";

#[tokio::test]
async fn only_merged_calls_are_lifted() {
    let home = tempfile::tempdir().unwrap();
    let path = home.path().join("hall.proto");
    fs::write(&path, PROTO).unwrap();
    let requests = Arc::<Mutex<Vec<Vec<u8>>>>::default();
    let seen = Arc::clone(&requests);
    let serve = move |_: &str, request: &DynamicMessage, _: &mut DynamicMessage| {
        seen.lock().unwrap().push(request.encode_to_vec());
        Code::Ok
    };
    let address = described::serve(&described::compiled(&path), "hall.Seats", serve).await;
    let policy = policies::newest(POLICY).replace("ADDRESS", &address.to_string());
    let sidecar = Sidecar::with_policy(&policy.replace("PROTO", &path.display().to_string())).await;
    let line = Line::open(sidecar.address).await;
    let (old, both, forced) = ("\x0a\x01a", "\x0a\x01a\x12\x01b", "\x0a\x01a\x18\x01");
    for (calls, sent) in [
        (&[old][..], old),
        (&[both], both),
        (&[forced], forced),
        (&[old, "\x12\x01a"], "\x12\x01a\x12\x01a"),
    ] {
        let calls = calls
            .iter()
            .map(|call| line.ask(grpc("/hall.Seats/Free"), framed(call.as_bytes())));
        for answer in join_all(calls).await {
            assert_eq!(answer.status().code(), Code::Ok);
        }
        assert_eq!(
            std::mem::take(&mut *requests.lock().unwrap()),
            [sent.as_bytes()]
        );
    }
}
