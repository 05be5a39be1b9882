//! Tests that large policies, calls and services cost no more than their size explains. The number
//! of allocations stands for the work, since it does not depend on the machine's load.

use std::fs;

use allocation_counter::measure;
use bytes::Bytes;
use ferry_policy::{Destination, Policy};
use ferry_proxy::upstream::RemoteClient;
use ferry_wire::Scan;
use http::HeaderMap;
use prost::Message as _;
use tokio::{net::TcpListener, runtime::Builder};
use tonic::transport::{Server, server::TcpIncoming};

/// Loads a policy with these `rules` for the services in `proto`, whose package is `t`.
fn load(proto: &str, rules: &str) -> Policy {
    let home = tempfile::tempdir().unwrap();
    let proto = format!("syntax = \"proto3\"; package t; {proto}");
    fs::write(home.path().join("t.proto"), proto).unwrap();
    let yaml = format!(
        "version: 2\nupstream: http://127.0.0.1:1\ndescriptors: [t.proto]\nmethods: [{rules}]"
    );
    Policy::load(&yaml, &home.path().join("policy.yaml")).unwrap()
}

/// Asserts that `work` on eight times the `size` allocates at most ten times as often.
fn assert_linear(size: usize, work: impl Fn(usize)) {
    let [few, many] = [size, 8 * size].map(|size| measure(|| work(size)).count_total);
    assert!(many <= 10 * few, "{few} allocations, and then {many}");
}

#[test]
fn loading_and_describing_are_linear_in_the_rules() {
    assert_linear(25, |count| {
        let methods = (0..count).map(|n| format!("rpc Get{n}(Key) returns (Key);"));
        let methods = String::from_iter(methods);
        let rules = (0..count).map(|n| {
            let mode = ["enforce", "observe"][n % 2];
            format!("{{selector: t.S/Get{n}, read: true, mode: {mode}}},")
        });
        let policy = load(
            &format!("message Key {{ string id = 1; }} service S {{ {methods} }}"),
            &String::from_iter(rules),
        );
        assert_eq!(ferry_policy::states(&policy.resolve(), false).len(), count);
        assert!(ferry_policy::describe(&policy).contains(&format!("t.S/Get{}\n", count - 1)));
        assert_eq!(policy.redact("nothing secret"), "nothing secret");
    });
}

#[test]
fn loading_is_linear_in_the_values_of_an_enum() {
    assert_linear(100, |count| {
        let values = String::from_iter((1..count).map(|n| format!("ERROR_CODE_REASON_{n} = {n};")));
        let proto = format!(
            "enum ErrorCode {{ ERROR_CODE_UNSPECIFIED = 0; {values} }}
            message Item {{ string id = 1; }} message Items {{ repeated Item items = 1; }}
            message Part {{ ErrorCode error_code = 1; }} message Parts {{ repeated Part parts = 1; }}
            service S {{ rpc Put(Items) returns (Parts); }}"
        );
        let rule = "{selector: t.S/Put, mode: observe, batched_field: items, \
                    reply: {subresponse_field: parts, match: position}}";
        assert!(!load(&proto, rule).gaps("/t.S/Put").is_empty());
    });
}

#[test]
fn scanning_a_bulk_call_takes_at_most_twice_its_size() {
    const ENTRIES: u32 = 50_000;
    let proto = "message Item { string id = 1; } message Items { repeated Item items = 1; }
        service S { rpc All(Items) returns (Items); }";
    let entries = (0..ENTRIES).map(|n| format!("\n\n\n\x08{n:08}"));
    let message = Bytes::from(String::from_iter(entries));
    for kind in ["read: true", "apart_by: []"] {
        let rule = format!(
            "{{selector: t.S/All, mode: observe, {kind}, batched_field: items, \
             reply: {{subresponse_field: items, match: {{key: {{id: id}}}}}}}}"
        );
        let policy = load(proto, &rule);
        let peak = measure(|| {
            let scan = policy.methods[0].plan.scan(&message).unwrap();
            assert!(matches!(scan, Scan::Merge(piece) if piece.entries() == ENTRIES));
        });
        let peak = peak.bytes_max as usize;
        assert!(peak <= 2 * message.len(), "{peak} bytes with {kind}");
    }
}

#[test]
fn reflection_keeps_one_copy_of_a_file_that_many_services_share() {
    const SERVICES: usize = 60;
    let home = tempfile::tempdir().unwrap();
    let name = "x".repeat(500);
    let messages = String::from_iter((0..500).map(|n| format!("message M{n}{name} {{}}")));
    let services = String::from_iter((0..SERVICES).map(|n| format!("service S{n} {{}}")));
    let proto = format!("syntax = \"proto3\"; package t; {messages} {services}");
    fs::write(home.path().join("t.proto"), proto).unwrap();
    let set = protox::compile(["t.proto"], [home.path()]).unwrap();
    let size = set.encoded_len();

    let others = Builder::new_multi_thread()
        .worker_threads(1)
        .enable_all()
        .build()
        .unwrap();
    let listener = others.block_on(TcpListener::bind("127.0.0.1:0")).unwrap();
    let address = listener.local_addr().unwrap();
    let reflection = tonic_reflection::server::Builder::configure();
    let reflection = reflection.register_file_descriptor_set(set).build_v1();
    let server = Server::builder().add_service(reflection.unwrap());
    others.spawn(server.serve_with_incoming(TcpIncoming::from(listener).with_nodelay(Some(true))));

    let yaml = format!("version: 2\nupstream: http://{address}\nmethods: []");
    let policy = Policy::load(&yaml, &home.path().join("policy.yaml")).unwrap();
    let Destination::Remote {
        endpoints,
        tls,
        connections,
    } = policy.upstream.destination
    else {
        panic!("it has an endpoint");
    };
    let own = Builder::new_current_thread().enable_all().build().unwrap();
    let peak = measure(|| {
        own.block_on(async {
            let client = RemoteClient::through(None, endpoints, tls, connections).unwrap();
            let (_, listed) = client.reflect_services(&HeaderMap::new()).await.unwrap();
            assert_eq!(listed.len(), SERVICES);
        });
    });
    let peak = peak.bytes_max as usize;
    assert!(peak < SERVICES / 3 * size, "{peak} bytes for {size}");
}
