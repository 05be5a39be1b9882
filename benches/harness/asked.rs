//! The benchmark's side of a server that runs in a process of its own. The server prints its
//! address as the first line of output, answers every line of input with what it has counted,
//! and ends when its input is closed ([`super::telling`]).

use std::{
    io::{BufRead, BufReader, Write},
    net::SocketAddr,
    process::{Child, ChildStdin, ChildStdout, Command, Stdio},
    thread,
    time::Duration,
};

use anyhow::{Context, Result, bail, ensure};
use serde::de::DeserializeOwned;

/// How many pauses a server gets to end by itself.
const END_PATIENCE: u32 = 2_000;
const PAUSE: Duration = Duration::from_millis(10);

/// A running server, which is killed when this is dropped.
pub(crate) struct Asked {
    process: Child,
    /// The server's input; closing it ends the server.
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

    /// The server's process id.
    pub(crate) fn id(&self) -> u32 {
        self.process.id()
    }

    /// What the server has counted so far.
    pub(crate) fn counted<C: DeserializeOwned>(&mut self) -> Result<C> {
        let mut ask = self.ask.as_ref().expect("a server that was ended is gone");
        writeln!(ask)?;
        Ok(serde_json::from_str(&self.line()?)?)
    }

    /// Closes the server's input, and waits until it has ended by itself.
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
        // Both fail if it has ended already, which is fine.
        let _ = self.process.kill();
        let _ = self.process.wait();
    }
}
