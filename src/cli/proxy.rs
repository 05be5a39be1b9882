//! `ferry proxy`: runs the sidecar until it is asked to end.

use std::{
    future::pending,
    io,
    net::SocketAddr,
    path::{Path, PathBuf},
    pin::pin,
    process::ExitCode,
    time::Duration,
};

use anyhow::{Context, Result};
use ferry_base::transport::ListenAddress;
use ferry_layers::clock::answered_by;
use ferry_policy as policy;
use ferry_policy::{AddressOverrides, Policy, ReloadCause, Source, Upstream};
use ferry_proxy::telemetry::Metrics;
use futures_util::{
    FutureExt,
    future::{Fuse, FusedFuture},
};
use sd_notify::NotifyState;
use tokio::{signal::unix::Signal, time::Instant};

use super::{
    files::POLICY,
    settings::{Setting, effective},
    signals::{Signals, hangups, unless_interrupted_twice},
    stderr::say,
};
use crate::{
    admin::About,
    stack::{self, DrainReport, Groups, Stack, StackError, open_files},
};

/// How long calls that were already accepted may take to finish once a drain has begun.
pub(super) const DRAIN_TIMEOUT: Duration = Duration::from_secs(30);

/// The flags of `ferry proxy`.
#[derive(Debug, clap::Args)]
pub(super) struct Proxy {
    /// The policy file, which names the upstream and the methods to batch; `ferry init` writes one.
    /// Without it the built-in policy applies, which batches writes into ferry's embedded store
    #[arg(long, visible_alias = "config", value_name = "FILE")]
    policy: Option<PathBuf>,
    /// The policy file, as an alternative to --policy
    #[arg(value_name = "FILE", conflicts_with = "policy")]
    file: Option<PathBuf>,
    /// The store's data directory under the built-in policy (default: ferry-data)
    #[arg(long, value_name = "DIR", conflicts_with_all = ["file"])]
    data_dir: Option<PathBuf>,
    /// Listen at this address instead of the policy's, with the TLS settings of the
    /// policy's first listener that has any
    #[arg(long, value_name = "ADDRESS", value_parser = super::listen_address)]
    listen: Option<SocketAddr>,
    /// Send calls to this endpoint instead of the policy's; repeat it for several
    #[arg(long, value_name = "URL", requires = "policy", value_delimiter = ',')]
    upstream: Vec<String>,
    /// Serve metrics and probes at this address instead of the policy's
    #[arg(long, value_name = "ADDRESS", value_parser = super::listen_address)]
    admin: Option<SocketAddr>,
    #[command(flatten)]
    pub(super) log: super::Logging,
    /// Go on serving for this long after SIGTERM, for an application that stops at the same time.
    /// /ready already fails. A second signal ends the wait
    #[arg(long, value_name = "DURATION", default_value = "0s", value_parser = super::bench::parse_duration)]
    shutdown_delay: Duration,
    /// Print the settings that would apply and where each one comes from, and exit
    #[arg(long)]
    print_config: bool,
    /// The flags above, with the source of each value.
    #[arg(skip)]
    pub(super) settings: Vec<Setting>,
}

impl Proxy {
    pub(super) async fn run(self) -> Result<ExitCode> {
        // As a conflict of flags, this would silently drop a policy that a variable names.
        anyhow::ensure!(
            self.data_dir.is_none() || self.policy.is_none(),
            "--data-dir cannot be used with a policy file; set upstream.embedded.data_dir in that file"
        );
        let file = self.policy.or(self.file);
        let overrides = AddressOverrides {
            listen: self.listen,
            admin: self.admin,
        };
        let source = file.clone().map(|path| Source::new(path, overrides));
        let source = source.map(|source| source.with_endpoints(self.upstream));
        let policy = match &source {
            Some(source) => source.read()?,
            None => built_in(overrides, self.data_dir)?,
        };
        if self.print_config {
            let in_force = policy::describe(&policy);
            let told = effective(&self.settings, file.as_deref(), &in_force)?;
            super::print_result(told.as_bytes())?;
            return Ok(ExitCode::SUCCESS);
        }
        open_files::raise_limit(open_files::per_connection(&policy), &policy.guards);
        let metrics = Metrics::default();
        let listen = policy.listen.iter().map(|listen| listen.address.clone());
        stack::are_free(listen)?;
        stack::are_free(policy.admin.map(ListenAddress::Tcp))
            .context("cannot open the admin address, which --admin or the key admin sets")?;
        let listeners = policy.listen.iter().map(ToString::to_string).collect();
        tracing::info!("{}", About::of(&policy, file.as_deref(), listeners));
        for warning in policy::warnings(&policy) {
            tracing::warn!("{warning}");
        }
        let (mut signals, mut hangups) = (Signals::listen()?, hangups()?);
        let groups = unless_interrupted_twice(stack::open_groups(&policy, &metrics)).await?;
        let groups = if file.is_none() && cfg!(feature = "store") {
            groups.context("cannot open the store, whose directory --data-dir sets")?
        } else {
            groups?
        };
        let stack = Stack::of_source(&policy, source, groups.clone(), metrics).await;
        let stack = or_close(stack, groups.as_ref()).await;
        let stack =
            stack.map_err(|error| anyhow::anyhow!(policy.redact(&super::with_causes(&error))))?;
        announce("ferry proxy", &stack);
        if file.is_none() && Path::new(POLICY).is_file() {
            note_unused_policy();
        }
        let asked = async {
            let asked_by = tokio::select! {
                biased;
                never = say_states(&stack).then(|()| pending()) => never,
                asked_by = until_asked(&stack, &mut signals, &mut hangups) => asked_by,
            };
            stack.announce_shutdown();
            let delay = self.shutdown_delay;
            if asked_by == AskedBy::Signal && !delay.is_zero() {
                say(format_args!(
                    "serving for another {delay:?} before the drain"
                ));
                _ = tokio::time::timeout(delay, until_asked(&stack, &mut signals, &mut hangups))
                    .await;
            }
            asked_by
        };
        let asked_by = match &groups {
            None => asked.await,
            Some(groups) => tokio::select! {
                asked_by = asked => asked_by,
                fault = groups.stopped() => {
                    return Ok(end_stopped(&fault, groups.shutdown()).await);
                }
            },
        };
        end(stack, groups, asked_by).await
    }
}

