//! `ferry bench`: the command line of the load generator, which is in `ferry_load`.
//! `create-session` imitates legacy or batching clients, and `call` loads any unary method.
//!
//! The generator should not be the bottleneck, even when it shares a machine with the server. It
//! therefore uses one thread, and one task per connection that polls its callers inline. It encodes
//! request headers once, and makes one socket write per wake-up. The report warns if the generator
//! was the bottleneck anyway.

use std::{
    collections::hash_map::RandomState,
    hash::BuildHasher,
    net::{SocketAddr, TcpStream, ToSocketAddrs},
    num::NonZeroU32,
    process::ExitCode,
    str::FromStr,
    time::Duration,
};

use anyhow::{Result, anyhow};
use ferry_load::{CONNECT_TIMEOUT, Content, Values};

mod call;
mod running;
mod template;
#[cfg(test)]
mod tests;

pub use ferry_load::Acknowledged;
pub use ferry_load::Progress;
pub use ferry_load::{AfterTimeout, Deadline, Form, LoadPlan, PlanError};
pub use ferry_load::{Arrivals, Rate};
pub use ferry_load::{LatencyMs, Report, milliseconds};
pub use ferry_load::{Load, LoadError};
pub use ferry_load::{Messages, Sessions};
pub use running::Running;

use super::{
    INTERRUPTED, Output, Usage, print_json, print_line, service, signals::interrupted, stderr::say,
};

/// The number of callers for each connection, unless `--connections` is given.
const CALLERS_PER_CONNECTION: u32 = 500;
/// The minimum for the default number of connections, unless there are even fewer callers.
const FEWEST_CONNECTIONS: u32 = 4;
/// The default number of callers in a closed loop.
const CALLERS: NonZeroU32 = NonZeroU32::new(100).expect("100 is not zero");
/// The default number of callers with `--rate`. At 10,000 calls a second, this keeps up the rate
/// through a stall of one second.
const OPEN_CALLERS: NonZeroU32 = NonZeroU32::new(10_000).expect("10,000 is not zero");
/// The longest duration that `parse_duration` accepts.
const WEEK: Duration = Duration::from_secs(7 * 86_400);
/// The default number of sessions in each call, for the forms that carry several.
const DEFAULT_BATCH: NonZeroU32 = NonZeroU32::new(100).expect("100 is not zero");

/// The commands of `ferry bench`.
#[derive(Debug, clap::Subcommand)]
pub(super) enum Bench {
    /// Load any unary method from a JSON template, and compare two servers
    #[command(mut_args = keep_counter_in_help)]
    Call(call::Call),
    /// Create sessions, and report throughput and latency. Against RobustMQ, always add
    /// --values robustmq.
    ///
    /// By default, session values are arbitrary bytes, and RobustMQ does not recover from a
    /// session that it cannot decode.
    CreateSession(CreateSession),
}

/// Keeps `{n}` literal in the help of `arg`. clap turns it into a line break, and has no escape for
/// it. An ANSI style reset between the braces prevents that, and clap strips the reset from plain
/// text.
fn keep_counter_in_help(arg: clap::Arg) -> clap::Arg {
    match arg.get_help().map(ToString::to_string) {
        Some(help) => arg.help(help.replace("{n}", "{\x1b[0mn}")),
        None => arg,
    }
}

impl Bench {
    pub(super) fn run(self) -> Result<ExitCode> {
        match self {
            Self::Call(call) => service::block_on(call.run()),
            Self::CreateSession(flags) => create_sessions(flags),
        }
    }
}

