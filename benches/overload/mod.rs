//! Measures an upstream's goodput behind ferry, at loads of up to three times its capacity.
//!
//! The callers, the sidecar and the upstream talk over real sockets. The load is an open loop, and
//! each caller gives up after `--deadline`, by default a second. The upstream has a known capacity.
//! The two main figures are the goodput as a fraction of that capacity, and the share of the
//! upstream's work that was wasted on callers who had left.

use std::{num::NonZeroU32, path::Path, time::Duration};

use anyhow::{Result, ensure};
use comfy_table::{Table, presets::UTF8_FULL_CONDENSED};
use ferry::{
    internal::StackExt as _,
    internal::bench::{
        AfterTimeout, Arrivals, Deadline, Form, Load, LoadPlan, Progress, Rate, Report,
        parse_duration,
    },
    stack::Stack,
};
use ferry_policy::Policy;
use ferry_proxy::telemetry::Metrics;

use crate::harness::flags::{Flags, median};

mod slow;

use slow::{Slow, Work};

#[derive(Debug, clap::Args)]
pub(crate) struct Arguments {
    #[command(flatten)]
    flags: Flags,
    /// How long a caller waits for its answer, and says so; a full batch takes 20ms
    #[arg(long, default_value = "1s", value_parser = parse_duration)]
    deadline: Duration,
}

/// The upstream's time per entry, which gives it a capacity of 5,000 entries per second.
const AN_ENTRY: Duration = Duration::from_micros(200);
/// The entries of a full batch. Such a batch takes 20 ms, or 1/50 of the default deadline.
const FULL_BATCH: u32 = 100;
/// The loads, as multiples of the upstream's capacity.
const LOADS: [f64; 3] = [0.8, 1.5, 3.0];
/// The minimum length of a measurement, since the sidecar starts cold and must find its limit.
const SUSTAINED: Duration = Duration::from_secs(15);
/// The numbers of callers and of connections. There are enough callers that no call has to wait for
/// a free one.
const CROWD: (u32, u32) = (20_000, 8);
/// The target for the goodput at the highest load, as a fraction of the capacity.
const GOODPUT: f64 = 0.95;
/// How long callers that are still connected may take to leave.
const DRAIN_PATIENCE: Duration = Duration::from_secs(5);

/// The figures of one round at one load.
#[derive(Clone, Copy, Debug)]
struct Round {
    /// The entries that were answered in time, as a fraction of the upstream's capacity.
    goodput: f64,
    p99: f64,
    /// The share of calls that were refused or timed out.
    unserved: f64,
    /// The share of the upstream's entries whose callers got no answer in time.
    in_vain: f64,
}

pub(crate) fn run(Arguments { flags, deadline }: &Arguments) -> Result<()> {
    let mut rounds = vec![Vec::new(); LOADS.len()];
    for round in 0..flags.rounds {
        for (at, load) in LOADS.into_iter().enumerate() {
            eprintln!(
                "round {} of {}: {load} times the capacity",
                round + 1,
                flags.rounds
            );
            rounds[at].push(measure(load, *deadline, flags.duration.0.max(SUSTAINED))?);
        }
    }
    let mut table = Table::new();
    table.load_style(UTF8_FULL_CONDENSED);
    table.set_header([
        "load / capacity",
        "goodput / capacity",
        "p99 ms",
        "unserved",
        "in vain",
    ]);
    let of =
        |rounds: &[Round], figure: fn(&Round) -> f64| median(rounds.iter().map(figure).collect());
    for (load, rounds) in LOADS.iter().zip(&rounds) {
        table.add_row([
            format!("{load}"),
            format!("{:.3}", of(rounds, |round| round.goodput)),
            format!("{:.0}", of(rounds, |round| round.p99)),
            format!("{:.3}", of(rounds, |round| round.unserved)),
            format!("{:.4}", of(rounds, |round| round.in_vain)),
        ]);
    }
    println!("{table}");
    // The p99 has no goal: a call that takes longer than its caller waits is not in it.
    let worst = rounds.last().expect("there are loads");
    let goodput = of(worst, |round| round.goodput);
    let verdict = match goodput >= GOODPUT {
        true => "met",
        false => "MISSED",
    };
    println!(
        "{verdict}: at a load of {} times the capacity, {goodput:.3} of the capacity is answered in time (goal {GOODPUT})",
        LOADS[LOADS.len() - 1]
    );
    Ok(())
}

/// Measures one load, with a fresh upstream and a fresh sidecar.
fn measure(load: f64, deadline: Duration, duration: Duration) -> Result<Round> {
    // In ferry's runtime, the upstream's tasks would stand in line with those of ferry's callers.
    let elsewhere = tokio::runtime::Builder::new_multi_thread()
        .worker_threads(1)
        .enable_all()
        .build()?;
    let upstream = elsewhere.block_on(Slow::start(AN_ENTRY));
    let runtime = tokio::runtime::Runtime::new()?;
    let policy = Policy::load(&upstream.policy(FULL_BATCH), Path::new("bench.yaml"))?;
    let sidecar = runtime.block_on(Stack::of_source(&policy, None, None, Metrics::default()))?;
    let report = call(&sidecar, load, deadline, duration)?;
    let work = upstream.work();
    runtime.block_on(sidecar.drain(DRAIN_PATIENCE));
    // A load generator that falls behind puts less load on the upstream than it should.
    let asked = report.total as f64 / duration.as_secs_f64() * AN_ENTRY.as_secs_f64();
    ensure!(
        (asked / load - 1.0).abs() < 0.05,
        "the load was {asked:.2} times the capacity instead of {load}; no figure is taken from this run"
    );
    Ok(round(&report, &work))
}

fn round(report: &Report, work: &Work) -> Round {
    let (served, total) = (report.success as f64, report.total as f64);
    Round {
        goodput: served * AN_ENTRY.as_secs_f64() / report.seconds,
        p99: report.latency_ms.p99,
        unserved: 1.0 - served / total,
        in_vain: 1.0 - served / work.entries as f64,
    }
}

fn call(sidecar: &Stack, load: f64, deadline: Duration, duration: Duration) -> Result<Report> {
    let some = |n| NonZeroU32::new(n).expect("somebody calls");
    #[allow(clippy::cast_possible_truncation, clippy::cast_sign_loss)]
    let per_second = (load / AN_ENTRY.as_secs_f64()).round() as u32;
    let plan = LoadPlan {
        target: sidecar.local_addr(),
        form: Form::Legacy,
        batch_size: some(1),
        connections: some(CROWD.1),
        concurrency: some(CROWD.0),
        rate: Some(Rate {
            sessions_per_sec: some(per_second),
            arrivals: Arrivals::Poisson,
        }),
        count: None,
        duration: Some(duration),
        timeout: deadline,
        after_timeout: AfterTimeout::NextSession,
        deadline: Deadline::Announced,
        value_bytes: 250,
        client_id_prefix: "bench-".to_owned(),
    };
    Ok(Load::run(&plan.checked()?, &Progress::default())?)
}
