//! Answers two questions: does any fixed limit beat the one that ferry finds by itself, and
//! how much latency does ferry add for a caller that is alone?
//!
//! Both are measured over real sockets, with embedded groups that sync what they
//! acknowledge. A shared machine's speed drifts by a fifth within half a minute, and the
//! differences that matter are a twentieth. So each round opens a fresh group and a fresh sidecar for
//! every side, all at once, and calls them by turns, in short slices. Sides are compared within a
//! round only. A figure is taken only from a load in which every call was answered OK.
//! `cargo bench --bench fixed -- --help` lists the flags.

// A benchmark's output is its result, and it measures wall-clock time.
#![allow(clippy::print_stdout, clippy::print_stderr, clippy::disallowed_methods)]

use anyhow::Result;
use clap::Parser;
use comfy_table::{Table, presets::UTF8_FULL_CONDENSED};
use ferry::{
    cli::bench::{Form, Report},
    limit::{Algorithm, LimitSettings},
    raft::Pipeline,
};

#[path = "../calls.rs"]
mod calls;
#[path = "../flags.rs"]
mod flags;
mod stand;
mod steal;

use calls::Calls;
use flags::{Flags, median};
use stand::{Face, Stand};
use steal::Ticks;

/// The arguments of `cargo bench --bench fixed -- …`.
#[derive(Debug, Parser)]
#[command(name = "fixed")]
struct Arguments {
    #[command(flatten)]
    flags: Flags,
    /// Run only the caller that is alone
    #[arg(long, conflicts_with = "only_fixed")]
    only_alone: bool,
    /// Run only little against the fixed limits
    #[arg(long)]
    only_fixed: bool,
    /// How often each side is called in a round; the slices together last for --duration
    #[arg(long, default_value_t = 6, value_parser = clap::value_parser!(u32).range(1..=99))]
    slices: u32,
}

/// The fixed limits that are tried.
const FIXED: [u32; 7] = [1, 2, 4, 8, 16, 32, 64];
/// Callers and connections, as in the demo.
const CROWD: (u32, u32) = (2_000, 8);
/// Bytes of a session's value.
const VALUE_BYTES: usize = 250;
/// A fixed limit beats little if it carries more than `BEATS` times as much, at a p99 of at
/// most `AT_P99` times little's.
const BEATS: f64 = 1.05;
const AT_P99: f64 = 1.2;
/// The goal: how many milliseconds ferry may add to the p50 of a caller that is alone.
const ADDED_MS: f64 = 0.150;

/// What one side did in one round: the means of its slices.
#[derive(Clone, Copy, Debug, Default)]
struct Figures {
    /// Sessions a second.
    rate: f64,
    /// Milliseconds.
    latency: f64,
}

/// The median, over all rounds, of a figure that is computed from the sides of one round.
fn over_rounds(rounds: &[Vec<Figures>], figure: impl Fn(&[Figures]) -> f64) -> f64 {
    median(rounds.iter().map(|sides| figure(sides)).collect())
}

fn main() -> Result<()> {
    let arguments = Arguments::parse();
    if !arguments.only_alone {
        for pipeline in [Pipeline::Serial, Pipeline::Full] {
            against_fixed(&arguments, pipeline)?;
        }
    }
    if !arguments.only_fixed {
        alone(&arguments)?;
    }
    Ok(())
}

