//! `ferry demo`: measures the effect of batching on this machine.
//!
//! Clients call a real Raft group over loopback sockets, with and without ferry in between, and the
//! group writes to disk. Each such measurement is a *leg*; the module `legs` lists them. The
//! command prints a table, and succeeds only if every acknowledged session was stored.

use std::{ops::RangeInclusive, path::Path, process::ExitCode, time::Duration};

use anyhow::{Context, Result, bail};
use ferry_load::{Content, PlanError, Sessions};
use tokio::runtime::Runtime;

mod legs;
mod outcome;
mod server;
mod verify;

use super::{
    INTERRUPTED, Output, Usage,
    bench::{Running, at_least_one, parse_duration},
    print_json, print_line,
    signals::interrupted,
    stderr::say,
};
use legs::{Clients, LEGS, Leg};
use outcome::{LegOutcome, Outcome, grouped, legend};
use server::DemoServer;
use verify::read_back;

/// The allowed range for a leg's duration.
const DURATIONS: RangeInclusive<Duration> = Duration::from_secs(1)..=Duration::from_secs(3_600);
/// The timeout for closing an interrupted leg's servers, and for shutting down their runtime.
const STOP_TIMEOUT: Duration = Duration::from_secs(10);

/// The flags of `ferry demo`.
#[derive(Debug, clap::Args)]
pub(crate) struct Demo {
    /// End each measurement after this many sessions
    #[arg(long, value_parser = at_least_one::<u64>)]
    count: Option<u64>,
    /// How long each measurement runs; those with impatient clients run half as long
    #[arg(long, default_value = "8s", value_parser = parse_duration)]
    duration: Duration,
    /// --duration in seconds
    #[arg(long, hide_short_help = true, conflicts_with = "duration", value_parser = at_least_one::<u64>)]
    seconds: Option<u64>,
    /// How to print the result
    #[arg(long, visible_alias = "format", value_enum, default_value_t = Output::Table)]
    output: Output,
}

/// Runs `ferry demo`.
///
/// # Errors
/// Fails if the flags are invalid, a server does not start, or an acknowledged session is missing.
pub(crate) fn run(flags: Demo) -> Result<ExitCode> {
    flags.check().map_err(Usage::from)?;
    // The directory is removed last, after the servers have closed their files in it.
    let directory = tempfile::Builder::new()
        .prefix("ferry-demo-")
        .tempdir()
        .context(
            "cannot create a temporary directory; set TMPDIR to a directory with free space",
        )?;
    let runtime = tokio::runtime::Builder::new_multi_thread()
        .worker_threads(2)
        .thread_name("ferry-server")
        .enable_all()
        .build()
        .context("cannot start the servers' runtime")?;
    let outcome = runtime.block_on(until_interrupted(&flags, directory.path()));
    stop(runtime);
    let path = directory.path().to_owned();
    directory
        .close()
        .with_context(|| format!("{} cannot be removed", path.display()))?;
    match outcome? {
        Some(outcome) => flags.print(&outcome),
        None => {
            say("interrupted: nothing was compared; the temporary directory was removed");
            Ok(ExitCode::from(INTERRUPTED))
        }
    }
}

impl Demo {
    fn duration(&self) -> Duration {
        self.seconds.map_or(self.duration, Duration::from_secs)
    }

    fn check(&self) -> Result<(), PlanError> {
        if !DURATIONS.contains(&self.duration()) {
            let (flag, value) = match self.seconds {
                Some(seconds) => ("--seconds", seconds.to_string()),
                None => ("--duration", format!("{:?}", self.duration)),
            };
            return Err(PlanError::new(
                flag,
                value,
                "must be from a second to an hour",
                "the default shows the effect in a minute",
            ));
        }
        Ok(())
    }

    fn print(&self, outcome: &Outcome) -> Result<ExitCode> {
        let verified = &outcome.verified;
        match self.output {
            Output::Json => print_json(outcome)?,
            Output::Table => print_line(format_args!(
                "{}\n{}\n\nLooked up all {} acknowledged sessions: {} missing.",
                outcome.table(),
                legend(),
                grouped(verified.acknowledged as f64),
                verified.missing
            ))?,
        }
        if verified.missing > 0 {
            bail!("{} acknowledged sessions are missing", verified.missing);
        }
        Ok(ExitCode::SUCCESS)
    }
}

/// Runs all legs and returns their outcome, or `None` if a signal interrupts them.
async fn until_interrupted(flags: &Demo, directory: &Path) -> Result<Option<Outcome>> {
    let mut server = None;
    let ended = tokio::select! {
        outcome = demonstrate(flags, directory, &mut server) => outcome.map(Some),
        signal = interrupted() => signal.map(|()| None),
    };
    // A leg that was interrupted or failed has left its servers running.
    if let Some(server) = server.take() {
        tokio::time::timeout(STOP_TIMEOUT, server.close())
            .await
            .ok();
    }
    ended
}

/// Runs the legs in order. Keeps the current leg's servers in `running`, so that the caller can
/// close them if this future fails or is dropped.
async fn demonstrate(
    flags: &Demo,
    directory: &Path,
    running: &mut Option<DemoServer>,
) -> Result<Outcome> {
    let mut outcomes = Vec::new();
    for (at, leg) in LEGS.iter().enumerate() {
        let (number, of) = (at + 1, LEGS.len());
        say(format_args!("{number}/{of} {}", leg.label));
        // Each leg gets a new group, so that no leg starts with another's log.
        let data_dir = directory.join(leg.key);
        let server = running.insert(DemoServer::open(leg, &data_dir).await?);
        let outcome = run_leg(leg, server, flags)
            .await
            .with_context(|| leg.label)?;
        if let Some(server) = running.take() {
            server.close().await.with_context(|| leg.label)?;
        }
        tokio::fs::remove_dir_all(&data_dir)
            .await
            .with_context(|| format!("{} cannot be removed", data_dir.display()))?;
        outcome.print_problems();
        outcomes.push(outcome);
    }
    Ok(Outcome::of(outcomes))
}

async fn run_leg(leg: &Leg, server: &DemoServer, flags: &Demo) -> Result<LegOutcome> {
    let plan = leg
        .load(server.address(), flags.count, flags.duration())
        .checked()?;
    let sessions = Sessions::new(&plan.client_id_prefix, plan.value_bytes);
    let report = Running::start_across(plan, server.sidecars(), Content::default(), "calling")?
        .report()
        .await?;
    let (proposals, ghosts, limit) = (server.proposals(), server.ghosts(), server.limit());
    if report.success == 0 && leg.clients != Clients::Impatient {
        bail!("no session was acknowledged: {:?}", report.errors);
    }
    let read_back = read_back(server.address(), &sessions, &report.acknowledged).await?;
    let verified = server
        .look_up(sessions, report.acknowledged.clone())
        .await?
        .and(read_back);
    Ok(LegOutcome {
        leg: *leg,
        report,
        proposals,
        ghosts,
        limit,
        verified,
    })
}

impl LegOutcome {
    /// Prints the load's errors and warnings to stderr.
    fn print_problems(&self) {
        for (error, count) in &self.report.errors {
            say(format_args!("    error: {error}: {count}"));
        }
        for warning in &self.report.warnings {
            say(format_args!("    warning: {warning}"));
        }
    }
}

/// Stops the servers' threads, so that nothing writes to the directory while it is removed.
fn stop(runtime: Runtime) {
    runtime.shutdown_timeout(STOP_TIMEOUT);
}
