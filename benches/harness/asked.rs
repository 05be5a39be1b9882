//! Starts and queries a server that a benchmark runs as a child process. The server prints its
//! address as its first line of output, answers each line of input with its counters in JSON, and
//! exits when its input is closed. [`super::telling`] is the server's side.

use std::{
    io::{BufRead, BufReader, Write},
    net::SocketAddr,
    process::{Child, ChildStdin, ChildStdout, Command, Stdio},
    thread,
    time::Duration,
};

use anyhow::{Context, Result, bail, ensure};
use serde::de::DeserializeOwned;

/// How many times to sleep for `PAUSE` while waiting for the server to exit: 20 s in total.
const END_PATIENCE: u32 = 2_000;
const PAUSE: Duration = Duration::from_millis(10);

/// A running server, which is killed when this is dropped.
pub(crate) struct Asked {
    process: Child,
    /// The server's stdin. Closing it makes the server exit.
    ask: Option<ChildStdin>,
    answers: BufReader<ChildStdout>,
    pub(crate) address: SocketAddr,
}

impl Asked {
    /// Starts `command`, and returns once the server listens.
    pub(crate) fn start(mut command: Command, name: &str) -> Result<Self> {
        let mut process = command
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .spawn()
            .with_context(|| format!("the {name} server does not start"))?;
        let output = process.stdout.take().expect("its output is piped");
        let mut asked = Self {
            ask: process.stdin.take(),
            process,
            answers: BufReader::new(output),
            address: SocketAddr::from(([0, 0, 0, 0], 0)),
        };
        let line = asked.line().with_context(|| format!("the {name} server"))?;
        asked.address = line.trim().parse()?;
        Ok(asked)
    }

    fn line(&mut self) -> Result<String> {
        let mut line = String::new();
        ensure!(
            self.answers.read_line(&mut line)? > 0,
            "it ended too early; see its message above"
        );
        Ok(line)
    }

    /// Returns the server's process id.
    pub(crate) fn id(&self) -> u32 {
        self.process.id()
    }

    /// Asks the server for its current counters.
    pub(crate) fn counted<C: DeserializeOwned>(&mut self) -> Result<C> {
        let mut ask = self.ask.as_ref().expect("a server that was ended is gone");
        writeln!(ask)?;
        Ok(serde_json::from_str(&self.line()?)?)
    }

    /// Closes the server's stdin, and waits for the server to exit successfully.
    pub(crate) fn end(mut self) -> Result<()> {
        drop(self.ask.take());
        for _ in 0..END_PATIENCE {
            if let Some(status) = self.process.try_wait()? {
                ensure!(status.success(), "a server ended with {status}");
                return Ok(());
            }
            thread::sleep(PAUSE);
        }
        bail!("a server is still running after its input was closed")
    }
}

impl Drop for Asked {
    fn drop(&mut self) {
        // An error only means that the process has already exited.
        let _ = self.process.kill();
        let _ = self.process.wait();
    }
}
