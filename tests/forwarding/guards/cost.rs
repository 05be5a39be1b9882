//! What attacks cost a real process and its other callers.

use std::{
    net::SocketAddr,
    time::{Duration, Instant},
};

use ferry::telemetry::names;

use crate::support::{
    admin,
    client::Line,
    hostile::{ATTACKS, Hostile},
    process::Sidecar,
    served::{ANY, policy_file},
    until,
    upstream::Upstream,
};

/// The memory that an attack may add: the bounds that the guards below set, and what
/// sockets and HTTP/2 machines hold besides.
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

/// How the callers of one leg fared.
struct Leg {
    p99: Duration,
    calls: usize,
}

const CALLERS: usize = 8;
const LEG: Duration = Duration::from_secs(1);
const ROUNDS: usize = 3;

/// Runs a leg: each caller has a connection of its own, and makes one call after the other.
async fn leg(address: SocketAddr) -> Leg {
    let mut callers = Vec::new();
    for caller in 0..CALLERS {
        callers.push(tokio::spawn(async move {
            let line = Line::open(address).await;
            let (begun, mut took) = (Instant::now(), Vec::new());
            while begun.elapsed() < LEG {
                let call = Instant::now();
                line.create(&format!("{caller}-{}", took.len()), b"s").await;
                took.push(call.elapsed());
            }
            took
        }));
    }
    let mut took = Vec::new();
    for caller in callers {
        took.extend(caller.await.expect("a caller does not panic"));
    }
    took.sort_unstable();
    Leg {
        p99: took[took.len() * 99 / 100],
        calls: took.len(),
    }
}

fn median<T: Ord + Copy>(mut of: Vec<T>) -> T {
    of.sort_unstable();
    of[of.len() / 2]
}

/// Prints a table for `docs/security.md`; `make bench-guards` runs it.
#[ignore = "a measurement, for a quiet machine"]
#[allow(clippy::print_stdout)] // its result
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn what_each_attack_costs_other_callers() {
    println!(
        "| attack | p99 without | p99 during | factor | calls/s without | during | refused | memory, MiB |"
    );
    println!("|---|---|---|---|---|---|---|---|");
    for attack in ATTACKS {
        // Each attack gets a process of its own, with the default guards, and an upstream
        // of its own, because an upstream keeps all that it is sent.
        let upstream = Upstream::answering().await;
        let sidecar = sidecar(&upstream, "").await;
        leg(sidecar.address).await;
        let (mut without, mut during) = (Vec::new(), Vec::new());
        let mut resident = 0;
        for _ in 0..ROUNDS {
            without.push(leg(sidecar.address).await);
            let hostile = Hostile::begin(attack, sidecar.address);
            during.push(leg(sidecar.address).await);
            resident = resident.max(sidecar.resident_kib());
            drop(hostile);
        }
        let p99 = |legs: &[Leg]| median(legs.iter().map(|leg| leg.p99).collect());
        let calls = |legs: &[Leg]| median(legs.iter().map(|leg| leg.calls).collect());
        let (quiet, attacked) = (p99(&without), p99(&during));
        println!(
            "| {} | {:.2} ms | {:.2} ms | {:.1} | {} | {} | {} | {} |",
            attack.name,
            quiet.as_secs_f64() * 1e3,
            attacked.as_secs_f64() * 1e3,
            attacked.as_secs_f64() / quiet.as_secs_f64(),
            calls(&without),
            calls(&during),
            admin::metric(sidecar.admin, names::GUARD_REFUSALS, "").await,
            resident >> 10,
        );
        drop(sidecar.kill().await);
    }
}
