//! Takes one measurement of the proxy benchmark. It starts a fresh upstream and a fresh proxy,
//! makes one call with a real gRPC client, warms up, runs the load, and checks the counts.

use std::{
    net::SocketAddr,
    path::{Path, PathBuf},
    time::Duration,
};

use anyhow::{Context, Result, ensure};
use ferry_base::proto::mqtt::{
    CreateSessionRaw, CreateSessionRequest, mqtt_service_client::MqttServiceClient,
};
use serde::Serialize;

use super::{
    cell::Cell,
    proxy::{Proxy, Side},
    upstream::{Counted, Kind, Upstream},
};
use crate::harness::{
    flags::median,
    h2load::{H2load, Loaded},
};

/// The first load makes this many calls for each one in flight. Its rate tells how many calls
/// fill the warm-up.
const FIRST_ROUNDS: u64 = 4;
/// If a call has more bytes than this, the first load makes one round instead of `FIRST_ROUNDS`.
const LARGE_CALL: u64 = 1 << 16;
/// The length of the second load, after which memory and connections have reached their size.
const WARM_UP: Duration = Duration::from_millis(300);
/// The longest that the real client's call may take.
const PROBE: Duration = Duration::from_secs(10);

/// The figures of one measurement.
#[derive(Clone, Copy, Debug, Serialize)]
pub(crate) struct Figures {
    pub(crate) calls: u64,
    pub(crate) calls_per_second: f64,
    /// The proxy's CPU time per call, in microseconds. The next field has the upstream's.
    pub(crate) proxy_cpu_us: f64,
    pub(crate) upstream_cpu_us: f64,
    /// The median latency. It is measured only in the cell with one call at a time.
    pub(crate) p50_us: Option<f64>,
    pub(crate) peak_mib: f64,
    /// The mean number of calls per upstream request, which is 1 without batching.
    pub(crate) calls_per_batch: f64,
    /// The utilisation of the proxy's core. `load_busy` is that of the core which the load
    /// generator and the upstream share.
    pub(crate) proxy_busy: f64,
    pub(crate) load_busy: f64,
}

/// Takes measurements.
pub(crate) struct Bench {
    pub(crate) duration: Duration,
    pub(crate) proxy_core: usize,
    pub(crate) load_core: usize,
    pub(crate) folder: PathBuf,
}

