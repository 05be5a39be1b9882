//! Single puts through ferry, against the same puts sent directly to etcd. Clients rewritten
//! to send transactions show what etcd itself can carry.
//!
//! All sides take turns at one etcd within one run, so whatever else the machine does affects
//! all of them. Every acknowledged put is read back from etcd itself and compared byte for
//! byte; without that, a figure would say nothing.
//!
//! It is measured twice. First etcd has cores of its own, as it has in production, and ferry shares
//! the others with the callers whose sidecar it is. Then all share all cores, so that what ferry and
//! the callers spend is taken from etcd. The callers use `ferry bench`'s load generator, which costs
//! little.

use std::{
    collections::HashMap,
    iter::once,
    net::SocketAddr,
    num::NonZeroU32,
    path::{Path, PathBuf},
    process::Command,
    time::Duration,
};

use anyhow::{Context, Result, ensure};
use bytes::Bytes;
use comfy_table::{Table, presets::UTF8_FULL_CONDENSED};
use ferry::cli::{
    Output,
    bench::{Acknowledged, Form, Progress, Sessions},
};
use prost::Message;
use serde::Serialize;
use tokio::task::spawn_blocking;

use crate::harness::{
    calls::{Calls, Until},
    child,
    flags::{Flags, median},
    machine::{allowed_cores, pin},
    running::{Process, free_port},
    served::THIS_BUILD,
};

mod server;

use server::{answers, call, connect, etcd};

const POLICY: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/policies/etcd.yaml");
const VALUE_BYTES: usize = 250;
/// Puts in one transaction, the most that etcd takes, and the callers that send them.
const HAND_BATCH: u32 = 128;
const BY_HAND: u32 = 8;
/// Keys that are read back with one range request.
const PAGE: i64 = 2_000;

#[derive(Debug, clap::Args)]
pub(crate) struct Arguments {
    #[command(flatten)]
    flags: Flags,
    /// Callers, each with one put in flight
    #[arg(long, default_value = "512")]
    callers: NonZeroU32,
    /// Connections that they share
    #[arg(long, default_value = "8")]
    connections: NonZeroU32,
    /// Measure a ferry with this copy of policies/etcd.yaml too (may be repeated)
    #[arg(long = "policy", value_name = "FILE")]
    policies: Vec<PathBuf>,
}

/// Who runs on which cores.
struct Placement {
    name: &'static str,
    etcd: Vec<usize>,
    /// Those of the callers, and of ferry.
    callers: Vec<usize>,
}

impl Placement {
    /// With half of the cores for etcd, and with all of them for everybody.
    fn both() -> Result<[Self; 2]> {
        let cores = allowed_cores()?;
        let (etcd, callers) = cores.split_at(cores.len() / 2);
        let placement = |name, etcd: &[usize], callers: &[usize]| Self {
            name,
            etcd: etcd.to_vec(),
            callers: callers.to_vec(),
        };
        Ok([
            placement("etcd on cores of its own", etcd, callers),
            placement("all on the same cores", &cores, &cores),
        ])
    }
}

/// The figures of one side in one round.
#[derive(Debug, Default, Serialize)]
struct Round {
    keys_per_second: f64,
    p99_ms: f64,
    /// Keys divided by the revisions that etcd made: one for each put or transaction.
    keys_a_write: f64,
    /// CPU time of etcd and of ferry, in microseconds a key.
    etcd_cpu_us: f64,
    ferry_cpu_us: f64,
}

/// One way for the keys to reach etcd, and its rounds.
#[derive(Serialize)]
struct Side {
    name: String,
    rounds: Vec<Round>,
    #[serde(skip)]
    at: SocketAddr,
    #[serde(skip)]
    form: Form,
    #[serde(skip)]
    ferry: Option<Process>,
}

/// All sides, direct puts first, and how many keys were read back.
#[derive(Serialize)]
struct Report {
    placement: &'static str,
    sides: Vec<Side>,
    keys_read_back: u64,
}

#[tokio::main]
pub(crate) async fn run(arguments: &Arguments) -> Result<()> {
    let mut reports = Vec::new();
    for placement in Placement::both()? {
        reports.push(measure(arguments, &placement).await?);
    }
    match arguments.flags.output {
        Output::Json => println!("{}", serde_json::to_string_pretty(&reports)?),
        Output::Table => {
            let tables = reports.iter().map(|report| table(report, arguments));
            println!("{}", tables.collect::<Vec<_>>().join("\n\n"));
        }
    }
    Ok(())
}