/// Says what is done with each method, once server reflection has had its time, and again when that has settled it.
async fn say_states(stack: &Stack) {
    const POLL: Duration = Duration::from_millis(50);
    const REFLECTION_TIME: Duration = Duration::from_secs(2);
    let Some(live) = stack.live_policy() else {
        return;
    };
    let began = Instant::now();
    let mut said = Vec::new();
    loop {
        let (policy, refusal) = (live.policy(), live.refusal());
        let is_settled = policy.reflection().pending.is_empty();
        let is_due = is_settled || !refusal.is_empty() || began.elapsed() > REFLECTION_TIME;
        let mut lines = policy::states(&policy, !refusal.is_empty());
        lines.extend(refusal.iter().map(|error| format!("refused: {error}")));
        if is_due && lines != said {
            lines.iter().for_each(say);
            said = lines;
        }
        if is_settled {
            return;
        }
        tokio::time::sleep(if is_due { REFLECTION_TIME } else { POLL }).await;
    }
}

/// The built-in policy, with the store in `directory` if one is given.
fn built_in(overrides: AddressOverrides, directory: Option<PathBuf>) -> Result<Policy> {
    let mut policy = Policy::embedded_with(overrides)?;
    if let Some(directory) = directory
        && let Upstream::Embedded { data_dir, .. } = &mut policy.upstream
    {
        *data_dir = directory;
    }
    Ok(policy)
}

/// Says how to run the policy file in the working directory, which a bare `ferry proxy` ignores.
fn note_unused_policy() {
    let unused = Source::new(POLICY.into(), AddressOverrides::default()).read();
    let address = unused.map(|policy| ferry_verify::client_address(&policy));
    let clients = address.map(|address| format!("point clients at {address} and "));
    say(format_args!(
        "note: this is the embedded store; to use {POLICY}, {}run: ferry proxy --policy {POLICY}",
        clients.unwrap_or_default()
    ));
}

/// Who asked for a drain.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum AskedBy {
    Signal,
    /// Somebody at the admin address. A container's `preStop` hook does that, and a signal follows.
    Request,
}

/// Serves until the process is asked to end. SIGHUP reloads the policy, one reload at a
/// time. A reload may take long, if a file is slow to read, but does not delay the end.
async fn until_asked(stack: &Stack, signals: &mut Signals, hangups: &mut Signal) -> AskedBy {
    let mut reload = pin!(Fuse::terminated());
    loop {
        tokio::select! {
            () = signals.shutdown_requested() => return AskedBy::Signal,
            () = stack.drain_asked() => return AskedBy::Request,
            // The log has the result.
            _ = &mut reload => {}
            _ = hangups.recv(), if reload.is_terminated() => {
                reload.set(stack.reload(ReloadCause::Signal).fuse());
            }
        }
    }
}

/// Returns the stack. If it could not be built, first closes the groups that were
/// opened for it: groups that are only dropped log complaints, which would hide the
/// actual error.
pub(super) async fn or_close(
    stack: Result<Stack, StackError>,
    groups: Option<&Groups>,
) -> Result<Stack> {
    if let (Err(_), Some(groups)) = (&stack, groups) {
        groups.shutdown().await.context("closing the Raft groups")?;
    }
    Ok(stack?)
}

