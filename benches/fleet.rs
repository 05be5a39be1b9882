//! Whether sidecars that share an upstream, and are not told of each other, keep it busy without
//! making it queue.
//!
//! The simulator asks the same in virtual time (`benches/limiter`). Here each sidecar is a process
//! with its own start and its own clock readings, and all talk over real sockets. Callers press at
//! all of them. On a short path one batch from each is enough, and on a long one it is not.
//! `cargo bench --bench fleet -- --help` lists the flags.

// A benchmark's output is its result. The counts of a run are far below 2^52, so f64 is exact.
#![allow(
    clippy::print_stdout,
    clippy::print_stderr,
    clippy::disallowed_methods,
    clippy::cast_precision_loss
)]

use std::{
    fs,
    net::{SocketAddr, TcpStream},
    path::Path,
    process::Command,
    thread,
    time::{Duration, Instant},
};

use anyhow::{Context, Result, bail};
use clap::Parser;
use comfy_table::{Table, presets::UTF8_FULL_CONDENSED};
use ferry::cli::bench::{Form, parse_duration};

mod calls;
mod flags;
mod running;
mod slow;
mod turns;

use calls::Calls;
use flags::{Flags, median};
use running::{Process, free_port};
use slow::Slow;

/// The arguments of `cargo bench --bench fleet -- …`.
#[derive(Debug, Parser)]
#[command(name = "fleet")]
struct Arguments {
    #[command(flatten)]
    flags: Flags,
    /// Sidecars, each a process
    #[arg(long, default_value_t = 8, value_parser = clap::value_parser!(u32).range(1..=32))]
    sidecars: u32,
    /// How long sidecars that look for their limit are called before they are measured
    #[arg(long, default_value = "30s", value_parser = parse_duration)]
    settle: Duration,
    /// The round trips to the upstream; each gets a table
    #[arg(long, default_value = "1ms,60ms", value_delimiter = ',', value_parser = parse_duration)]
    paths: Vec<Duration>,
}

/// The time that the upstream takes for an entry, and the entries of a full batch: 5 ms.
const AN_ENTRY: Duration = Duration::from_micros(200);
const FULL_BATCH: u32 = 25;
/// The callers of one sidecar: enough for sixteen batches.
const CALLERS: u32 = 16 * FULL_BATCH;
/// The least that a measurement lasts. Sidecars compare limits once in four seconds.
const SUSTAINED: Duration = Duration::from_secs(12);
/// How long callers go on before and after a measurement, besides `--settle`.
const MARGIN: Duration = Duration::from_secs(1);
/// The limits that are compared; `None` is the one that ferry finds.
const LIMITS: [Option<u32>; 3] = [None, Some(1), Some(2)];

/// The figures of one round with one limit.
#[derive(Clone, Copy, Debug)]
struct Round {
    /// What the upstream did, as a part of what it could have done.
    throughput: f64,
    /// The mean time of a batch at the upstream and on the path.
    latency_ms: f64,
    /// The mean number of batches there, for each sidecar.
    in_flight: f64,
    /// Jain's index of what the sidecars carried, from their start on.
    fairness: f64,
}

fn main() -> Result<()> {
    let arguments = Arguments::parse();
    let name = |limit: Option<u32>| limit.map_or("little".to_owned(), |it| format!("fixed {it}"));
    for &path in &arguments.paths {
        let sides = turns::by_turns(arguments.flags.rounds, &LIMITS, name, |limit, _| {
            measure(&arguments, path, limit)
        })?;
        let mut table = Table::new();
        table.load_style(UTF8_FULL_CONDENSED);
        table.set_header([
            format!("{} sidecars, path {path:?}", arguments.sidecars).as_str(),
            "throughput / capacity",
            "a batch, ms",
            "in flight each",
            "in each round",
            "fairness",
        ]);
        for (limit, rounds) in LIMITS.into_iter().zip(sides) {
            let of = |figure: fn(&Round) -> f64| median(rounds.iter().map(figure).collect());
            let each = rounds.iter().map(|round| format!("{:.1}", round.in_flight));
            table.add_row([
                name(limit),
                format!("{:.3}", of(|round| round.throughput)),
                format!("{:.0}", of(|round| round.latency_ms)),
                format!("{:.2}", of(|round| round.in_flight)),
                each.collect::<Vec<_>>().join(" "),
                format!("{:.3}", of(|round| round.fairness)),
            ]);
        }
        println!("{table}");
    }
    Ok(())
}