/// Lets the sides take turns at a new etcd. To be awaited by the main thread, which it pins.
async fn measure(arguments: &Arguments, placement: &Placement) -> Result<Report> {
    let home = tempfile::tempdir()?;
    pin(&placement.etcd)?;
    let (address, etcd) = etcd(home.path()).await?;
    pin(&placement.callers)?;
    let side = |name: &str, at, form, ferry| Side {
        name: name.to_owned(),
        rounds: Vec::new(),
        at,
        form,
        ferry,
    };
    let mut sides = vec![
        side("directly to etcd", address, Form::Put, None),
        side("transactions by hand", address, Form::Txn, None),
    ];
    let others = arguments.policies.iter();
    let others = others.map(|policy| (policy.display().to_string(), policy.as_path()));
    for (name, policy) in once(("through ferry".to_owned(), Path::new(POLICY))).chain(others) {
        let file = home.path().join(format!("policy-{}.yaml", sides.len()));
        let (at, ferry) = ferry(policy, &file, address).await?;
        sides.push(side(&name, at, Form::Put, Some(ferry)));
    }
    let mut keys_read_back = 0;
    for round in 0..arguments.flags.rounds {
        let mut turns: Vec<_> = sides.iter_mut().enumerate().collect();
        if round % 2 == 1 {
            turns.reverse();
        }
        for (number, side) in turns {
            let prefix = format!("{number}-{round}-");
            let before = Used::so_far(address, &etcd, side).await?;
            let (measured, keys) = put(arguments, placement, side.at, side.form, &prefix).await?;
            let after = Used::so_far(address, &etcd, side).await?;
            let total = keys.total() as f64;
            let a_key = |cpu: Duration| cpu.as_secs_f64() * 1e6 / total;
            side.rounds.push(Round {
                keys_a_write: total / (after.revisions - before.revisions) as f64,
                etcd_cpu_us: a_key(after.etcd - before.etcd),
                ferry_cpu_us: a_key(after.ferry - before.ferry),
                ..measured
            });
            keys_read_back += read_back(address, &prefix, &keys).await?;
        }
    }
    sides.iter_mut().for_each(|side| side.ferry = None);
    Ok(Report {
        placement: placement.name,
        sides,
        keys_read_back,
    })
}

/// etcd's revision, and the CPU time of etcd and of a side's ferry.
struct Used {
    revisions: i64,
    etcd: Duration,
    ferry: Duration,
}

impl Used {
    async fn so_far(address: SocketAddr, etcd: &Process, side: &Side) -> Result<Self> {
        let any = Range {
            key: "any".into(),
            ..Range::default()
        };
        let reply = RangeReply::decode(call(&connect(address).await?, "Range", &any).await?)?;
        let cpu = |process: &Process| child::cpu_of(process.0.id());
        Ok(Self {
            revisions: reply.header.context("a reply without a header")?.revision,
            etcd: cpu(etcd)?,
            ferry: side.ferry.as_ref().map_or(Ok(Duration::ZERO), cpu)?,
        })
    }
}

/// Puts from all callers until the time is up. Returns the round's figures, and each key that
/// was acknowledged.
async fn put(
    arguments: &Arguments,
    placement: &Placement,
    at: SocketAddr,
    form: Form,
    prefix: &str,
) -> Result<(Round, Acknowledged)> {
    let (callers, batch_size) = match form {
        Form::Txn => (BY_HAND, HAND_BATCH),
        _ => (arguments.callers.get(), 1),
    };
    let calls = Calls {
        form,
        batch_size,
        connections: arguments.connections.get(),
        callers,
        value_bytes: VALUE_BYTES,
    };
    let (prefix, duration) = (prefix.to_owned(), arguments.flags.duration.0);
    // The load generator blocks, and has a runtime of its own.
    let cores = placement.callers.clone();
    let load = move || {
        pin(&cores)
            .and_then(|()| calls.run(at, &prefix, Until::Elapsed(duration), &Progress::default()))
    };
    let report = spawn_blocking(load).await??;
    let round = Round {
        keys_per_second: report.avg_ops_per_sec,
        p99_ms: report.latency_ms.p99,
        ..Round::default()
    };
    Ok((round, report.acknowledged))
}

