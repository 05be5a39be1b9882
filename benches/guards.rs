//! Measures how much each attack of `support::hostile` slows the other callers. This file uses the
//! tests' support code, so tests/forwarding/guards/cost.rs includes it as a module.

use std::{
    net::SocketAddr,
    time::{Duration, Instant},
};

use ferry_base::telemetry::names;

use super::sidecar;
use crate::support::{
    admin,
    client::Line,
    hostile::{ATTACKS, Hostile},
    upstream::Upstream,
};

/// The result of a *leg*: one timed run of the well-behaved callers, with or without an attack.
struct Leg {
    p99: Duration,
    calls: usize,
}

const CALLERS: usize = 8;
const LEG: Duration = Duration::from_secs(1);
const ROUNDS: usize = 3;

/// Runs a leg, in which each caller makes calls in a closed loop on its own connection.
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

/// Prints what each attack costs other callers; `make bench NAME=guards` runs it.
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
