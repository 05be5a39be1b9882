//! Runs `h2load`, a load generator that shares no code with ferry. It sends the same call
//! again and again, as fast as the answers come.

use std::{
    fs,
    io::Read,
    net::SocketAddr,
    path::{Path, PathBuf},
    process::{Command, Stdio},
    time::Duration,
};

use anyhow::{Context, Result, bail, ensure};

use super::child;

/// The method that is called.
const METHOD: &str = "meta.service.mqtt.MqttService/CreateSession";

/// If nothing moves on a connection for this long, it hangs.
const SILENCE: &str = "20s";

/// How many calls are in flight.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Crowd {
    pub(crate) connections: u32,
    /// On each connection.
    pub(crate) streams: u32,
}

/// h2load, with the call that it sends.
#[derive(Debug)]
pub(crate) struct H2load {
    call: PathBuf,
    core: Option<usize>,
}

/// What h2load reports of a run.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Loaded {
    pub(crate) requests_per_second: f64,
    /// The share of its core that h2load used: 1 for all of it.
    pub(crate) generator_busy: f64,
    /// Bytes of the messages of all replies, with their frames; an error reply has no message.
    pub(crate) reply_bytes: u64,
}

impl H2load {
    /// Prepares to send `body`, which is one framed message or several. `core` pins h2load to
    /// a core; without it, the system places it. The call is kept in a file in `folder`.
    pub(crate) fn new(body: &[u8], core: Option<usize>, folder: &Path) -> Result<Self> {
        let call = folder.join("call.bin");
        fs::write(&call, body)?;
        Ok(Self { call, core })
    }

    /// Sends `calls` calls, and writes a line for each into `log` if there is one.
    pub(crate) fn run(
        &self,
        server: SocketAddr,
        crowd: Crowd,
        calls: u64,
        log: Option<&Path>,
    ) -> Result<Loaded> {
        let mut command = match self.core {
            Some(core) => on_core(core, "h2load"),
            None => Command::new("h2load"),
        };
        if let Some(log) = log {
            command.arg("--log-file").arg(log);
        }
        let mut process = command
            .args(["--connection-inactivity-timeout", SILENCE])
            .arg("--requests")
            .arg(calls.to_string())
            .arg("--clients")
            .arg(crowd.connections.to_string())
            .arg("--max-concurrent-streams")
            .arg(crowd.streams.to_string())
            .args(["--header", "content-type: application/grpc"])
            .args(["--header", "te: trailers"])
            .arg("--data")
            .arg(&self.call)
            .arg(format!("http://{server}/{METHOD}"))
            .stdin(Stdio::null())
            .stdout(Stdio::piped())
            .spawn()
            .context("taskset and h2load are needed: scripts/setup bench installs them")?;
        let mut told = String::new();
        let mut output = process.stdout.take().expect("its output is piped");
        output.read_to_string(&mut told)?;
        let used = child::cpu_of(process.id());
        let status = process.wait()?;
        ensure!(status.success(), "h2load ended with {status}: {told}");
        let Told {
            seconds,
            rate,
            ok,
            data,
        } = parse(&told).with_context(|| format!("h2load's report is not understood: {told}"))?;
        if ok != calls {
            bail!("h2load: {ok} of {calls} calls were answered: {told}");
        }
        Ok(Loaded {
            requests_per_second: rate,
            generator_busy: used?.as_secs_f64() / seconds.as_secs_f64(),
            reply_bytes: data,
        })
    }
}

struct Told {
    seconds: Duration,
    rate: f64,
    /// Answers with a 2xx HTTP status. h2load does not look at the gRPC status.
    ok: u64,
    /// Payload bytes of the DATA frames received.
    data: u64,
}

/// A command that runs `program` pinned to one core.
pub(crate) fn on_core(core: usize, program: impl AsRef<std::ffi::OsStr>) -> Command {
    let mut command = Command::new("taskset");
    command.arg("--cpu-list").arg(core.to_string()).arg(program);
    command
}

/// Reads `finished in 2.50s, 50000.00 req/s, …`, `status codes: 99 2xx, …` and
/// `traffic: 1.5MB (1500000) total, … headers …, 500KB (500000) data`.
fn parse(told: &str) -> Option<Told> {
    let line = |start| told.lines().find_map(|line| line.strip_prefix(start));
    let mut finished = line("finished in ")?.split(", ");
    let took = finished.next()?;
    let seconds = match took.strip_suffix("us") {
        Some(micros) => Duration::from_micros(micros.parse().ok()?),
        None => ferry::cli::bench::parse_duration(took).ok()?,
    };
    let rate = finished.next()?.strip_suffix(" req/s")?.parse().ok()?;
    let ok = line("status codes: ")?.split(" 2xx").next()?.parse().ok()?;
    let data = line("traffic: ")?.rsplit_once('(')?.1;
    let data = data.strip_suffix(") data")?.parse().ok()?;
    Some(Told {
        seconds,
        rate,
        ok,
        data,
    })
}
