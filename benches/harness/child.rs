//! Reads from `/proc` how much CPU, memory and disk a process used; the benchmarks run on Linux only.

use std::{fs, time::Duration};

use anyhow::{Context, Result};

/// How many ticks of `/proc/PID/stat` make a second: fixed in Linux's interface to programs.
const TICKS_A_SECOND: u64 = 100;

/// The CPU time that a child process has used, to a hundredth of a second. It includes
/// threads that have ended. Call it before the child is waited for.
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

/// A figure of a process's memory, in MiB: `VmRSS` for now, `VmHWM` for the peak.
pub(crate) fn memory_mib(id: u32, name: &str) -> Result<f64> {
    Ok(number(&format!("/proc/{id}/status"), name)? as f64 / 1_024.0)
}

/// The bytes that a process has caused to be written to a disk.
pub(crate) fn written_by(id: u32) -> Result<u64> {
    number(&format!("/proc/{id}/io"), "write_bytes")
}

/// The number in the line `name: number` of a file.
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
