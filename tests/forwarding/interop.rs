//! Runs gRPC's interoperability cases through ferry, between two independent implementations:
//! Python's grpcio and tonic. The client of each calls the server of the other.

mod cases;
mod service;

use std::{env, process::Stdio};

use tokio::{
    io::{AsyncBufReadExt, BufReader},
    process::{Child, Command},
};

use crate::{
    services::python_client::python,
    support::{root, served::Served, soon},
};

#[allow(clippy::all, unreachable_pub, clippy::use_self)]
pub(crate) mod proto {
    include!(concat!(env!("OUT_DIR"), "/grpc.testing.rs"));
}

/// The cases, by the names that gRPC gives them.
const CASES: [&str; 18] = [
    "empty_unary",
    "large_unary",
    "client_compressed_unary",
    "server_compressed_unary",
    "client_streaming",
    "client_compressed_streaming",
    "server_streaming",
    "server_compressed_streaming",
    "ping_pong",
    "empty_stream",
    "custom_metadata",
    "status_code_and_message",
    "special_status_message",
    "unimplemented_method",
    "unimplemented_service",
    "cancel_after_begin",
    "cancel_after_first_response",
    "timeout_on_sleeping_server",
];

/// Starts Python's server, and returns it with the port that it serves on. It ends when its
/// standard input ends.
async fn python_server() -> (Child, u16) {
    let python = env::var_os("FERRY_PYTHON")
        .expect("FERRY_PYTHON is not set: run `make test-all`, which installs grpcio and sets it");
    let mut server = Command::new(python)
        .arg(root().join("tests/python/interop_server.py"))
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .kill_on_drop(true)
        .spawn()
        .expect("FERRY_PYTHON names a Python");
    let said = server.stdout.take().expect("it is piped");
    let mut said = BufReader::new(said).lines();
    let port = soon("the server says its port", said.next_line()).await;
    let port = port.expect("text").expect("a line");
    (server, port.parse().expect("a port"))
}

#[tokio::test]
#[ignore = "needs Python"]
async fn every_interop_case_of_pythons_client_passes_through_to_tonics_server() {
    let served = Served::before(service::serve().await).await;
    let target = served.address().to_string();
    let passed = python("tests/python/interop_client.py", &[&target]).await;
    assert_eq!(passed.lines().collect::<Vec<_>>(), CASES);
}

#[tokio::test]
#[ignore = "needs Python"]
async fn every_interop_case_of_tonics_client_passes_through_to_pythons_server() {
    let (_server, port) = python_server().await;
    let served = Served::before(([127, 0, 0, 1], port).into()).await;
    assert_eq!(cases::all(served.address()).await, CASES);
}
