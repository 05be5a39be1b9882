//! Tests `guards.keep_alive` with real grpcio clients and a real server.

use crate::services::python_client::python;

#[tokio::test]
#[ignore = "needs Python"]
async fn pings_end_the_streams_of_stopped_clients_and_no_others() {
    python(
        "tests/python/client_pings.py",
        &[env!("CARGO_BIN_EXE_ferry")],
    )
    .await;
}