/// Prints one line to stderr that says where ferry listens, for people and for scripts
/// that chose port 0.
pub(super) fn announce(what: &str, stack: &Stack) {
    let admin = stack.admin_addr();
    let admin = admin.map_or_else(String::new, |admin| format!(", admin on http://{admin}"));
    let places = stack.addresses().join(", ");
    say(format_args!("{what}: listening on {places}{admin}"));
    notify(NotifyState::Ready);
}

/// Reports `state` to systemd, if that has started this process as `Type=notify`.
fn notify(state: NotifyState<'_>) {
    if let Err(error) = sd_notify::notify(&[state]) {
        tracing::warn!(%error, "cannot write to NOTIFY_SOCKET");
    }
}

/// Drains the stack, then closes the groups.
pub(super) async fn end(
    stack: Stack,
    groups: Option<Groups>,
    asked_by: AskedBy,
) -> Result<ExitCode> {
    let ended = drain(stack, asked_by).await?;
    if let Some(groups) = groups {
        groups.shutdown().await.context("closing the Raft groups")?;
    }
    Ok(ended)
}

/// Ends the process after one of its Raft groups has stopped for good, so that its
/// supervisor starts it again. `closing` closes the groups.
pub(super) async fn end_stopped(
    fault: &str,
    closing: impl Future<Output = io::Result<()>>,
) -> ExitCode {
    // There is no drain: no waiting call can be answered any more, and the sooner this
    // process ends, the sooner its successor or the cluster's next leader can serve.
    say(format_args!("error: a Raft group has stopped: {fault}"));
    // The groups are still closed in order: a database that is being written to when
    // the process ends would crash it with a signal, which hides the reason. Whatever
    // does not close in time is recovered at the next start.
    if let Ok(Err(error)) = tokio::time::timeout(DRAIN_TIMEOUT, closing).await {
        tracing::warn!("the Raft groups did not close cleanly: {error}");
    }
    ExitCode::FAILURE
}

/// Ends intake and finishes the calls that were accepted, until another signal says that there is
/// no more time for it. Returns the exit code.
///
/// # Errors
/// Where the process may not listen for signals.
pub(super) async fn drain(stack: Stack, asked_by: AskedBy) -> Result<ExitCode> {
    let mut signals = Signals::listen()?;
    notify(NotifyState::Stopping);
    let timeout = DRAIN_TIMEOUT.as_secs();
    say(format_args!(
        "draining: calls already accepted have {timeout} s to finish"
    ));
    let insisted = async {
        if asked_by == AskedBy::Request {
            signals.shutdown_requested().await;
        }
        signals.shutdown_requested().await;
    };
    let over = async {
        tokio::select! {
            // If this process stood still, the answers that came meanwhile are read first.
            _ = answered_by(Instant::now() + DRAIN_TIMEOUT, pending::<()>()) => {}
            () = insisted => say("second signal: closing the remaining connections"),
        }
    };
    Ok(ended(&stack.finish_until(over).await))
}

/// The exit code after a drain; also reports what the drain had to cut. Cutting a
/// forwarded stream is no failure, since such a stream may never end by itself.
fn ended(cut: &DrainReport) -> ExitCode {
    if let Some(told) = told(cut) {
        say(told);
    }
    match cut.unanswered {
        0 => ExitCode::SUCCESS,
        _ => ExitCode::FAILURE,
    }
}

fn told(cut: &DrainReport) -> Option<String> {
    let open = match cut.connections {
        0 => return None,
        1 => "1 connection was still open after the drain and was cut".to_owned(),
        many => format!("{many} connections were still open after the drain and were cut"),
    };
    Some(match cut.unanswered {
        0 => format!("warning: {open}, along with any streams being forwarded"),
        _ => format!("error: {open}, with calls that had not been answered"),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_stream_that_outlives_the_drain_is_told_and_no_failure_and_an_unanswered_call_is_one() {
        let told = |connections, unanswered| {
            told(&DrainReport {
                connections,
                unanswered,
            })
        };
        assert_eq!(told(0, 0), None);
        let one = told(1, 0).expect("it is told");
        assert!(one.starts_with("warning: 1 connection was "), "{one}");
        let two = told(2, 3).expect("it is told");
        assert!(two.starts_with("error: 2 connections were "), "{two}");
    }

    #[test]
    fn a_drain_that_leaves_a_call_unanswered_ends_the_process_with_a_failure() {
        let ended = |unanswered| {
            ended(&DrainReport {
                connections: 1,
                unanswered,
            })
        };
        assert_eq!(ended(0), ExitCode::SUCCESS);
        assert_eq!(ended(1), ExitCode::FAILURE);
    }
}
