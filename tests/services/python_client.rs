//! Tests the ferry binary with a third-party client, Python's grpcio. The Makefile creates the
//! virtual environment for it.

use std::{env, process::Stdio};

use tokio::process::Command;

use crate::support::{process::Sidecar, root, served::patient};

/// Runs a script, which must succeed, and returns what it printed.
pub(crate) async fn python(script: &str, arguments: &[&str]) -> String {
    let python = env::var_os("FERRY_PYTHON").expect(
        "FERRY_PYTHON is not set: run `make test-all`, which installs the clients and sets it",
    );
    let script = root().join(script);
    let client = Command::new(python)
        .arg(script)
        .args(arguments)
        .stdin(Stdio::null())
        .kill_on_drop(true)
        .output()
        .await
        .expect("FERRY_PYTHON names a Python");
    let complained = String::from_utf8_lossy(&client.stderr);
    assert!(client.status.success(), "{}: {complained}", client.status);
    String::from_utf8_lossy(&client.stdout).into_owned()
}

#[tokio::test]
#[ignore = "needs Python"]
async fn two_thousand_old_form_calls_of_a_foreign_client_are_all_kept() {
    let shipped = std::fs::read_to_string(root().join("policies/embedded.yaml"));
    let sidecar = Sidecar::with_policy(&patient(&shipped.expect("it is shipped"))).await;
    let target = sidecar.address.to_string();
    let arguments = ["--count", "2000", "--target", &target];
    let said = python("tests/python/real_client.py", &arguments).await;
    assert!(
        said.starts_with("2000 created"),
        "the client did something else: {said}"
    );
}