/// Measures one limit, with a fresh upstream and fresh sidecars.
fn measure(arguments: &Arguments, path: Duration, limit: Option<u32>) -> Result<Round> {
    let runtime = tokio::runtime::Runtime::new()?;
    let upstream = runtime.block_on(Slow::start(AN_ENTRY, path));
    let home = tempfile::Builder::new().prefix("ferry-bench-").tempdir()?;
    let policy = home.path().join("policy.yaml");
    let fixed = limit.map(|it| format!("limit: {{algorithm: fixed, max: {it}}}, "));
    // Callers wait for most of a second, and for longer while the shares are not even yet.
    let patient = upstream.policy(FULL_BATCH) + "    queue: {max_wait: 30s}\n";
    let limited = format!("upstream: {{{}", fixed.unwrap_or_default());
    fs::write(&policy, patient.replace("upstream: {", &limited))?;
    let sidecars = (0..arguments.sidecars).map(|_| sidecar(&policy));
    let sidecars = sidecars.collect::<Result<Vec<_>>>()?;

    let before = MARGIN + limit.map_or(arguments.settle, |_| Duration::ZERO);
    let measured = arguments.flags.duration.0.max(SUSTAINED);
    let calls = Calls {
        form: Form::Legacy,
        batch_size: 1,
        connections: 1,
        callers: CALLERS,
        value_bytes: 250,
    };
    thread::scope(|scope| {
        let load = |to| scope.spawn(move || calls.run(to, "fleet-", before + measured + MARGIN));
        let loads: Vec<_> = sidecars.iter().map(|(address, _)| load(*address)).collect();
        thread::sleep(before);
        let (first, began) = (upstream.work(), Instant::now());
        thread::sleep(measured);
        let (last, seconds) = (upstream.work(), began.elapsed().as_secs_f64());
        let mut carried = Vec::new();
        for load in loads {
            carried.push(load.join().expect("a load does not panic")?.success as f64);
        }
        let held = last.held.saturating_sub(first.held).as_secs_f64();
        Ok(Round {
            throughput: (last.entries - first.entries) as f64 * AN_ENTRY.as_secs_f64() / seconds,
            latency_ms: 1e3 * held / (last.batches - first.batches) as f64,
            // Little's law.
            in_flight: held / seconds / f64::from(arguments.sidecars),
            fairness: jain(&carried),
        })
    })
}

/// 1 if all shares are equal, and 1/n if one of n has everything.
fn jain(shares: &[f64]) -> f64 {
    let squares: f64 = shares.iter().map(|share| share * share).sum();
    shares.iter().sum::<f64>().powi(2) / (shares.len() as f64 * squares)
}

/// Starts `ferry proxy`, and waits until it listens.
fn sidecar(policy: &Path) -> Result<(SocketAddr, Process)> {
    let listen = free_port()?;
    let process = Command::new(env!("CARGO_BIN_EXE_ferry"))
        .args(["proxy", "--listen", &listen.to_string(), "--policy"])
        .arg(policy)
        // Each batch that has waited for so long would be a warning.
        .env("FERRY_LOG", "error")
        .spawn();
    let process = Process(process.context("ferry does not start")?);
    for _ in 0..1_000 {
        if TcpStream::connect(listen).is_ok() {
            return Ok((listen, process));
        }
        thread::sleep(Duration::from_millis(10));
    }
    bail!("ferry does not listen on {listen} after ten seconds; what it said is above")
}
