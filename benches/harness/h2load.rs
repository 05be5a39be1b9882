//! Runs `h2load` for the benchmarks. This load generator shares no code with ferry. It repeats one
//! call in a closed loop.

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

/// The gRPC method that h2load calls.
const METHOD: &str = "meta.service.mqtt.MqttService/CreateSession";

/// h2load gives up on a connection that has been inactive for this long.
const SILENCE: &str = "20s";

/// The concurrency of a run: `connections` times `streams` calls are in flight.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Crowd {
    pub(crate) connections: u32,
    /// Concurrent streams per connection.
    pub(crate) streams: u32,
}

/// An h2load setup: the file with the request body, and the core to run on, if any.
#[derive(Debug)]
pub(crate) struct H2load {
    call: PathBuf,
    core: Option<usize>,
}

/// The results of one h2load run.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Loaded {
    pub(crate) requests_per_second: f64,
    /// The fraction of a core that h2load itself used; 1 is a whole core.
    pub(crate) generator_busy: f64,
    /// The total size of all reply messages, including their five-byte gRPC prefixes. An error
    /// reply has no message, so it adds nothing.
    pub(crate) reply_bytes: u64,
}

impl H2load {
    /// Writes `body`, which is one or more framed messages, to a file in `folder` for h2load to
    /// send. If `core` is given, h2load will be pinned to that core.
    pub(crate) fn new(body: &[u8], core: Option<usize>, folder: &Path) -> Result<Self> {
        let call = folder.join("call.bin");
        fs::write(&call, body)?;
        Ok(Self { call, core })
    }

    /// Sends `calls` calls, and fails unless all get a 2xx HTTP status. If `log` is given, h2load
    /// writes a line per call to that file.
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

/// The figures parsed from h2load's output.
struct Told {
    seconds: Duration,
    rate: f64,
    /// The number of replies with a 2xx HTTP status. h2load ignores the gRPC status.
    ok: u64,
    /// Payload bytes of the DATA frames received.
    data: u64,
}

/// Returns a command that runs `program` pinned to `core`.
pub(crate) fn on_core(core: usize, program: impl AsRef<std::ffi::OsStr>) -> Command {
    let mut command = Command::new("taskset");
    command.arg("--cpu-list").arg(core.to_string()).arg(program);
    command
}

/// Parses these lines of h2load's output: `finished in 2.50s, 50000.00 req/s, …`,
/// `status codes: 99 2xx, …` and `traffic: 1.5MB (1500000) total, … headers …, 500KB (500000)
/// data`.
fn parse(told: &str) -> Option<Told> {
    let line = |start| told.lines().find_map(|line| line.strip_prefix(start));
    let mut finished = line("finished in ")?.split(", ");
    let took = finished.next()?;
    let seconds = match took.strip_suffix("us") {
        Some(micros) => Duration::from_micros(micros.parse().ok()?),
        None => ferry::internal::bench::parse_duration(took).ok()?,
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
