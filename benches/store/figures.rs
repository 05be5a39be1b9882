//! Measures one long load by observing the process that stores it: the rate, CPU time, memory and
//! disk usage.

use std::{
    fs,
    path::Path,
    thread,
    time::{Duration, Instant},
};

use anyhow::Result;
use serde::Serialize;

use super::{VALUE_BYTES, sessions};
use crate::harness::child::{cpu_of, memory_mib, written_by};

/// The number of equal parts of the load for which the rate and the memory are recorded.
pub(super) const PARTS: u64 = 10;
const PAUSE: Duration = Duration::from_millis(10);

/// The figures of one side in one round.
#[derive(Debug, Serialize)]
pub(super) struct Figures {
    pub(super) sessions_per_second: f64,
    pub(super) parts: Vec<Part>,
    pub(super) latency: Latency,
    /// Sessions whose calls failed.
    pub(super) failed: u64,
    pub(super) cpu_us: f64,
    /// Bytes written to the disk, and left on it, for each byte of keys and values.
    pub(super) write_amplification: f64,
    pub(super) space_amplification: f64,
    pub(super) disk_mb: f64,
    /// This field and `read_us` are `None` for the RocksDB baseline.
    pub(super) restart_ms: Option<f64>,
    pub(super) read_us: Option<f64>,
}

/// One part of the load, and the resident memory at its end.
#[derive(Debug, Serialize)]
pub(super) struct Part {
    pub(super) sessions_per_second: f64,
    pub(super) memory_mib: f64,
}

/// The latencies of calls, in milliseconds.
#[derive(Debug, Serialize)]
pub(super) struct Latency {
    pub(super) p50: f64,
    pub(super) p99: f64,
    pub(super) max: f64,
}

/// Runs and measures `load`, which writes `count` sessions through the process with the id
/// `process` into `home`. `done` returns how many have been written so far.
pub(super) fn watch(
    process: u32,
    home: &Path,
    count: u64,
    done: impl Fn() -> u64,
    load: impl FnOnce() -> Result<Latency> + Send,
) -> Result<Figures> {
    let (cpu, written) = (cpu_of(process)?, written_by(process)?);
    let start = Instant::now();
    let mut parts = Vec::new();
    let latency = thread::scope(|scope| {
        let loading = scope.spawn(load);
        let (mut since, mut before) = (start, 0);
        for part in 1..=PARTS {
            while done() < count * part / PARTS && !loading.is_finished() {
                thread::sleep(PAUSE);
            }
            let (now, after) = (Instant::now(), done());
            parts.push(Part {
                sessions_per_second: (after - before) as f64 / (now - since).as_secs_f64(),
                memory_mib: memory_mib(process, "VmRSS")?,
            });
            (since, before) = (now, after);
        }
        loading.join().expect("the load does not panic")
    })?;
    let seconds = start.elapsed().as_secs_f64();
    let live = (count * (sessions().client_id(count - 1).len() + VALUE_BYTES) as u64) as f64;
    let disk = size_of(home) as f64;
    Ok(Figures {
        sessions_per_second: done() as f64 / seconds,
        parts,
        latency,
        failed: 0,
        cpu_us: cpu_of(process)?.saturating_sub(cpu).as_secs_f64() * 1e6 / count as f64,
        write_amplification: (written_by(process)? - written) as f64 / live,
        space_amplification: disk / live,
        disk_mb: disk / 1e6,
        restart_ms: None,
        read_us: None,
    })
}

/// The bytes below `folder`. A file that a compaction removes meanwhile counts as none.
fn size_of(folder: &Path) -> u64 {
    let entries = fs::read_dir(folder).into_iter().flatten().flatten();
    let sizes = entries.map(|entry| match entry.metadata() {
        Ok(found) if found.is_dir() => size_of(&entry.path()),
        Ok(found) => found.len(),
        Err(_) => 0,
    });
    sizes.sum()
}