/// The flags of `ferry bench create-session`.
#[derive(Debug, clap::Args)]
pub struct CreateSession {
    /// The server, without TLS (default: 127.0.0.1:1229)
    #[arg(long, value_name = "HOST:PORT", conflicts_with_all = ["host", "port"])]
    address: Option<String>,
    /// The host of --address
    #[arg(long, hide_short_help = true, default_value = "127.0.0.1")]
    host: String,
    /// The port of --address
    #[arg(long, hide_short_help = true, default_value_t = 1229)]
    port: u16,
    /// End after this many sessions
    #[arg(long, value_parser = at_least_one::<u64>)]
    count: Option<u64>,
    /// Stop sending after this long, such as 30s
    #[arg(long, value_parser = parse_duration)]
    duration: Option<Duration>,
    /// The number of callers, each with at most one call in flight (default: 100, or 10000 with
    /// --rate)
    #[arg(long, value_parser = at_least_one::<NonZeroU32>)]
    concurrency: Option<NonZeroU32>,
    /// Send this many sessions a second, whether or not earlier ones were answered; latency is
    /// measured from the time at which a call was due. Without this flag, each caller sends its
    /// next call when its last one is answered
    #[arg(long, value_parser = at_least_one::<NonZeroU32>)]
    rate: Option<NonZeroU32>,
    /// How the calls of --rate are spread over time
    #[arg(long, value_enum, default_value_t = Arrivals::Poisson, requires = "rate")]
    arrivals: Arrivals,
    /// Sessions in each call (default: 1, or 100 with --form batch)
    #[arg(long, value_parser = at_least_one::<NonZeroU32>)]
    batch_size: Option<NonZeroU32>,
    /// The form of request to send
    #[arg(long, value_enum, default_value_t = Form::Legacy)]
    form: Form,
    #[command(flatten)]
    timeout: Timeout,
    /// After a timeout, send the same session again (needs --duration); latency is then measured
    /// from the last attempt
    #[arg(long)]
    retry: bool,
    /// Send the timeout to the server as grpc-timeout, which old clients do not do
    #[arg(long)]
    grpc_timeout: bool,
    /// TCP connections (default: one for every 500 callers, but at least 4)
    #[arg(long, value_parser = at_least_one::<NonZeroU32>)]
    connections: Option<NonZeroU32>,
    /// Bytes of each session's value
    #[arg(long, default_value = "256", value_parser = at_least_one::<usize>)]
    value_bytes: usize,
    /// The content of each session's value
    #[arg(long, value_enum, default_value_t, conflicts_with = "value_bytes")]
    values: Values,
    /// The prefix of every client id (default: a new one in each run)
    #[arg(long)]
    client_id_prefix: Option<String>,
    /// How to print the report
    #[arg(long, visible_alias = "format", value_enum, default_value_t = Output::Table)]
    output: Output,
}

/// The flags for the timeout of a load's calls: `--timeout`, or `--timeout-ms`.
#[derive(Debug, clap::Args)]
struct Timeout {
    /// How long a caller waits for an answer before it cancels the call
    #[arg(long, value_name = "DURATION", default_value = "60s", value_parser = parse_timeout)]
    timeout: Duration,
    /// --timeout in milliseconds
    #[arg(long, hide_short_help = true, conflicts_with = "timeout", value_parser = at_least_one::<u64>)]
    timeout_ms: Option<u64>,
}

impl Timeout {
    fn duration(&self) -> Duration {
        self.timeout_ms.map_or(self.timeout, Duration::from_millis)
    }
}

impl CreateSession {
    /// Returns the load plan that the flags describe.
    ///
    /// # Errors
    /// Returns a [`Usage`] error if the flags are invalid. Also fails if `--address` is malformed
    /// or does not resolve.
    pub fn plan(&self) -> Result<LoadPlan> {
        let batch_size = self.batch_size.unwrap_or(match self.form {
            Form::Legacy | Form::Put => NonZeroU32::MIN,
            Form::Batch | Form::Txn => DEFAULT_BATCH,
        });
        let callers = self.rate.map_or(CALLERS, |_| OPEN_CALLERS);
        let concurrency = self.concurrency.unwrap_or(callers);
        let plan = LoadPlan {
            target: match &self.address {
                Some(address) => target(address)?,
                None => resolve(&self.host, self.port).map_err(Usage::from)?,
            },
            form: self.form,
            batch_size,
            connections: self
                .connections
                .unwrap_or_else(|| connections_for(concurrency)),
            concurrency,
            rate: self.rate.map(|sessions_per_sec| Rate {
                sessions_per_sec,
                arrivals: self.arrivals,
            }),
            count: self.count,
            duration: self.duration,
            timeout: self.timeout.duration(),
            after_timeout: match self.retry {
                true => AfterTimeout::SameSession,
                false => AfterTimeout::NextSession,
            },
            deadline: match self.grpc_timeout {
                true => Deadline::Announced,
                false => Deadline::Kept,
            },
            value_bytes: self.value_bytes,
            client_id_prefix: self.client_id_prefix.clone().unwrap_or_else(fresh_prefix),
        };
        Ok(plan.checked().map_err(Usage::from)?)
    }
}

/// Runs `ferry bench create-session`.
fn create_sessions(flags: CreateSession) -> Result<ExitCode> {
    let plan = flags.plan()?;
    let load = until_interrupted(plan, Content::Sessions(flags.values), "create-session");
    let (report, interrupted) = service::block_on(load)?;
    match flags.output {
        Output::Json => print_json(&report)?,
        Output::Table => print_line(report.table())?,
    }
    for warning in &report.warnings {
        say(format_args!("warning: {warning}"));
    }
    Ok(exit_code(&[report], interrupted))
}

fn exit_code(reports: &[Report], interrupted: bool) -> ExitCode {
    match interrupted {
        true => ExitCode::from(INTERRUPTED),
        false if reports.iter().any(|it| it.success == 0 || it.cut_short) => ExitCode::FAILURE,
        false => ExitCode::SUCCESS,
    }
}