/// Compares little with every fixed limit, in front of a group with this `pipeline`.
fn against_fixed(arguments: &Arguments, pipeline: Pipeline) -> Result<()> {
    let little = std::iter::once(LimitSettings::default());
    let fixed = FIXED.map(|max| LimitSettings {
        algorithm: Algorithm::Fixed,
        min: max,
        max,
    });
    // Little is measured twice, which shows how far two runs of the same thing lie apart.
    let limits: Vec<LimitSettings> = little.clone().chain(fixed).chain(little).collect();
    let faces: Vec<Face> = limits
        .iter()
        .map(|limit| Face::Ferry(pipeline, *limit))
        .collect();
    let rounds = measure(arguments, &faces, CROWD, |report| report.latency_ms.p99)?;
    let of_little = |at: usize, figure: fn(&Figures) -> f64| {
        over_rounds(&rounds, |sides| {
            figure(&sides[at]) / figure(&sides[0]).midpoint(figure(&sides[sides.len() - 1]))
        })
    };
    let mut table = Table::new();
    table.load_style(UTF8_FULL_CONDENSED);
    table.set_header([
        "limit",
        "sessions/s",
        "p99 ms",
        "× little's sessions/s",
        "× little's p99",
    ]);
    let mut better = Vec::new();
    for (at, limit) in limits.iter().enumerate() {
        let of_rate = of_little(at, |side| side.rate);
        let of_p99 = of_little(at, |side| side.latency);
        let name = match limit.algorithm {
            Algorithm::Fixed => limit.max.to_string(),
            adaptive => adaptive.name().to_owned(),
        };
        if limit.algorithm == Algorithm::Fixed && of_rate > BEATS && of_p99 <= AT_P99 {
            better.push(name.clone());
        }
        table.add_row([
            name,
            format!("{:.0}", over_rounds(&rounds, |sides| sides[at].rate)),
            format!("{:.1}", over_rounds(&rounds, |sides| sides[at].latency)),
            format!("{of_rate:.2}"),
            format!("{of_p99:.2}"),
        ]);
    }
    println!(
        "{pipeline:?}: {} callers, medians of {} rounds",
        CROWD.0, arguments.flags.rounds
    );
    println!("{table}");
    println!(
        "{}\n",
        match &better[..] {
            [] => format!(
                "met: no fixed limit carries more than {BEATS} times what little does \
             at a p99 of at most {AT_P99} times little's"
            ),
            better => format!("MISSED: little is beaten by {}", better.join(", ")),
        }
    );
    Ok(())
}

/// Measures what each kind of server between a single caller and the group adds to its latency.
fn alone(arguments: &Arguments) -> Result<()> {
    let faces = [
        Face::Node,
        Face::BeforeNode,
        Face::Forwarding,
        Face::little(),
    ];
    let rounds = measure(arguments, &faces, (1, 1), |report| report.latency_ms.p50)?;
    let more = |at: usize, than: usize| {
        over_rounds(&rounds, |sides| sides[at].latency - sides[than].latency)
    };
    let mut table = Table::new();
    table.load_style(UTF8_FULL_CONDENSED);
    table.set_header(["one caller at a time", "p50 ms", "added ms"]);
    let names = [
        "ferry node, directly",
        "ferry in front of it, batching",
        "ferry in front of it, forwarding",
        "ferry over its embedded group",
    ];
    for (at, name) in names.into_iter().enumerate() {
        table.add_row([
            name.to_owned(),
            format!("{:.3}", over_rounds(&rounds, |sides| sides[at].latency)),
            format!("{:+.3}", more(at, 0)),
        ]);
    }
    println!("{table}");
    let added = more(1, 0);
    let verdict = if added <= ADDED_MS { "met" } else { "MISSED" };
    println!(
        "{verdict}: batching adds {added:.3} ms (goal {ADDED_MS:.3}), {:+.3} ms compared with forwarding",
        more(1, 2)
    );
    Ok(())
}

/// Measures all faces in every round. Returns their figures by round, and in it by face.
fn measure(
    Arguments { flags, slices, .. }: &Arguments,
    faces: &[Face],
    (callers, connections): (u32, u32),
    latency: impl Fn(&Report) -> f64,
) -> Result<Vec<Vec<Figures>>> {
    let calls = Calls {
        form: Form::Legacy,
        batch_size: 1,
        connections,
        callers,
        value_bytes: VALUE_BYTES,
    };
    let mut order: Vec<usize> = (0..faces.len()).collect();
    let (mut rounds, began) = (Vec::new(), Ticks::now());
    for round in 1..=flags.rounds {
        eprintln!("round {round} of {}", flags.rounds);
        let stands = faces.iter().map(|face| Stand::open(*face));
        let stands = stands.collect::<Result<Vec<Stand>>>()?;
        for stand in &stands {
            calls.run(stand.address(), "warm-up-", flags.duration.0 / 4)?;
        }
        let mut sides = vec![Figures::default(); faces.len()];
        for slice in 0..*slices {
            // A group goes on flushing after its slice, so nobody always follows the same one,
            // in this run or in the next.
            fastrand::shuffle(&mut order);
            for &at in &order {
                let (prefix, duration) = (format!("slice-{slice}-"), flags.duration.0 / *slices);
                let report = calls.run(stands[at].address(), &prefix, duration)?;
                sides[at].rate += report.avg_ops_per_sec / f64::from(*slices);
                sides[at].latency += latency(&report) / f64::from(*slices);
            }
        }
        stands.into_iter().try_for_each(Stand::close)?;
        rounds.push(sides);
    }
    if let Some(stolen) = began.and_then(Ticks::report) {
        println!("{stolen}");
    }
    Ok(rounds)
}