/// Looks up every acknowledged key of a round in etcd itself.
async fn read_back(etcd: SocketAddr, prefix: &str, keys: &Acknowledged) -> Result<u64> {
    let line = connect(etcd).await?;
    let mut found = HashMap::new();
    let mut next = prefix.as_bytes().to_vec();
    let mut end = next.clone();
    *end.last_mut().expect("a prefix has bytes") += 1;
    loop {
        let range = Range {
            key: next.clone().into(),
            range_end: end.clone().into(),
            limit: PAGE,
        };
        let reply = RangeReply::decode(call(&line, "Range", &range).await?)?;
        let Some(last) = reply.kvs.last() else { break };
        next = [&last.key[..], b"\0"].concat();
        found.extend(reply.kvs.into_iter().map(|kv| (kv.key, kv.value)));
    }
    let sent = Sessions::new(prefix, VALUE_BYTES);
    for number in keys.iter() {
        let key = sent.client_id(number);
        let kept = found.get(key.as_bytes());
        ensure!(
            kept.is_some_and(|kept| *kept == sent.value(number)),
            "{key} was acknowledged and is not there"
        );
    }
    Ok(keys.total())
}

/// Starts a ferry in front of `etcd`, with a copy of `policy` that it writes to `path`.
async fn ferry(policy: &Path, path: &Path, etcd: SocketAddr) -> Result<(SocketAddr, Process)> {
    const USUAL: &str = "http://127.0.0.1:2379";
    let name = policy.display();
    let policy = std::fs::read_to_string(policy).with_context(|| format!("--policy {name}"))?;
    ensure!(
        policy.contains(USUAL),
        "--policy {name}: its endpoint must be {USUAL}, which stands for the benchmark's own etcd"
    );
    std::fs::write(path, policy.replace(USUAL, &format!("http://{etcd}")))?;
    let (listen, admin) = (free_port()?, free_port()?);
    let process = Command::new(THIS_BUILD)
        .args(["proxy", "--listen", &listen.to_string()])
        .args(["--admin", &admin.to_string()])
        .arg("--policy")
        .arg(path)
        .env("FERRY_LOG", "warn")
        .spawn()
        .context("ferry does not start")?;
    let process = Process(process);
    answers(listen).await?;
    Ok((listen, process))
}

fn table(report: &Report, arguments: &Arguments) -> String {
    let mut table = Table::new();
    table.load_style(UTF8_FULL_CONDENSED);
    table.set_header([
        report.placement,
        "keys/s",
        "× direct",
        "p99, ms",
        "keys a write",
        "etcd, CPU µs a key",
        "ferry's",
    ]);
    let direct = &report.sides[0].rounds;
    for side in &report.sides {
        let of = |value: fn(&Round) -> f64| median(side.rounds.iter().map(value).collect());
        let pairs = side.rounds.iter().zip(direct);
        let gains = pairs.map(|(own, direct)| own.keys_per_second / direct.keys_per_second);
        table.add_row([
            side.name.clone(),
            format!("{:.0}", of(|round| round.keys_per_second)),
            format!("{:.2}", median(gains.collect())),
            format!("{:.1}", of(|round| round.p99_ms)),
            format!("{:.0}", of(|round| round.keys_a_write)),
            format!("{:.1}", of(|round| round.etcd_cpu_us)),
            format!("{:.1}", of(|round| round.ferry_cpu_us)),
        ]);
    }
    format!(
        "{table}\n{} callers over {} connections, medians of {} rounds of {:?} in turn;\nall {} \
         acknowledged keys read back, byte for byte",
        arguments.callers,
        arguments.connections,
        arguments.flags.rounds,
        arguments.flags.duration.0,
        report.keys_read_back
    )
}

#[derive(Clone, PartialEq, Message)]
struct Range {
    #[prost(bytes = "bytes", tag = "1")]
    key: Bytes,
    #[prost(bytes = "bytes", tag = "2")]
    range_end: Bytes,
    #[prost(int64, tag = "3")]
    limit: i64,
}

#[derive(Clone, PartialEq, Message)]
struct RangeReply {
    #[prost(message, optional, tag = "1")]
    header: Option<Header>,
    #[prost(message, repeated, tag = "2")]
    kvs: Vec<KeyValue>,
}

#[derive(Clone, PartialEq, Message)]
struct Header {
    #[prost(int64, tag = "3")]
    revision: i64,
}

#[derive(Clone, PartialEq, Message)]
struct KeyValue {
    #[prost(bytes = "bytes", tag = "1")]
    key: Bytes,
    #[prost(bytes = "bytes", tag = "5")]
    value: Bytes,
}