/// Runs the load until it ends or a signal interrupts it. Returns the report, and whether the load
/// was interrupted.
async fn until_interrupted(plan: LoadPlan, content: Content, name: &str) -> Result<(Report, bool)> {
    let mut running = Running::start_with(plan, content, name)?;
    let cut_short = tokio::select! {
        finished = running.report() => return Ok((finished?, false)),
        signal = interrupted() => signal,
    };
    cut_short?;
    running.stop();
    Ok((running.report().await?, true))
}

fn connections_for(concurrency: NonZeroU32) -> NonZeroU32 {
    let wanted = concurrency
        .get()
        .div_ceil(CALLERS_PER_CONNECTION)
        .max(FEWEST_CONNECTIONS);
    NonZeroU32::new(wanted).map_or(concurrency, |wanted| wanted.min(concurrency))
}

/// Resolves `address`, which has the syntax of an endpoint in a policy.
fn target(address: &str) -> Result<SocketAddr> {
    let url = ferry_policy::endpoint(address);
    let (host, port) = url
        .strip_prefix("http://")
        .and_then(|authority| authority.rsplit_once(':'))
        .and_then(|(host, port)| Some((host.trim_matches(['[', ']']), port.parse().ok()?)))
        .ok_or_else(|| anyhow!("{address}: must be HOST:PORT, without TLS"))?;
    resolve(host, port).map_err(|_| anyhow!("{address}: does not resolve"))
}

fn resolve(host: &str, port: u16) -> Result<SocketAddr, PlanError> {
    let remedy = "give a host that resolves, such as 127.0.0.1";
    let refused = |told: String| PlanError::new("--host", host, told, remedy);
    let addresses: Vec<_> = (host, port)
        .to_socket_addrs()
        .map_err(|error| refused(format!("does not resolve ({error})")))?
        .collect();
    listening(&addresses).ok_or_else(|| refused("has no address".into()))
}

/// Returns the first address that accepts a connection. The last address is the fallback and is not
/// tested, since the load reports any connection error. `localhost` often resolves to two
/// addresses, and a server may listen on only one.
fn listening(addresses: &[SocketAddr]) -> Option<SocketAddr> {
    let (last, others) = addresses.split_last()?;
    let mut others = others.iter();
    let found = others.find(|at| TcpStream::connect_timeout(at, CONNECT_TIMEOUT).is_ok());
    found.or(Some(last)).copied()
}

/// Returns a random prefix for client ids, so that a run does not overwrite the sessions of an
/// earlier one.
fn fresh_prefix() -> String {
    format!("bench-{:x}-", RandomState::new().hash_one(0) >> 16)
}

/// Parses a flag's value as a whole number above 0 that fits `T`.
///
/// # Errors
/// Returns a message that says which values are allowed.
pub fn at_least_one<T: FromStr>(text: &str) -> Result<T, String> {
    let told = || "must be a whole number from 1 up, without a sign, unit or separator".to_owned();
    if text.trim_start_matches(['+', '0']).is_empty() {
        Err(told())
    } else {
        text.parse().map_err(|_| told())
    }
}

/// Parses a duration with a unit, as in a policy file. The maximum is one week.
///
/// # Errors
/// Returns a message that says which values are allowed.
pub fn parse_duration(text: &str) -> Result<Duration, String> {
    let duration = decimal_duration(text).or_else(|| ferry_policy::duration(text));
    match duration {
        Some(duration) if duration <= WEEK => Ok(duration),
        Some(_) => Err("must be at most a week".into()),
        None => Err("must be a number with a unit: 500ms, 30s, 5m or 1h".into()),
    }
}

/// Parses a decimal number followed by one unit. This also accepts `.5s` and `1.s`, which a policy
/// does not.
fn decimal_duration(text: &str) -> Option<Duration> {
    let unit_at = text
        .find(|c: char| !c.is_ascii_digit() && c != '.')
        .unwrap_or(text.len());
    let (number, unit) = text.split_at(unit_at);
    let seconds = match unit {
        "ms" => 0.001,
        "s" => 1.0,
        "m" => 60.0,
        "h" => 3_600.0,
        _ => return None,
    };
    Duration::try_from_secs_f64(number.parse::<f64>().ok()? * seconds).ok()
}

/// Parses `--timeout`. The minimum is 1 ms, because reports show the timeout in whole milliseconds.
fn parse_timeout(text: &str) -> Result<Duration, String> {
    let timeout = parse_duration(text)?;
    if timeout < Duration::from_millis(1) {
        return Err("must be at least 1ms".into());
    }
    Ok(timeout)
}

#[cfg(test)]
mod help_tests {
    #[test]
    fn the_help_shows_the_counter() {
        let line = ["ferry", "bench", "call", "--help"];
        let command = crate::cli::command().term_width(0);
        let help = command.try_get_matches_from(line).unwrap_err().to_string();
        assert!(help.contains("{{n}} stands"), "{help}");
    }
}
