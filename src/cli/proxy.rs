//! `ferry proxy`: runs the proxy until a signal or `POST /drain` ends it. `ferry node` and
//! `ferry record` share this module's steps for announcing and draining a server.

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
use ferry_layers::internal::answered_by;
use ferry_policy as policy;
use ferry_policy::{AddressOverrides, Destination, Policy, ReloadCause, Source};
use ferry_proxy::telemetry::Metrics;
use futures_util::{
    FutureExt,
    future::{Fuse, FusedFuture},
};
use sd_notify::NotifyState;
use tokio::{signal::unix::Signal, time::Instant};

use super::{
    files::{NoFile, POLICY},
    settings::{Setting, effective},
    signals::{Signals, hangups, unless_interrupted_twice},
    stderr::say,
};
use crate::{
    admin::About,
    stack::{self, DrainReport, Groups, Stack, StackError, StackExt as _, open_files},
};

/// How long calls that were already accepted may take to finish once a drain has begun.
pub(super) const DRAIN_TIMEOUT: Duration = Duration::from_secs(30);

/// The flags of `ferry proxy`.
#[derive(Debug, clap::Args)]
pub(super) struct Proxy {
    /// The policy file, which names the upstream and the methods to batch; `ferry init` writes one.
    /// The default is policy.yaml. Without that file, or with --data-dir, the built-in policy
    /// applies, which batches writes into ferry's embedded store
    #[arg(long, visible_alias = "config", value_name = "FILE")]
    policy: Option<PathBuf>,
    /// The policy file, as an alternative to --policy
    #[arg(value_name = "FILE", conflicts_with = "policy")]
    file: Option<PathBuf>,
    /// Run the built-in policy, with its store in this directory (default: ferry-data)
    #[arg(long, value_name = "DIR", conflicts_with_all = ["file"])]
    data_dir: Option<PathBuf>,
    /// Listen at this address instead of the policy's, with the TLS settings of the
    /// policy's first listener that has any
    #[arg(long, value_name = "ADDRESS", value_parser = super::listen_address)]
    listen: Option<SocketAddr>,
    /// Send calls to this endpoint instead of the policy's; repeat it for several
    #[arg(
        long,
        value_name = "URL",
        conflicts_with = "data_dir",
        value_delimiter = ','
    )]
    upstream: Vec<String>,
    /// Serve metrics and probes at this address instead of the policy's
    #[arg(long, value_name = "ADDRESS", value_parser = super::listen_address)]
    admin: Option<SocketAddr>,
    #[command(flatten)]
    pub(super) log: super::Logging,
    /// Keep serving for this long after SIGTERM, for an application that shuts down at the same
    /// time. /ready fails during the delay. A second signal ends the delay early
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
        // This is not declared as a clap conflict, because `prefer_flags_to_env` would then silently ignore
        // a policy that is set in the environment.
        anyhow::ensure!(
            self.data_dir.is_none() || self.policy.is_none(),
            "--data-dir cannot be used with a policy file; set upstream.embedded.data_dir in that file"
        );
        let named = self.policy.or(self.file);
        let is_chosen = named.is_some() || self.data_dir.is_some();
        // A broken link counts too: reading it fails, which is safer than starting the store.
        let has_default = Path::new(POLICY).symlink_metadata().is_ok();
        let file = named.or_else(|| (!is_chosen && has_default).then(|| POLICY.into()));
        anyhow::ensure!(file.is_some() || self.upstream.is_empty(), NoFile::Policy);
        let overrides = AddressOverrides {
            listen: self.listen,
            admin: self.admin,
        };
        let source = file.clone().map(|path| Source::new(path, overrides));
        let source = source.map(|source| source.with_endpoints(self.upstream));
        let policy = match &source {
            Some(source) if is_chosen => source.read()?,
            Some(source) => read_default(source)?,
            None => built_in(overrides, self.data_dir)?,
        };
        if self.print_config {
            let in_force = policy::describe(&policy);
            let summary = effective(&self.settings, file.as_deref(), &in_force)?;
            super::print_result(summary.as_bytes())?;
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
        let stack = close_groups_on_error(stack, groups.as_ref()).await;
        let stack =
            stack.map_err(|error| anyhow::anyhow!(policy.redact(&super::with_causes(&error))))?;
        announce("ferry proxy", &stack);
        let asked = async {
            let asked_by = tokio::select! {
                biased;
                never = print_method_states(&stack).then(|()| pending()) => never,
                asked_by = wait_for_shutdown_request(&stack, &mut signals, &mut hangups) => asked_by,
            };
            stack.announce_shutdown();
            let delay = self.shutdown_delay;
            if asked_by == AskedBy::Signal && !delay.is_zero() {
                say(format_args!(
                    "serving for another {delay:?} before the drain"
                ));
                _ = tokio::time::timeout(
                    delay,
                    wait_for_shutdown_request(&stack, &mut signals, &mut hangups),
                )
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

/// Prints a line about what ferry does with each method. Waits up to `REFLECTION_TIME` for server
/// reflection first. While methods are still pending after that, prints the lines again whenever
/// they change.
async fn print_method_states(stack: &Stack) {
    const POLL: Duration = Duration::from_millis(50);
    const REFLECTION_TIME: Duration = Duration::from_secs(2);
    let Some(live) = stack.live_policy() else {
        return;
    };
    let began = Instant::now();
    let mut said = Vec::new();
    loop {
        let (policy, refusal) = (live.policy(), live.refusal());
        let is_settled = policy.reflection.pending.is_empty();
        let is_due = is_settled || !refusal.is_empty() || began.elapsed() > REFLECTION_TIME;
        let mut lines = policy::states(&policy.resolve(), !refusal.is_empty());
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

/// Returns the built-in policy, with the store in `directory` if one is given.
fn built_in(overrides: AddressOverrides, directory: Option<PathBuf>) -> Result<Policy> {
    let mut policy = Policy::embedded_with(overrides)?;
    if let Some(directory) = directory
        && let Destination::Embedded { data_dir, .. } = &mut policy.upstream.destination
    {
        *data_dir = directory;
    }
    Ok(policy)
}

/// Reads the working directory's policy file, for a command line that has chosen neither a policy
/// nor the store. Fails if the built-in store has data there too, since either may be meant, and the
/// wrong one would acknowledge writes that the other never sees.
fn read_default(source: &Source) -> Result<Policy> {
    let data_dir = |policy: &Policy| match &policy.upstream.destination {
        Destination::Embedded { data_dir, .. } => data_dir.canonicalize().ok(),
        Destination::Remote { .. } => None,
    };
    let policy = source.read();
    if cfg!(feature = "store")
        && let Some(existing) = data_dir(&Policy::embedded())
    {
        // There is no doubt if the file's own store is in that directory.
        anyhow::ensure!(
            policy.as_ref().ok().and_then(data_dir) == Some(existing),
            "both {POLICY} and the built-in store's ferry-data are here; choose one with \
             --policy {POLICY} or --data-dir ferry-data"
        );
    }
    Ok(policy?)
}

/// The trigger of a drain, which determines how many further signals cut the drain short.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum AskedBy {
    /// SIGINT or SIGTERM. The next signal cuts the drain short.
    Signal,
    /// `POST /drain`, or another trigger that is not a signal. Only the second signal cuts the
    /// drain short, because a container's `preStop` hook sends this request and SIGTERM then
    /// follows.
    Request,
}

/// Waits for a shutdown signal or a drain request. Meanwhile, each SIGHUP reloads the policy, one
/// reload at a time. A reload that is stuck on a slow file does not delay the shutdown.
async fn wait_for_shutdown_request(
    stack: &Stack,
    signals: &mut Signals,
    hangups: &mut Signal,
) -> AskedBy {
    let mut reload = pin!(Fuse::terminated());
    loop {
        tokio::select! {
            () = signals.shutdown_requested() => return AskedBy::Signal,
            () = stack.drain_asked() => return AskedBy::Request,
            // The reload logs its own result.
            _ = &mut reload => {}
            _ = hangups.recv(), if reload.is_terminated() => {
                reload.set(stack.reload(ReloadCause::Signal).fuse());
            }
        }
    }
}

/// Unwraps `stack`. If it is an error, first shuts down the `groups` that were opened for it:
/// groups that are merely dropped log errors of their own, which would hide the real one.
pub(super) async fn close_groups_on_error(
    stack: Result<Stack, StackError>,
    groups: Option<&Groups>,
) -> Result<Stack> {
    if let (Err(_), Some(groups)) = (&stack, groups) {
        groups.shutdown().await.context("closing the Raft groups")?;
    }
    Ok(stack?)
}

/// Prints the addresses on which ferry listens to stderr, and reports readiness to systemd. A
/// script that chose port 0 learns the port from this line.
pub(super) fn announce(what: &str, stack: &Stack) {
    let admin = stack.admin_addr();
    let admin = admin.map_or_else(String::new, |admin| format!(", admin on http://{admin}"));
    let places = stack.addresses().join(", ");
    say(format_args!("{what}: listening on {places}{admin}"));
    notify(NotifyState::Ready);
}

/// Reports `state` to systemd, if this process runs as a `Type=notify` service.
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

/// Reports that a Raft group has stopped permanently, and returns a failing exit code so that the
/// supervisor restarts the process. `closing` shuts down the groups.
pub(super) async fn end_stopped(
    fault: &str,
    closing: impl Future<Output = io::Result<()>>,
) -> ExitCode {
    // Skip the drain, since the waiting calls cannot be answered. The sooner this process exits,
    // the sooner its replacement or the cluster's next leader can serve.
    say(format_args!("error: a Raft group has stopped: {fault}"));
    // Still shut the groups down cleanly. Exiting during a database write could crash the process
    // with a signal, which would hide the real error. If the shutdown times out, the next start
    // recovers the data.
    if let Ok(Err(error)) = tokio::time::timeout(DRAIN_TIMEOUT, closing).await {
        tracing::warn!("the Raft groups did not close cleanly: {error}");
    }
    ExitCode::FAILURE
}

/// Stops accepting calls, and waits for the accepted ones to finish. Gives up after
/// [`DRAIN_TIMEOUT`], or on further signals as [`AskedBy`] describes. Returns the exit code.
///
/// # Errors
/// Fails if the signal handlers cannot be installed.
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
            // Unlike a plain sleep, `answered_by` allows extra time after the process was paused,
            // so that replies that arrived during the pause are still read.
            _ = answered_by(Instant::now() + DRAIN_TIMEOUT, pending::<()>()) => {}
            () = insisted => say("second signal: closing the remaining connections"),
        }
    };
    Ok(ended(&stack.finish_until(over).await))
}

/// Reports the connections that the drain had to cut, and returns the exit code. Only an unanswered
/// call is a failure. Cutting a forwarded stream is not, since such a stream may never end.
fn ended(cut: &DrainReport) -> ExitCode {
    if let Some(summary) = summary(cut) {
        say(summary);
    }
    match cut.unanswered {
        0 => ExitCode::SUCCESS,
        _ => ExitCode::FAILURE,
    }
}

fn summary(cut: &DrainReport) -> Option<String> {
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
        let summary = |connections, unanswered| {
            summary(&DrainReport {
                connections,
                unanswered,
            })
        };
        assert_eq!(summary(0, 0), None);
        let one = summary(1, 0).expect("it is told");
        assert!(one.starts_with("warning: 1 connection was "), "{one}");
        let two = summary(2, 3).expect("it is told");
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
