//! Tests that a real ferry process keeps its memory bounded and serves other callers under each
//! attack. Also includes the benchmark in benches/guards.rs.

#[path = "../../../benches/guards.rs"]
mod benchmark;

use ferry_base::telemetry::names;

use crate::support::{
    admin,
    client::Line,
    hostile::{ATTACKS, Hostile},
    process::Sidecar,
    served::{ANY, policy_file},
    until,
    upstream::Upstream,
};

/// The memory that an attack may add: the bounds in `GUARDS`, plus the buffers of sockets and of
/// HTTP/2 connections.
const GROWTH_KIB: u64 = 96 << 10;
const GUARDS: &str = "max_unfinished_bytes: 4MiB, max_streams_total: 500, frame_timeout: 500ms";

async fn sidecar(upstream: &Upstream, guards: &str) -> Sidecar {
    let endpoint = format!(
        "  endpoints: [http://{}]\n  batch_timeout: 100s",
        upstream.address
    );
    let policy = policy_file(ANY, ANY, &endpoint);
    Sidecar::with_policy(&format!("{policy}health: own\nguards: {{{guards}}}\n")).await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow"]
async fn under_each_attack_memory_stays_bounded_and_callers_are_served() {
    let upstream = Upstream::answering().await;
    for attack in ATTACKS {
        // Each attack gets a process of its own, so that a refusal is this attack's.
        let sidecar = sidecar(&upstream, GUARDS).await;
        let line = Line::open(sidecar.address).await;
        for call in 0..200 {
            line.create(&format!("first-{call}"), b"s").await;
        }
        let before = sidecar.resident_kib();
        let _hostile = Hostile::begin(attack, sidecar.address);
        for call in 0..200 {
            line.create(&format!("x-{call}"), b"s").await;
        }
        // Before a guard refuses something, the attack may not have reached any bound.
        until(attack.name, async || {
            line.create("more", b"s").await;
            admin::metric(sidecar.admin, names::GUARD_REFUSALS, "").await > 0.0
        })
        .await;
        let now = sidecar.resident_kib();
        let grown = now.saturating_sub(before);
        assert!(grown <= GROWTH_KIB, "{}: {grown} KiB more", attack.name);
    }
}
