//! Handles the signals that ask the process to shut down or to reload.
//!
//! The servers install these handlers before they open a store or serve calls. Without a handler, a
//! signal kills the process at once. If ferry is a container's PID 1, the signal is lost instead,
//! and the supervisor kills ferry after the grace period.
//!
//! A signal that arrives during startup is remembered, and takes effect once ferry serves. A second
//! one aborts the opening of the store.

use anyhow::{Context as _, Result};
use tokio::signal::unix::{Signal, SignalKind, signal};

/// Receives SIGINT and SIGTERM. A signal that arrives after creation is remembered until it is
/// awaited.
#[derive(Debug)]
pub(super) struct Signals {
    interrupts: Signal,
    terminations: Signal,
}

impl Signals {
    /// Installs the handlers for SIGINT and SIGTERM.
    ///
    /// # Errors
    /// Fails if a handler cannot be installed.
    pub(super) fn listen() -> Result<Self> {
        Ok(Self {
            interrupts: signal(SignalKind::interrupt()).context("cannot listen for Ctrl-C")?,
            terminations: signal(SignalKind::terminate()).context("cannot listen for SIGTERM")?,
        })
    }

    /// Waits for SIGINT (Ctrl-C) or SIGTERM.
    pub(super) async fn shutdown_requested(&mut self) {
        tokio::select! {
            _ = self.interrupts.recv() => {}
            _ = self.terminations.recv() => {}
        }
    }
}

/// The error for a startup that a second shutdown signal has aborted.
#[derive(Debug, thiserror::Error)]
#[error("stopped by a second signal before it began to serve; every acknowledged write is on disk")]
pub(super) struct Interrupted;

/// Awaits `opening`, unless two shutdown signals arrive first. Replaying a long log after a crash
/// takes time, and aborting it is safe because no calls are served yet. Any existing [`Signals`]
/// also receives these signals.
///
/// # Errors
/// Returns [`Interrupted`] after the second signal. Also fails if the handlers cannot be installed.
pub(super) async fn unless_interrupted_twice<T>(opening: impl Future<Output = T>) -> Result<T> {
    let mut signals = Signals::listen()?;
    let insisted = async {
        signals.shutdown_requested().await;
        signals.shutdown_requested().await;
    };
    tokio::select! {
        opened = opening => Ok(opened),
        () = insisted => Err(Interrupted.into()),
    }
}

/// Installs a handler for SIGHUP, and returns its stream.
///
/// # Errors
/// Fails if the handler cannot be installed.
pub(super) fn hangups() -> Result<Signal> {
    signal(SignalKind::hangup()).context("cannot listen for SIGHUP")
}

/// Waits for a signal that should interrupt a command that serves no calls. Besides SIGINT and
/// SIGTERM, that is the SIGHUP of a closed terminal, unless the command was started with `nohup`.
pub(crate) async fn interrupted() -> Result<()> {
    let mut signals = Signals::listen()?;
    if ignores_hangups() {
        signals.shutdown_requested().await;
        return Ok(());
    }
    let mut hangups = hangups()?;
    tokio::select! {
        () = signals.shutdown_requested() => {}
        _ = hangups.recv() => {}
    }
    Ok(())
}

/// Returns whether the process ignores SIGHUP, as under `nohup`. Call this before `hangups`, since
/// installing a handler ends the ignoring.
fn ignores_hangups() -> bool {
    let status = std::fs::read_to_string("/proc/self/status").unwrap_or_default();
    let ignored = status.lines().find_map(|line| line.strip_prefix("SigIgn:"));
    let ignored = ignored.and_then(|mask| u64::from_str_radix(mask.trim(), 16).ok());
    // The lowest bit stands for signal 1, which is SIGHUP.
    ignored.is_some_and(|mask| mask & 1 == 1)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn a_signal_that_comes_before_anyone_awaits_it_is_kept() {
        let mut hangups = hangups().expect("a process may");
        let kill = format!("kill -HUP {}", std::process::id());
        let mut shell = tokio::process::Command::new("sh");
        let sent = shell.args(["-c", &kill]).status().await;
        assert!(sent.expect("there is a shell").success());
        hangups.recv().await;
    }
}