impl Bench {
    /// Measures `side`, with the proxy on one core, and the upstream and the load on the other. If
    /// the upstream is a `ferry node`, no process is pinned.
    pub(crate) fn measure(&self, cell: Cell, side: Side) -> Result<Figures> {
        let home = tempfile::tempdir_in(&self.folder)?;
        let pinned = |core| (cell.upstream != Kind::Node).then_some(core);
        let (proxy_core, load_core) = (pinned(self.proxy_core), pinned(self.load_core));
        let mut upstream = Upstream::start(cell.upstream, cell.bytes, self.load_core, home.path())?;
        let proxy = Proxy::start(side, upstream.address(), proxy_core, home.path())?;
        let address = proxy
            .as_ref()
            .map_or(upstream.address(), |proxy| proxy.address);
        probe(address).with_context(|| format!("{}, one call by tonic", side.name()))?;
        let h2load = H2load::new(&cell.body(), load_core, home.path())?;
        let crowd = u64::from(cell.crowd.0 * cell.crowd.1);
        let first = match cell.message_bytes() > LARGE_CALL {
            true => crowd,
            false => crowd * FIRST_ROUNDS,
        };
        let run = |upstream: &mut Upstream, calls, log: Option<&Path>| {
            let before = upstream.counted()?;
            let loaded = h2load.run(address, cell.h2load(), calls, log)?;
            ensure!(
                loaded.reply_bytes == calls * cell.reply_bytes(),
                "{calls} calls were answered with {} bytes instead of {} each: some were errors",
                loaded.reply_bytes,
                cell.reply_bytes()
            );
            let after = upstream.counted_when(|now| all_came(cell, side, calls, before, *now))?;
            anyhow::Ok((loaded, before, after))
        };
        let filling = |loaded: Loaded, time: Duration| {
            let calls = loaded.requests_per_second * time.as_secs_f64();
            (calls as u64).max(crowd)
        };
        let (loaded, ..) = run(&mut upstream, first, None)?;
        let (loaded, ..) = run(&mut upstream, filling(loaded, WARM_UP), None)?;
        let used = |upstream: &Upstream| -> Result<(Duration, Duration)> {
            let proxy = proxy.as_ref().map_or(Ok(Duration::ZERO), Proxy::cpu)?;
            Ok((proxy, upstream.cpu()?))
        };
        let calls = filling(loaded, self.duration);
        let log = cell.alone().then(|| home.path().join("calls.log"));
        let before = used(&upstream)?;
        let (loaded, was, is) = run(&mut upstream, calls, log.as_deref())?;
        let after = used(&upstream)?;
        let seconds = calls as f64 / loaded.requests_per_second;
        let proxy_cpu = after.0.saturating_sub(before.0).as_secs_f64();
        let upstream_cpu = after.1.saturating_sub(before.1).as_secs_f64();
        let figures = Figures {
            calls,
            calls_per_second: loaded.requests_per_second,
            proxy_cpu_us: proxy_cpu * 1e6 / calls as f64,
            upstream_cpu_us: upstream_cpu * 1e6 / calls as f64,
            p50_us: log.as_deref().map(p50_us).transpose()?,
            peak_mib: proxy.as_ref().map_or(Ok(0.0), Proxy::peak_mib)?,
            calls_per_batch: calls as f64 / (is.calls - was.calls) as f64,
            proxy_busy: proxy_cpu / seconds,
            load_busy: loaded.generator_busy + upstream_cpu / seconds,
        };
        drop(proxy);
        upstream.end()?;
        Ok(figures)
    }
}

/// Whether the upstream has received each call exactly once, as far as it counts them.
fn all_came(cell: Cell, side: Side, calls: u64, before: Counted, now: Counted) -> bool {
    let came = now.calls - before.calls;
    let bytes = now.message_bytes - before.message_bytes;
    let entries = now
        .entries
        .zip(before.entries)
        .map(|(now, before)| now - before);
    match (side, cell.upstream) {
        (Side::Batching, Kind::Lean) => {
            // A batch of one is in the batch form too.
            came > 0 && bytes == calls * cell.entry_bytes()
        }
        (Side::Batching, Kind::Usual) => came > 0 && entries == Some(calls),
        (Side::Batching, Kind::Echo | Kind::Node) => came > 0,
        (_, Kind::Echo | Kind::Node) => came == calls,
        (_, Kind::Lean) => {
            let messages = now.messages - before.messages;
            came == calls
                && messages == calls * cell.messages
                && bytes == calls * cell.message_bytes()
        }
        (_, Kind::Usual) => came == calls && entries == Some(calls),
    }
}

/// Makes one call with tonic's client, which checks the status.
fn probe(address: SocketAddr) -> Result<()> {
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build()?;
    runtime.block_on(async {
        let mut client = MqttServiceClient::connect(format!("http://{address}")).await?;
        let session = CreateSessionRaw {
            client_id: "probe".into(),
            session: vec![b's'].into(),
        };
        let request = CreateSessionRequest {
            sessions: vec![session],
        };
        tokio::time::timeout(PROBE, client.create_session(request)).await??;
        Ok(())
    })
}

/// The median latency of a call in microseconds, which is the third column of h2load's log.
fn p50_us(log: &Path) -> Result<f64> {
    let text = std::fs::read_to_string(log)?;
    let took = text.lines().filter_map(|line| line.split('\t').nth(2));
    let took: Vec<f64> = took.map(str::parse).collect::<Result<_, _>>()?;
    ensure!(!took.is_empty(), "h2load logged no call");
    Ok(median(took))
}
