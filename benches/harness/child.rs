//! Reads a process's CPU time, memory use and disk writes from `/proc`, for the benchmarks. Linux
//! only.

use std::{fs, time::Duration};

use anyhow::{Context, Result};

/// Clock ticks per second in `/proc/PID/stat`. Linux fixes this value (`USER_HZ`) for user space.
const TICKS_A_SECOND: u64 = 100;

/// Returns the CPU time that a child process has used, including its finished threads, with a
/// resolution of 10 ms. Call this before waiting for the child, which removes its `/proc` entry.
pub(crate) fn cpu_of(id: u32) -> Result<Duration> {
    let stat = fs::read_to_string(format!("/proc/{id}/stat"))?;
    // The name, in parentheses, may contain spaces. User and system time are the 12th and
    // 13th fields after it.
    let (_, fields) = stat.rsplit_once(')').context("/proc/PID/stat has a name")?;
    let mut ticks = fields.split_ascii_whitespace().skip(11);
    let mut next = || -> Result<u64> {
        let field = ticks.next().context("/proc/PID/stat has 52 fields")?;
        Ok(field.parse()?)
    };
    let ticks = next()? + next()?;
    Ok(Duration::from_millis(ticks * 1_000 / TICKS_A_SECOND))
}

/// Returns the memory figure `name` of a process, in MiB: `VmRSS` for its current resident size,
/// `VmHWM` for the peak.
pub(crate) fn memory_mib(id: u32, name: &str) -> Result<f64> {
    Ok(number(&format!("/proc/{id}/status"), name)? as f64 / 1_024.0)
}

/// Returns the number of bytes that a process has caused to be written to disk.
pub(crate) fn written_by(id: u32) -> Result<u64> {
    number(&format!("/proc/{id}/io"), "write_bytes")
}

/// Returns the number in the line `name: number` of the file at `path`.
fn number(path: &str, name: &str) -> Result<u64> {
    let text = fs::read_to_string(path)?;
    let line = text
        .lines()
        .find_map(|line| line.strip_prefix(name)?.strip_prefix(':'));
    let word = line.and_then(|line| line.split_ascii_whitespace().next());
    Ok(word
        .with_context(|| format!("{path} has no {name}"))?
        .parse()?)
}
