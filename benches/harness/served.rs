//! Runs a ferry process with its own store for a benchmark: either `ferry node`, or `ferry proxy`
//! with the built-in policy.

use std::{
    fs::{self, File},
    io::{Read, Write},
    net::{SocketAddr, TcpStream},
    path::Path,
    process::Command,
    thread,
    time::{Duration, Instant},
};

use anyhow::{Context, Result, ensure};
use rustix::process::{Pid, Signal, kill_process};

use super::running::{Process, free_port};

/// How long to wait for ferry to become ready. This exceeds the time that a store takes to open.
const PATIENCE: Duration = Duration::from_secs(120);
const PAUSE: Duration = Duration::from_millis(2);

/// The path of the ferry binary that was built with the benchmark.
pub(crate) const THIS_BUILD: &str = env!("CARGO_BIN_EXE_ferry");

/// A running ferry, which is killed when this is dropped.
pub(crate) struct Served {
    process: Process,
    pub(crate) address: SocketAddr,
    admin: SocketAddr,
}

impl Served {
    /// Runs `program subcommand` with its data in `home`, and returns once it is ready.
    pub(crate) fn start(program: &Path, subcommand: &str, home: &Path) -> Result<Self> {
        let (address, admin) = (free_port()?, free_port()?);
        let log = home.join("ferry.log");
        let process = Command::new(program)
            .args([subcommand, "--listen", &address.to_string()])
            .args(["--admin", &admin.to_string()])
            .current_dir(home)
            .env("FERRY_LOG", "error")
            .stderr(File::create(&log)?)
            .spawn()
            .with_context(|| format!("{} does not start", program.display()))?;
        let mut served = Self {
            process: Process(process),
            address,
            admin,
        };
        let start = Instant::now();
        while served.get("/ready").is_err() {
            let is_running = served.process.0.try_wait()?.is_none();
            ensure!(
                is_running && start.elapsed() < PATIENCE,
                "ferry is not ready: {}",
                fs::read_to_string(&log)?
            );
            thread::sleep(PAUSE);
        }
        Ok(served)
    }

    pub(crate) fn id(&self) -> u32 {
        self.process.0.id()
    }

    /// Returns the sum of all series whose name starts with `name`.
    pub(crate) fn metric(&self, name: &str) -> Result<f64> {
        let metrics = self.get("/metrics")?;
        let series = metrics.lines().filter(|line| line.starts_with(name));
        let values = series.filter_map(|line| line.rsplit(' ').next()?.parse::<f64>().ok());
        Ok(values.sum())
    }

    /// Sends SIGTERM, and waits for a clean exit.
    pub(crate) fn stop(mut self) -> Result<()> {
        kill_process(Pid::from_child(&self.process.0), Signal::TERM)?;
        let status = self.process.0.wait()?;
        ensure!(status.success(), "ferry ended with {status}");
        Ok(())
    }

    fn get(&self, route: &str) -> Result<String> {
        let mut socket = TcpStream::connect(self.admin)?;
        let request =
            format!("GET {route} HTTP/1.1\r\nhost: localhost\r\nconnection: close\r\n\r\n");
        socket.write_all(request.as_bytes())?;
        let mut answer = String::new();
        socket.read_to_string(&mut answer)?;
        ensure!(answer.starts_with("HTTP/1.1 200"), "{route}: {answer}");
        Ok(answer)
    }
}
